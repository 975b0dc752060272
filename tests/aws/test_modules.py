"""The modules in examples/modules/aws, applied by CAPTF with the real provider against a mock of AWS.

The tests run in order, and each depends on the previous ones. Starting the provider takes seconds, so tests that need
no manager run the runtime directly on the trial's copies of the states.
"""

from __future__ import annotations

import base64
import json
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from hack.aws_provider import providers
from hack.mock_aws import mock_aws
from tests.support.modules import write_files

from captf_controllers.authoring.trying.trial import Trial, trial
from captf_controllers.localenv.environment import MODULES, find_runtime

REGION = "eu-west-1"
ZONES = [f"{REGION}{letter}" for letter in "abc"]
TEMPLATE = "## template: jinja\n#cloud-config\nname: '{{ ds.meta_data.local_hostname }}'\n"
# As large as the data of a first control plane machine, which contains four private keys.
BOOTSTRAP = f"{TEMPLATE}keys: {random.Random(0).randbytes(8000).hex()}\n"
# The commands of the AWS CLI that the boothook uses.
AWS_CLI = """
import sys, boto3
option = lambda name: sys.argv[sys.argv.index(name) + 1]
client = boto3.client(sys.argv[1], option("--region"))
if sys.argv[2] == "get-parameter":
    found = client.get_parameter(Name=option("--name"), WithDecryption="--with-decryption" in sys.argv)
    print(found["Parameter"]["Value"])
elif sys.argv[2] == "add-tags-to-resource":
    tags = [dict(field.split("=") for field in option("--tags").split(","))]
    client.add_tags_to_resource(ResourceType=option("--resource-type"), ResourceId=option("--resource-id"), Tags=tags)
else:
    check = {"Value": "--no-source-dest-check" not in sys.argv}
    client.modify_instance_attribute(InstanceId=option("--instance-id"), SourceDestCheck=check)
"""
STUBS = """
aws() { "$0" "$ROOT/cli.py" "$@"; }
cloud-init() {
  case "$*" in
    --version) echo "/usr/bin/cloud-init $VERSION" ;;
    "devel render "*) sed '1d; s/{{ ds.meta_data.local_hostname }}/node-1/' "$3" ;;
    *) return 1 ;;
  esac
}
"""


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trial]:
    modules = {role: MODULES / "aws" / role for role in ("cluster", "machine", "machinepool")}
    with mock_aws() as environment:
        os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("state"))
        os.environ["GOGC"] = environment["GOGC"] = "400"  # This makes the provider start faster.
        with trial(find_runtime(), modules, providers(), environment) as running:
            yield running
        assert not running.folder.exists()


def aws(service: str) -> Any:
    return boto3.client(service, REGION, endpoint_url=os.environ["AWS_ENDPOINT_URL"])


def instances() -> dict[str, Any]:
    found = aws("ec2").describe_instances(Filters=[{"Name": "instance-state-name", "Values": ["running"]}])
    return {
        f"aws:///{each['Placement']['AvailabilityZone']}/{each['InstanceId']}": each
        for reservation in found["Reservations"]
        for each in reservation["Instances"]
    }


def node_variables() -> dict[str, Any]:
    image = aws("ec2").describe_images(Owners=["amazon"])["Images"][0]
    return {"ami": image["ImageId"], "volumes_gib": {"/dev/sdf": 10}}


def run(root: Path, command: str, **variables: object) -> str:
    """Run the runtime on the copy of a state with changed variables, and return its output."""
    (root / "other.json").write_text(json.dumps(variables))
    if not (root / ".terraform").exists():
        subprocess.run(
            [find_runtime(), "init", "-plugin-dir=providers"], cwd=root, check=True, capture_output=True
        )
    words = [find_runtime(), *command.split(), "-no-color", "-input=false", "-var-file=other.json"]
    return subprocess.run(words, cwd=root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout


def outputs(root: Path) -> dict[str, Any]:
    state = json.loads((root / "terraform.tfstate").read_text())
    return {name: output["value"] for name, output in state["outputs"].items()}


def boot(user_data: str, root: Path, *, version: str = "24.4", instance: str = "", kubelet: str = "") -> str:
    """Run the boothook with `root` as /etc and a stub of cloud-init. Return the configuration that it writes."""
    (root / "cloud/cloud.cfg.d").mkdir(parents=True)
    write_files(root, {"cli.py": AWS_CLI, "sysconfig/kubelet": kubelet})
    script = base64.b64decode(user_data).decode().replace("/etc/", f"{root}/")
    assert BOOTSTRAP[-60:] not in script
    environment = os.environ | {"ROOT": str(root), "VERSION": version, "INSTANCE_ID": instance}
    subprocess.run(["bash", "-c", STUBS + script, sys.executable], env=environment, check=True)
    return (root / "cloud/cloud.cfg.d/99-bootstrap.cfg").read_text()


def checks_source_and_destination(instance: str) -> bool:
    found = aws("ec2").describe_instance_attribute(InstanceId=instance, Attribute="sourceDestCheck")
    return bool(found["SourceDestCheck"]["Value"])


def is_readable_by(role: str) -> dict[str, bool]:
    """Return for each parameter of a role whether it lacks the tag for which the role's policy denies the access."""
    (name,) = (
        each["RoleName"] for each in aws("iam").list_roles()["Roles"] if each["RoleName"].endswith(role)
    )
    statements = aws("iam").get_role_policy(RoleName=name, PolicyName="bootstrap")["PolicyDocument"][
        "Statement"
    ]
    (denial,) = (each for each in statements if each["Effect"] == "Deny" and "Condition" in each)
    readable = {}
    for parameter in aws("ssm").describe_parameters()["Parameters"]:
        if f"/{role}/" in parameter["Name"]:
            tags = aws("ssm").list_tags_for_resource(ResourceType="Parameter", ResourceId=parameter["Name"])
            matches = [{"Null": {f"aws:ResourceTag/{tag['Key']}": "false"}} for tag in tags["TagList"]]
            readable[parameter["Name"]] = denial["Condition"] not in matches
    return readable


def test_cluster_publishes_its_endpoint_and_zones(running: Trial) -> None:
    cluster = running.apply("cluster", {"region": REGION, "account": "123456789012"}, "", control_plane=False)
    [balancer] = aws("elbv2").describe_load_balancers()["LoadBalancers"]
    assert cluster["spec"]["controlPlaneEndpoint"] == {"host": balancer["DNSName"], "port": 6443}
    assert [domain["name"] for domain in cluster["status"]["failureDomains"]] == ZONES
    for role in aws("iam").list_roles()["Roles"]:
        policy = aws("iam").get_role_policy(RoleName=role["RoleName"], PolicyName="pull-images")
        assert "ecr:BatchGetImage" in policy["PolicyDocument"]["Statement"][0]["Action"]


def test_new_cluster_has_one_nat_gateway_and_an_existing_one_keeps_one_per_zone(running: Trial) -> None:
    ec2 = aws("ec2")
    [address], [gateway] = ec2.describe_addresses()["Addresses"], ec2.describe_nat_gateways()["NatGateways"]
    routes = [route for table in ec2.describe_route_tables()["RouteTables"] for route in table["Routes"]]
    assert [route["NatGatewayId"] for route in routes if "NatGatewayId" in route] == [
        gateway["NatGatewayId"]
    ] * 3

    # A cluster with one gateway per zone has several addresses with these tags.
    second = ec2.allocate_address(Domain="vpc")["AllocationId"]
    ec2.create_tags(Resources=[second], Tags=address["Tags"])
    plan = run(running.folder / "cluster", "plan -refresh=false")
    ec2.release_address(AllocationId=second)
    assert all(f'aws_nat_gateway.this["{zone}"] will be created' in plan for zone in ZONES[1:]), plan
    assert " 0 to destroy" in plan


def test_machine_joins_the_load_balancer_and_fetches_its_bootstrap_data(
    running: Trial, tmp_path: Path
) -> None:
    machine = running.apply("machine", node_variables(), BOOTSTRAP, control_plane=True)
    instance = instances()[machine["spec"]["providerID"]]
    assert {"type": "InternalIP", "address": instance["PrivateIpAddress"]} in machine["status"]["addresses"]
    assert instance["IamInstanceProfile"]["Arn"].endswith("-control-plane")
    [group] = aws("elbv2").describe_target_groups()["TargetGroups"]
    assert {"Key": f"kubernetes.io/cluster/{group['TargetGroupName']}", "Value": "owned"} in instance["Tags"]
    targets = aws("elbv2").describe_target_health(TargetGroupArn=group["TargetGroupArn"])
    assert [each["Target"]["Id"] for each in targets["TargetHealthDescriptions"]] == [instance["InstanceId"]]

    found = aws("ec2").describe_instance_attribute(InstanceId=instance["InstanceId"], Attribute="userData")
    assert set(is_readable_by("control-plane").values()) == {True}
    assert boot(found["UserData"]["Value"], tmp_path / "new") == BOOTSTRAP
    assert set(is_readable_by("control-plane").values()) == {False}
    assert "No changes" in run(running.folder / "machine", "plan")
    rendered = BOOTSTRAP.replace(TEMPLATE, "#cloud-config\nname: 'node-1'\n")
    assert boot(found["UserData"]["Value"], tmp_path / "old", version="22.2.2") == rendered
    assert not checks_source_and_destination(instance["InstanceId"])
    state = (running.folder / "machine/terraform.tfstate").read_text()
    parts = aws("ssm").get_parameters_by_path(Path="/captf", Recursive=True, WithDecryption=True)[
        "Parameters"
    ]
    assert max(len(part["Value"]) for part in parts) <= 4096
    assert not any(part["Value"][-40:] in state for part in parts)


def test_pool_lists_its_members_and_keeps_them_when_inputs_change(running: Trial, tmp_path: Path) -> None:
    others = instances().keys()
    pool = running.apply("machinepool", node_variables(), BOOTSTRAP, control_plane=False)
    members = set(pool["spec"]["providerIDList"])
    assert (len(members), members) == (2, instances().keys() - others)

    root, renewed = running.folder / "machinepool", BOOTSTRAP.replace("keys", "next")
    labels = {"team": "a", "node-role.kubernetes.io/worker": ""}
    data = base64.b64encode(renewed.encode()).decode()
    # Scale down, because the mock cannot launch instances from a changed template.
    assert " 0 destroyed" in run(
        root, "apply -auto-approve", replicas=1, bootstrap_data=data, node_labels=labels
    )
    [kept] = outputs(root)["provider_id_list"]
    assert members > {kept} == instances().keys() - others
    [template] = aws("ec2").describe_launch_templates()["LaunchTemplates"]
    found = aws("ec2").describe_launch_template_versions(LaunchTemplateId=template["LaunchTemplateId"])
    user_data = found["LaunchTemplateVersions"][-1]["LaunchTemplateData"]["UserData"]
    instance = kept.rpartition("/")[2]
    assert checks_source_and_destination(instance)
    for name, (before, after) in {
        "none": ("", "\nKUBELET_EXTRA_ARGS=--node-labels=team=a\n"),
        "plain": ("KUBELET_EXTRA_ARGS=--a --b", "KUBELET_EXTRA_ARGS=--node-labels=team=a --a --b"),
        "quoted": ('KUBELET_EXTRA_ARGS="--a"\n', 'KUBELET_EXTRA_ARGS="--node-labels=team=a --a"\n'),
    }.items():
        assert boot(user_data, tmp_path / name, instance=instance, kubelet=before) == renewed
        assert (tmp_path / name / "sysconfig/kubelet").read_text() == after
    assert not checks_source_and_destination(instance)
    assert set(is_readable_by("worker").values()) == {True}, "later members need the same parameters"

    # The mock replaces a terminated member at once. Removing the tag leaves the group short of a member.
    aws("ec2").delete_tags(Resources=[instance], Tags=[{"Key": "aws:autoscaling:groupName"}])
    run(root, "apply -refresh-only -auto-approve", replicas=1, bootstrap_data=data, node_labels=labels)
    assert (outputs(root)["replicas"], outputs(root)["health"]["message"]) == (0, "0 of 1 members")


def test_terminated_instance_is_reported_in_health(running: Trial) -> None:
    root = running.folder / "machine"
    aws("ec2").terminate_instances(InstanceIds=[outputs(root)["provider_id"].rpartition("/")[2]])
    assert "Apply complete" in run(root, "apply -refresh-only -auto-approve")
    assert (outputs(root)["health"]["state"], outputs(root).get("provider_id")) == ("terminated", None)


def test_change_of_region_is_rejected(running: Trial) -> None:
    assert f"was built in region {REGION}" in run(
        running.folder / "cluster", "plan -refresh=false", region="eu-west-2"
    )


def test_existing_subnets_replace_the_vpc(running: Trial) -> None:
    root = running.folder / "cluster"
    subnets = list(outputs(root)["exports"]["subnets"].values())
    given = {"existing_subnets": {"private": subnets}, "api_internal": True}
    (root / "override.tf.json").write_text(json.dumps({"module": {"role": given}}))
    plan = run(root, "plan -state=none")
    assert "Plan: 19 to add" in plan
    assert all(subnet in plan for subnet in subnets)


def test_destroy_removes_everything(running: Trial) -> None:
    running.destroy()
    assert instances() == {}
    assert [vpc["IsDefault"] for vpc in aws("ec2").describe_vpcs()["Vpcs"]] == [True]
    assert aws("ec2").describe_addresses()["Addresses"] == []
    assert aws("elbv2").describe_load_balancers()["LoadBalancers"] == []
    assert aws("iam").list_roles()["Roles"] == []
    assert aws("ssm").describe_parameters()["Parameters"] == []
