"""The health checks and the credentials Secret of the published cluster templates."""

from __future__ import annotations

import re

import pytest
import yaml
from hack import release
from hack.manifests import __main__ as manifests
from tests.support.templates import FLAVORS, generate

from captf_runtime.objects import Object

CLASSES = [name for name in release.TEMPLATES if name.startswith("clusterclass")]
TIMEOUTS = {
    "NODE_STARTUP_TIMEOUT_SECONDS": "31",
    "NODE_UNREACHABLE_TIMEOUT_SECONDS": "32",
    "NODE_NOT_READY_TIMEOUT_SECONDS": "33",
}


def health_checks(objects: list[Object]) -> list[Object]:
    """Return the health check of each group of machines. A group without exactly one check fails the test."""
    found = []
    standalone = [obj["spec"] for obj in objects if obj["kind"] == "MachineHealthCheck"]
    for obj in objects:
        selector = {
            "KubeadmControlPlane": {"cluster.x-k8s.io/control-plane": ""},
            "MachineDeployment": {"cluster.x-k8s.io/deployment-name": obj["metadata"]["name"]},
            "MachinePool": {"cluster.x-k8s.io/pool-name": obj["metadata"]["name"]},
        }.get(obj["kind"])
        if selector:
            (check,) = [spec for spec in standalone if spec["selector"] == {"matchLabels": selector}]
            found.append(check)
        elif (
            topology := obj["spec"] if obj["kind"] == "ClusterClass" else obj.get("spec", {}).get("topology")
        ):
            groups = [topology["controlPlane"], *topology["workers"]["machineDeployments"]]
            found += [group["healthCheck"] for group in groups]
    return found


@pytest.mark.parametrize("flavor", FLAVORS)
def test_control_plane_and_workers_have_health_checks_with_configurable_timeouts(flavor: str) -> None:
    expected = {
        "nodeStartupTimeoutSeconds": 31,
        "unhealthyNodeConditions": [
            {"type": "Ready", "status": "Unknown", "timeoutSeconds": 32},
            {"type": "Ready", "status": "False", "timeoutSeconds": 33},
        ],
    }
    assert [check["checks"] for check in health_checks(generate(flavor, TIMEOUTS))] == [expected, expected]


@pytest.mark.parametrize("flavor", FLAVORS)
def test_stateful_workers_lose_only_their_checks_of_ready(flavor: str) -> None:
    expected = generate(flavor, TIMEOUTS)
    _, workers = health_checks(expected)
    for condition in workers["checks"]["unhealthyNodeConditions"]:
        condition["type"] = "None"
    assert generate(flavor, TIMEOUTS | {"WORKER_NODE_CONDITION": "None"}) == expected


# The flavor `vms` substitutes whole keys, so it has never been YAML before the substitution.
@pytest.mark.parametrize("flavor", [name for name in FLAVORS if name != "cluster-template-vms.yaml"])
def test_flavor_is_valid_yaml_so_that_kustomize_can_patch_it(flavor: str) -> None:
    assert all("kind" in obj for obj in yaml.safe_load_all(release.template(flavor)))


@pytest.mark.parametrize("name", CLASSES)
def test_cluster_class_has_the_default_health_checks_and_needs_no_substitution(name: str) -> None:
    assert "${" not in release.template(name)
    of_class = health_checks(list(yaml.safe_load_all(release.template(name))))
    assert of_class[:2] == health_checks(generate("cluster-template-topology.yaml", {}))


@pytest.mark.parametrize("name", [*FLAVORS, *CLASSES])
def test_terminated_instances_are_replaced_without_the_node_timeout(name: str) -> None:
    kinds = {obj["kind"]: obj.get("spec", {}) for obj in generate(name, {})}
    if "topology" in kinds.get("Cluster", ()):
        kinds |= {obj["kind"]: obj["spec"] for obj in generate("clusterclass-terraform.yaml", {})}
    spec = kinds.get("TerraformCluster") or kinds["TerraformClusterTemplate"]["template"]["spec"]
    assert spec["defaults"]["remediation"]["annotateMachine"] is True


@pytest.mark.parametrize("name", FLAVORS)
def test_flux_does_not_replace_the_credentials_with_the_empty_secret(name: str) -> None:
    (secret,) = [obj for obj in generate(name, {}) if obj["metadata"]["name"].endswith("-credentials")]
    assert secret["metadata"]["annotations"]["kustomize.toolkit.fluxcd.io/ssa"] == "IfNotPresent"


@pytest.mark.parametrize("name", [name for name in FLAVORS if "topology" not in name])
def test_autoscaler_can_read_the_size_of_a_worker(name: str) -> None:
    objects = generate(name, {"WORKER_NODE_CPU": "4", "WORKER_NODE_MEMORY": "16Gi"})
    (workers,) = [obj for obj in objects if obj["kind"] in ("MachineDeployment", "MachinePool")]
    (rule,) = manifests.AUTOSCALER_RULES
    assert f"{workers['spec']['template']['spec']['infrastructureRef']['kind'].lower()}s" in rule["resources"]
    if name == "cluster-template-aws-machinepool.yaml":
        assert "annotations" not in workers["metadata"], "the module does not support a pool with Machines"
    elif workers["kind"] == "MachinePool":
        assert workers["metadata"]["annotations"] == {
            "capacity.cluster-autoscaler.kubernetes.io/labels": "kubernetes.io/os=linux",
            "capacity.cluster-autoscaler.kubernetes.io/cpu": "4",
            "capacity.cluster-autoscaler.kubernetes.io/memory": "16Gi",
        }


@pytest.mark.parametrize("name", [name for name in release.TEMPLATES if "topology" not in name])
def test_control_plane_is_replaced_before_its_certificates_expire(name: str) -> None:
    specs = {obj["kind"]: obj.get("spec", {}) for obj in generate(name, {})}
    spec = specs.get("KubeadmControlPlane") or specs["KubeadmControlPlaneTemplate"]["template"]["spec"]
    patched = {
        operation["path"]: operation.get("value")
        for patch in specs.get("ClusterClass", {}).get("patches", ())
        for operation in patch["definitions"][0]["jsonPatches"]
    }
    rollout = spec.get("rollout") or patched["/spec/template/spec/rollout"]
    assert rollout == {"before": {"certificatesExpiryDays": 30}}


@pytest.mark.parametrize("flavor", FLAVORS)
def test_kubernetes_version_has_no_default_that_could_age(flavor: str) -> None:
    assert set(re.findall(r"\$\{KUBERNETES_VERSION.", release.template(flavor))) == {"${KUBERNETES_VERSION}"}
