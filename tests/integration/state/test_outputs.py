"""Tests of how a module's outputs become the fields that Cluster API reads."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from tests.support.environment import OUTPUTS, TEAM, Harness

from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_runtime.objects import CONFIG_MAP, SECRET, annotations_of

CLUSTER_KIND, MACHINE_KIND, POOL_KIND = "TerraformCluster", "TerraformMachine", "TerraformMachinePool"
ENDPOINT = {"host": "api.example.com", "port": 6443}
OWN = {"host": "mine.example.com", "port": 443}
SOURCE = "captf.io/endpoint-source"


@pytest.fixture
def beside_a_cluster(harness: Harness) -> Harness:
    harness.cached_setup("a cluster", harness.ensure_cluster)
    return harness


def apply_with(harness: Harness, kind: str, name: str, **outputs: Any) -> dict[str, Any]:
    """Start the apply, finish it with these outputs, and reconcile until the object is stable."""
    harness.settle(kind, name)
    harness.finish_job(harness.running_job(name, op="apply"), state={**OUTPUTS[kind], **outputs})
    harness.settle(kind, name)
    return harness.get(kind, name)


def sample_with(harness: Harness, kind: str, name: str, **outputs: Any) -> dict[str, Any]:
    """Make the state report these outputs, through the running refresh Job or by writing the state directly."""
    harness.write_state(kind, name, outputs={**OUTPUTS[kind], **outputs})
    for job in harness.jobs(name, op="refresh"):
        if not (job.get("status") or {}).get("conditions"):
            harness.finish_job(job, steps=("init", "apply-refresh-only"))
    harness.settle(kind, name)
    return harness.get(kind, name)


# The control plane's endpoint


def endpoint_of(obj: dict[str, Any]) -> Any:
    return obj["spec"].get("controlPlaneEndpoint")


def test_the_modules_endpoint_becomes_the_clusters_once(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod")
    made = apply_with(harness, CLUSTER_KIND, "prod")
    assert (endpoint_of(made), annotations_of(made)[SOURCE]) == (ENDPOINT, "module")
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "EndpointAvailable") == "True/EndpointAvailable"
    assert len(harness.jobs("prod", op="apply")) == 1, "the module's own endpoint is no new input"
    moved = sample_with(harness, CLUSTER_KIND, "prod", control_plane_endpoint=OWN)
    assert endpoint_of(moved) == ENDPOINT, "an endpoint that machines may have joined by stays"
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "EndpointAvailable") == "False/EndpointChanged"
    sample_with(harness, CLUSTER_KIND, "prod")
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "EndpointAvailable") == "True/EndpointAvailable"


@pytest.mark.parametrize("lost", [{"spec": {"controlPlaneEndpoint": None}}, {}], ids=["both", "the origin"])
def test_replacing_the_object_by_its_first_manifest_keeps_the_modules_endpoint(
    harness: Harness, lost: dict[str, Any]
) -> None:
    harness.add(CLUSTER_KIND, "prod")
    apply_with(harness, CLUSTER_KIND, "prod")
    harness.client.patch(CLUSTER, "prod", {"spec": {"controlPlaneEndpoint": ENDPOINT}}, TEAM)
    harness.patch(CLUSTER_KIND, "prod", {"metadata": {"annotations": {SOURCE: None}}, **lost})
    harness.settle(CLUSTER_KIND, "prod")
    made = harness.get(CLUSTER_KIND, "prod")
    assert (endpoint_of(made), annotations_of(made)[SOURCE]) == (ENDPOINT, "module")
    assert len(harness.jobs("prod", op="apply")) == 1, "the module's own endpoint is no new input"


@pytest.mark.parametrize("output", [OWN, "no endpoint"], ids=["changed", "invalid"])
def test_replaced_object_gets_no_endpoint_as_input_while_the_output_differs(
    harness: Harness, output: object
) -> None:
    """The module would treat that endpoint as a user's, and remove its own."""
    harness.add(CLUSTER_KIND, "prod")
    apply_with(harness, CLUSTER_KIND, "prod")
    sample_with(harness, CLUSTER_KIND, "prod", control_plane_endpoint=output)
    harness.patch(CLUSTER_KIND, "prod", {"metadata": {"annotations": {SOURCE: None}}})
    harness.settle(CLUSTER_KIND, "prod")
    assert len(harness.jobs("prod", op="apply")) == 1

    made = sample_with(harness, CLUSTER_KIND, "prod")
    assert (endpoint_of(made), annotations_of(made)[SOURCE]) == (ENDPOINT, "module")
    assert len(harness.jobs("prod", op="apply")) == 1


@pytest.mark.parametrize(("writer", "source"), [("manager", "module"), ("kubectl", "user")])
@pytest.mark.real_apiserver
def test_new_object_distinguishes_a_module_endpoint_from_a_user_endpoint(
    harness: Harness, writer: str, source: str
) -> None:
    harness.add(CLUSTER_KIND, "prod")
    harness.client.patch(CLUSTER, "prod", {"spec": {"controlPlaneEndpoint": OWN}}, TEAM, field_manager=writer)
    provisioned = {"status": {"initialization": {"infrastructureProvisioned": True}}}
    harness.client.patch(CLUSTER, "prod", provisioned, TEAM, subresource="status")
    harness.step()
    made = apply_with(harness, CLUSTER_KIND, "prod")
    assert annotations_of(made)[SOURCE] == source
    assert endpoint_of(made) == (ENDPOINT if source == "module" else None)
    says = harness.status_and_reason(CLUSTER_KIND, "prod", "EndpointAvailable")
    assert says == ("False/EndpointChanged" if source == "module" else "True/EndpointAvailable")


@pytest.mark.parametrize("whose", ["the object's", "the Cluster's"])
def test_a_users_endpoint_is_an_input_and_stays(harness: Harness, whose: str) -> None:
    if whose == "the object's":
        harness.add(CLUSTER_KIND, "prod", controlPlaneEndpoint=OWN)
    else:
        harness.add(CLUSTER_KIND, "prod")
        harness.client.patch(CLUSTER, "prod", {"spec": {"controlPlaneEndpoint": OWN}}, TEAM)
        harness.step()
    made = apply_with(harness, CLUSTER_KIND, "prod")
    assert annotations_of(made)[SOURCE] == "user"
    assert endpoint_of(made) == (OWN if whose == "the object's" else None)
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "EndpointAvailable") == "True/EndpointAvailable"


def test_incomplete_endpoint_is_ignored(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod", controlPlaneEndpoint={"host": "half.example.com"})
    assert endpoint_of(apply_with(harness, CLUSTER_KIND, "prod")) == ENDPOINT


def test_cluster_without_an_endpoint_is_provisioned_and_reports_it(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod")
    made = apply_with(harness, CLUSTER_KIND, "prod", control_plane_endpoint=None)
    assert made["status"]["initialization"]["provisioned"] is True
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "EndpointAvailable") == "False/WaitingForEndpoint"
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "Ready") == "True/Ready"
    assert SOURCE not in annotations_of(made)
    later = sample_with(harness, CLUSTER_KIND, "prod")
    assert (endpoint_of(later), annotations_of(later)[SOURCE]) == (ENDPOINT, "module")


def test_an_endpoint_that_a_control_plane_sets_later_is_applied_once(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod")
    apply_with(harness, CLUSTER_KIND, "prod", control_plane_endpoint=None)
    harness.patch(CLUSTER_KIND, "prod", {"spec": {"controlPlaneEndpoint": OWN}})
    made = apply_with(harness, CLUSTER_KIND, "prod")
    assert endpoint_of(made) == OWN
    assert SOURCE not in annotations_of(made)
    assert len(harness.jobs("prod", op="apply")) == 2


# Failure domains and exports


def test_failure_domains_follow_the_module(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod")
    domains = [{"name": "b", "control_plane": False}, {"name": "a", "attributes": {"rack": "7"}}]
    made = apply_with(harness, CLUSTER_KIND, "prod", failure_domains=domains)
    assert made["status"]["failureDomains"] == [
        {"name": "b", "controlPlane": False},
        {"name": "a", "controlPlane": True, "attributes": {"rack": "7"}},
    ]
    assert harness.events.of("FailureDomainsChanged", "prod") == []
    gone = sample_with(harness, CLUSTER_KIND, "prod", failure_domains=None)
    assert "failureDomains" not in gone["status"]
    assert len(harness.events.of("FailureDomainsChanged", "prod")) == 1


def test_exports_that_are_too_large_are_not_published(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod")
    assert apply_with(harness, CLUSTER_KIND, "prod")["status"]["exports"] == {"network_id": "net-1"}
    large = sample_with(harness, CLUSTER_KIND, "prod", exports={"blob": "x" * 70_000})
    assert "exports" not in large["status"]
    assert len(harness.events.of("ExportsNotPublished", "prod")) == 1
    harness.settle(CLUSTER_KIND, "prod")
    assert len(harness.events.of("ExportsNotPublished", "prod")) == 1
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "Ready") == "True/Ready"


def test_too_large_exports_of_the_first_apply_are_reported(harness: Harness) -> None:
    harness.add(CLUSTER_KIND, "prod")
    large = apply_with(harness, CLUSTER_KIND, "prod", exports={"blob": "x" * 70_000})
    assert "exports" not in large["status"]
    assert len(harness.events.of("ExportsNotPublished", "prod")) == 1


# Machines


def test_machine_outputs_are_written_to_the_object(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.add(MACHINE_KIND, "m1")
    addresses = [
        {"type": "Hostname", "address": "m1"},
        {"type": "ExternalIP", "address": "192.0.2.7"},
        {"type": "InternalIP", "address": "10.0.0.9"},
        {"type": "InternalIP", "address": "10.0.0.10"},
    ]
    made = apply_with(
        harness, MACHINE_KIND, "m1", addresses=addresses, failure_domain="fd1", interruptible=True
    )
    assert made["spec"]["providerID"] == "noop:///m1"
    assert made["status"]["addresses"] == [addresses[2], addresses[3], addresses[1], addresses[0]]
    assert made["status"]["failureDomain"] == "fd1"
    assert made["status"]["interruptible"] is True
    assert made["status"]["initialization"]["provisioned"] is True


def test_a_machine_is_provisioned_once_its_provider_id_is_known(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.add(MACHINE_KIND, "m1")
    unknown = apply_with(harness, MACHINE_KIND, "m1", provider_id=None)
    assert not (unknown["status"].get("initialization") or {}).get("provisioned")
    assert "providerID" not in unknown["spec"]
    known = sample_with(harness, MACHINE_KIND, "m1")
    assert known["status"]["initialization"]["provisioned"] is True
    assert known["spec"]["providerID"] == "noop:///m1"


#: The outputs that Terraform and OpenTofu write after a refresh dropped the resource that they refer to.
DROPPED = {"provider_id": None, "addresses": [{"type": "InternalIP", "address": None}], "health": None}


@pytest.mark.parametrize(
    ("left", "outputs", "health"),
    [
        (1, DROPPED, "False/InstanceTerminated"),
        (0, {}, "False/InstanceTerminated"),
        (1, {}, "True/Healthy"),
        (2, DROPPED, "Unknown/ProviderIDMissing"),
    ],
    ids=["the instance", "all, and outputs are constants", "something else", "nothing"],
)
def test_a_machine_whose_resources_are_gone_is_terminated(
    beside_a_cluster: Harness, left: int, outputs: dict[str, Any], health: str
) -> None:
    harness = beside_a_cluster
    harness.add(MACHINE_KIND, "m1", remediation={"annotateMachine": True})
    harness.settle(MACHINE_KIND, "m1")
    harness.finish_job(harness.running_job("m1"), resources=2)
    harness.settle(MACHINE_KIND, "m1")
    harness.write_state(MACHINE_KIND, "m1", outputs={**OUTPUTS[MACHINE_KIND], **outputs}, resources=left)
    harness.settle(MACHINE_KIND, "m1")
    assert harness.status_and_reason(MACHINE_KIND, "m1", "InfrastructureHealthy") == health
    replaced = "cluster.x-k8s.io/remediate-machine" in annotations_of(harness.client.get(MACHINE, "m1", TEAM))
    assert replaced == (health == "False/InstanceTerminated")
    assert bool(harness.events.of("OutputsInvalid")) == (left == 2)


def test_a_provider_id_never_changes(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.add(MACHINE_KIND, "m1")
    apply_with(harness, MACHINE_KIND, "m1")
    changed = sample_with(harness, MACHINE_KIND, "m1", provider_id="noop:///another", addresses=[])
    assert changed["spec"]["providerID"] == "noop:///m1"
    assert harness.status_and_reason(MACHINE_KIND, "m1", "OutputsValid") == "False/ProviderIDChanged"
    assert changed["status"]["initialization"]["provisioned"] is True, "it is latched"
    sample_with(harness, MACHINE_KIND, "m1")
    assert harness.status_and_reason(MACHINE_KIND, "m1", "OutputsValid").startswith("True/")
    sample_with(harness, MACHINE_KIND, "m1")
    harness.patch(MACHINE_KIND, "m1", {"spec": {"providerID": None}})
    harness.settle(MACHINE_KIND, "m1")
    assert harness.get(MACHINE_KIND, "m1")["spec"]["providerID"] == "noop:///m1", (
        "kubectl replace took it off"
    )


def test_machine_reads_only_a_few_others_with_a_constant_provider_id(
    beside_a_cluster: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = beside_a_cluster
    machines = [f"m{number:02}" for number in range(13)]
    for name in machines:
        harness.add(MACHINE_KIND, name)
        apply_with(harness, MACHINE_KIND, name)
    harness.restart()
    harness.env = replace(harness.env, same_instance=lambda *_: machines)
    get = Mock(wraps=harness.env.cache.get)
    monkeypatch.setattr(harness.env.cache, "get", get)

    harness.reconcile(MACHINE_KIND, "m00")

    read = {call.args[1] for call in get.call_args_list if call.args[0].kind == MACHINE_KIND}
    assert read - {"m00"} == set(machines[1:11])
    message = harness.condition(MACHINE_KIND, "m00", "OutputsValid")["message"]
    assert "also belongs to TerraformMachine m01, m02, m03. Deleting" in message


# Pools


def test_pool_outputs_are_written_to_the_object(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.add(POOL_KIND, "p1")
    members = ["noop:///pool/2", "noop:///pool/0", "noop:///pool/2"]
    instances = [{"provider_id": "noop:///pool/0", "instance_id": "i-0", "state": "running"}]
    made = apply_with(harness, POOL_KIND, "p1", provider_id_list=members, instances=instances, replicas=2)
    assert made["spec"]["providerID"] == "noop:///pool"
    assert made["spec"]["providerIDList"] == ["noop:///pool/0", "noop:///pool/2"]
    assert made["status"]["replicas"] == 2
    assert [entry["providerID"] for entry in made["status"]["instances"]] == ["noop:///pool/0"]
    assert (made["status"]["ready"], made["status"]["initialization"]["provisioned"]) == (True, True)


def test_pool_without_members_reports_zero_replicas(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.add(POOL_KIND, "p1")
    made = apply_with(
        harness, POOL_KIND, "p1", provider_id=None, provider_id_list=[], instances=[], replicas=0
    )
    assert made["status"]["replicas"] == 0
    assert made["status"]["initialization"]["provisioned"] is True
    grown = sample_with(harness, POOL_KIND, "p1")
    assert (grown["spec"]["providerIDList"], grown["status"]["replicas"]) == (["noop:///pool/0"], 1)
    shrunk = sample_with(harness, POOL_KIND, "p1", provider_id_list=[], instances=[], replicas=0)
    assert (shrunk["spec"].get("providerIDList"), shrunk["status"]["replicas"]) == ([], 0)
    assert "instances" not in shrunk["status"]


def test_status_lists_at_most_a_thousand_instances(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.add(POOL_KIND, "p1")
    ids = [f"noop:///pool/{number:04}" for number in range(1001)]
    made = apply_with(
        harness,
        POOL_KIND,
        "p1",
        provider_id_list=ids,
        instances=[{"provider_id": name} for name in ids],
        replicas=1001,
    )
    assert len(made["spec"]["providerIDList"]) == 1001
    assert len(made["status"]["instances"]) == 1000
    assert harness.status_and_reason(POOL_KIND, "p1", "OutputsValid") == "True/InstancesTruncated"
    assert harness.status_and_reason(POOL_KIND, "p1", "Ready") == "True/Ready"


# Contract violations


@pytest.mark.parametrize(
    ("kind", "name", "outputs"),
    [
        (CLUSTER_KIND, "prod", {"control_plane_endpoint": {"host": "half.example.com"}}),
        (MACHINE_KIND, "m1", {"addresses": [{"type": "Postal", "address": "x"}]}),
        (POOL_KIND, "p1", {"replicas": -1}),
    ],
)
def test_outputs_that_violate_the_contract_are_not_used(
    harness: Harness, kind: str, name: str, outputs: dict[str, Any]
) -> None:
    if kind != CLUSTER_KIND:
        harness.ensure_cluster()
    harness.add(kind, name)
    made = apply_with(harness, kind, name, **outputs)
    assert harness.status_and_reason(kind, name, "OutputsValid") == "False/OutputsInvalid"
    assert next(iter(outputs)) in harness.condition(kind, name, "OutputsValid")["message"]
    assert not (made["status"].get("initialization") or {}).get("provisioned")
    assert len(harness.events.of("OutputsInvalid", name)) == 1
    assert harness.status_and_reason(kind, name, "Ready").startswith("False/")
    repaired = sample_with(harness, kind, name)
    assert repaired["status"]["initialization"]["provisioned"] is True


# Published outputs and variable sources

PUBLISHED = "captf-outputs-c-prod"


def test_selected_outputs_are_published_updated_and_removed(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.patch(CLUSTER_KIND, "prod", {"spec": {"outputs": {"secret": ["key"], "configMap": ["zones"]}}})
    made = apply_with(harness, CLUSTER_KIND, "prod", captf_secret_key="abc")
    secret = harness.client.get(SECRET, PUBLISHED, TEAM)
    assert secret["data"] == {"key": "YWJj"}
    assert secret["metadata"]["ownerReferences"][0]["uid"] == made["metadata"]["uid"]
    sample_with(harness, CLUSTER_KIND, "prod", captf_secret_key=[1], captf_config_map_zones=["a", "b"])
    assert harness.client.get(SECRET, PUBLISHED, TEAM)["data"] == {"key": "WzFd"}
    assert harness.client.get(CONFIG_MAP, PUBLISHED, TEAM)["data"] == {"zones": '["a","b"]'}
    harness.advance(1)
    harness.patch(CLUSTER_KIND, "prod", {"spec": {"outputs": None}})
    apply_with(harness, CLUSTER_KIND, "prod")
    assert not any(harness.exists(kind, PUBLISHED) for kind in (SECRET, CONFIG_MAP))
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "OutputsPublished") == ""


def test_outputs_do_not_overwrite_a_foreign_secret(harness: Harness) -> None:
    theirs = harness.create(SECRET, {"metadata": {"name": PUBLISHED}}, TEAM)
    harness.add(CLUSTER_KIND, "prod", outputs={"secret": ["key"]})
    apply_with(harness, CLUSTER_KIND, "prod", captf_secret_key="abc")
    assert harness.client.get(SECRET, PUBLISHED, TEAM) == theirs
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "OutputsPublished") == "False/OutputsNotPublished"
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "Ready") == "True/Ready"


@pytest.mark.parametrize(("size", "published"), [(1 << 20, True), ((1 << 20) + 1, False)])
def test_published_outputs_are_limited_to_the_size_of_a_secret(
    harness: Harness, size: int, published: bool
) -> None:
    harness.add(CLUSTER_KIND, "prod", outputs={"secret": ["key"]})
    apply_with(harness, CLUSTER_KIND, "prod", captf_secret_key="x" * size)
    assert harness.exists(SECRET, PUBLISHED) is published
    assert (
        "1048576 bytes" in harness.condition(CLUSTER_KIND, "prod", "OutputsPublished")["message"]
    ) is not published
    assert harness.status_and_reason(CLUSTER_KIND, "prod", "Ready") == "True/Ready"


def test_variables_source_without_its_label_is_reported(beside_a_cluster: Harness) -> None:
    harness = beside_a_cluster
    harness.patch(CLUSTER_KIND, "prod", {"spec": {"variablesFrom": [{"configMapRef": {"name": "net"}}]}})
    assert harness.settle(CLUSTER_KIND, "prod") == 30
    harness.create(CONFIG_MAP, {"metadata": {"name": "net"}}, TEAM)
    harness.settle(CLUSTER_KIND, "prod")
    assert "lacks the label" in harness.condition(CLUSTER_KIND, "prod", "DependenciesReady")["message"]
