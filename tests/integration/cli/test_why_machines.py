"""`captf why` leads from a cluster to its failing machines, and from a machine without a Node to its first boot."""

from __future__ import annotations

import pytest
from tests.integration.cli.machines import BOOTING, DELETE, add_joined, add_machine, findings, finish
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM, Harness
from tests.support.node_reports import KIND, NODE, condition, set_owner_status

from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_runtime.objects import Object, format_time
from captf_runtime.testing.faults import Action, Match, error, forbidden

INITIALIZED = {"initialization": {"controlPlaneInitialized": True}}
OUTDATED = {"conditions": [condition("UpToDate", "False", "NotUpToDate")]}
LEFT_ETCD = condition("EtcdMemberHealthy", "False", "NotHealthy") | {"message": "no etcd member for the Node"}
HOOK = "pre-terminate.delete.hook.machine.cluster.x-k8s.io/backup"


def set_cluster_status(harness: Harness, status: Object) -> None:
    harness.client.patch(CLUSTER, "prod", {"status": status}, TEAM, subresource="status")


def test_machine_without_a_node_starts_with_the_ssh_command_and_the_console_log(
    captf: CommandLine, harness: Harness
) -> None:
    add_machine(harness, "m1")
    addresses = [
        {"type": "Hostname", "address": "m1; reboot"},
        {"type": "InternalIP", "address": "192.0.2.7"},
    ]
    health = {"state": "running", "healthy": True, "message": "The console log is /log/m1 on host kvm1."}
    finish(harness, "m1", addresses=addresses, health=health)
    set_owner_status(harness, KIND, "m1", BOOTING)
    assert findings(captf)["WaitingForNode"]["message"].splitlines()[1:3] == [
        "  ssh captf@192.0.2.7 sudo cat /var/log/cloud-init-output.log",
        "The module reports: The console log is /log/m1 on host kvm1.",
    ]


@pytest.mark.parametrize(
    ("status", "can_ask"),
    [
        ({}, False),
        (INITIALIZED, True),
        (INITIALIZED | {"conditions": [condition("RemoteConnectionProbe", "False", "ProbeFailed")]}, False),
        ({"conditions": [condition("RemoteConnectionProbe", "True", "ProbeSucceeded")]}, True),
    ],
)
def test_advice_needs_an_address_or_an_api_server(
    captf: CommandLine, harness: Harness, status: Object, can_ask: bool
) -> None:
    add_machine(harness, "m1")
    finish(harness, "m1", addresses=[])
    set_owner_status(harness, KIND, "m1", BOOTING)
    set_cluster_status(harness, status)
    text = str(findings(captf)["WaitingForNode"])
    assert ("kubectl get nodes" in text) == can_ask
    for omitted in ("ssh ", "The module reports: ", "MachineHealthCheck"):
        assert omitted not in text


def test_cluster_names_a_failing_machine_and_its_error_also_during_the_retry(
    captf: CommandLine, harness: Harness
) -> None:
    add_machine(harness, "m1")
    assert not findings(captf, "tfc/prod")
    finish(harness, "m1", error="Error: no route to the hypervisor")
    for _ in range(2):
        found = findings(captf, "tfc/prod")["MachinesUnhealthy"]
        assert found["message"].startswith("TerraformMachine m1: ")
        assert "no route to the hypervisor" in found["message"]
        assert [one["commands"] for one in found["exits"]] == [[f"captf why terraformmachine m1 -n {TEAM}"]]
        harness.advance(600)
        harness.settle(KIND, "m1")
        assert harness.running_job("m1")


@pytest.mark.parametrize(
    ("fault", "not_read"),
    [(error(404, "NotFound"), []), (forbidden(), [f"list machines.cluster.x-k8s.io in namespace {TEAM}"])],
    ids=["deleted-crd", "forbidden"],
)
def test_cluster_names_a_failing_machine_if_machines_cannot_be_listed(
    captf: CommandLine, harness: Harness, fault: Action, not_read: list[str]
) -> None:
    add_machine(harness, "m1")
    finish(harness, "m1", error="Error: no route to the hypervisor")
    harness.server.faults.add(Match(resource="machines"), fault)
    answer = captf.run("why", "tfc/prod", "-o", "json")
    assert answer.code == 0
    assert [one["code"] for one in answer.json["findings"]] == ["MachinesUnhealthy"]
    assert answer.json["notRead"] == not_read


def test_unavailable_cluster_also_names_waiting_machines_but_failures_first(
    captf: CommandLine, harness: Harness
) -> None:
    for number in range(6):
        add_machine(harness, name := f"m{number}")
        finish(harness, name, error="Error: no space" if number == 5 else "")
        set_owner_status(harness, KIND, name, BOOTING)
    assert len(findings(captf, "tfc/prod")["MachinesUnhealthy"]["message"].splitlines()) == 1
    set_cluster_status(harness, {"conditions": [condition("Available", "False", "NotAvailable")]})
    found = findings(captf, "tfc/prod")["MachinesUnhealthy"]
    assert found["title"] == "1 machine or pool needs attention, and 5 machines or pools are waiting"
    first, second, *_, last = found["message"].splitlines()
    assert first.startswith("TerraformMachine m5: ")
    assert second == "TerraformMachine m0: its Node has not joined the cluster"
    assert last == "1 more are not shown."


@pytest.mark.parametrize(
    ("error", "machine", "cluster", "is_offered"),
    [
        ("Error: no such image", BOOTING, INITIALIZED, True),
        ("", OUTDATED, {}, True),
        ("", BOOTING, {}, False),
        ("", OUTDATED, INITIALIZED, False),  # The instance may be the only member of etcd.
        ("", OUTDATED | NODE, {}, False),
    ],
)
def test_replacement_of_a_control_plane_machine_is_offered_only_if_it_is_needed_and_safe(
    captf: CommandLine, harness: Harness, error: str, machine: Object, cluster: Object, is_offered: bool
) -> None:
    add_machine(harness, "m1", control_plane=True)
    finish(harness, "m1", error=error)
    set_owner_status(harness, KIND, "m1", machine)
    set_cluster_status(harness, cluster | {"conditions": [condition("Available", "False", "NotAvailable")]})
    for target in ("tfm/m1", "tfc/prod"):
        assert (DELETE in captf.run("why", target).text) == is_offered


@pytest.mark.parametrize(
    ("kubelet", "up_to_date", "is_reported"),
    [("v1.36.1", "False", True), ("v1.36.3", "False", False), ("v1.36.1", "True", False)],
)
def test_kubelet_of_another_version_is_reported_if_cluster_api_objects(
    captf: CommandLine, harness: Harness, kubelet: str, up_to_date: str, is_reported: bool
) -> None:
    add_machine(harness, "m1")
    finish(harness, "m1")
    harness.client.patch(MACHINE, "m1", {"spec": {"version": "v1.36.3"}}, TEAM)
    conditions = [condition("NodeReady", "True", "NodeReady"), condition("UpToDate", up_to_date, "Updating")]
    set_owner_status(
        harness, KIND, "m1", NODE | {"nodeInfo": {"kubeletVersion": kubelet}, "conditions": conditions}
    )
    assert list(findings(captf)) == ["KubeletVersionMismatch"] * is_reported
    text = "its kubelet has the version v1.36.1, but the Machine's spec.version is v1.36.3"
    assert (text in str(findings(captf, "tfc/prod"))) == is_reported


def test_cluster_with_an_ip_endpoint_is_explained_after_the_crd_of_machines_was_deleted(
    captf: CommandLine, harness: Harness
) -> None:
    endpoint = {"host": "192.0.2.10", "port": 6443}
    harness.add("TerraformCluster", "first", cluster="first", controlPlaneEndpoint=endpoint)
    harness.provisioned("TerraformCluster", "second", controlPlaneEndpoint=endpoint)
    harness.server.faults.add(Match(resource="terraformmachines"), error(404, "NotFound"))
    answer = captf.run("why", "tfc/second", "-o", "json")
    assert answer.code == 0, answer.text
    (note,) = answer.json["notes"]
    assert "is also the endpoint of TerraformCluster first" in note


def warns(captf: CommandLine, name: str) -> bool:
    return f"do not delete Machine {name}" in captf.run("why", f"tfm/{name}").text


def test_deletion_of_the_only_control_plane_machine_is_advised_against(
    captf: CommandLine, harness: Harness
) -> None:
    add_machine(harness, "m1", control_plane=True)
    finish(harness, "m1")
    assert not warns(captf, "m1"), "it has never held data"
    set_cluster_status(harness, INITIALIZED)
    assert warns(captf, "m1"), "etcd can run without a Node"
    set_owner_status(harness, KIND, "m1", NODE)
    add_joined(harness, "worker", control_plane=False)
    add_machine(harness, "m2", control_plane=True)
    finish(harness, "m2")
    assert [warns(captf, name) for name in ("m1", "m2", "worker")] == [True, False, False]
    set_owner_status(harness, KIND, "m2", NODE)
    assert not warns(captf, "m1")
    set_owner_status(harness, KIND, "m2", NODE | {"conditions": [LEFT_ETCD]})
    assert warns(captf, "m1"), "the other machine has a Node, but no data"


@pytest.mark.parametrize(
    ("reported", "named", "commands"),
    [
        (condition("APIServerPodHealthy", "False", "Failed"), "kube-apiserver keeps exiting", 1),
        (condition("SchedulerPodHealthy", "False", "Failed"), "kube-scheduler keeps exiting", 1),
        (LEFT_ETCD, "no etcd member for the Node", 0),
    ],
)
def test_failed_component_of_a_control_plane_machine_is_named(
    captf: CommandLine, harness: Harness, reported: Object, named: str, commands: int
) -> None:
    add_joined(harness, "m1", control_plane=True)
    starting = condition("APIServerPodHealthy", "False", "Provisioning")
    set_owner_status(harness, KIND, "m1", NODE | {"conditions": [starting]})
    assert not findings(captf) | findings(captf, "tfc/prod")

    set_owner_status(harness, KIND, "m1", NODE | {"conditions": [reported]})
    summary = findings(captf, "tfc/prod")["MachinesUnhealthy"]["message"]
    assert summary.startswith("TerraformMachine m1: it failed to join the control plane")
    assert summary.endswith(named)
    found = findings(captf)["OwnerUnhealthy"]
    assert named in found["message"]
    assert str(found["exits"]).count(f"kubectl logs -n kube-system {named.split()[0]}-") == commands


@pytest.mark.parametrize("control_plane", [True, False])
def test_control_plane_machine_without_a_node_is_reported_early_and_must_leave_etcd_first(
    captf: CommandLine, harness: Harness, control_plane: bool
) -> None:
    add_machine(harness, "m1", control_plane=control_plane)
    finish(harness, "m1")
    set_cluster_status(harness, INITIALIZED)
    provisioned = condition("InfrastructureReady", "True", "Ready")
    provisioned["lastTransitionTime"] = format_time(harness.clock.now())
    set_owner_status(harness, KIND, "m1", BOOTING | {"conditions": [provisioned]})
    message = findings(captf)["WaitingForNode"]["message"]
    assert ("etcd does not list its address" in message) == control_plane
    assert ("or you have a snapshot" in message) == control_plane
    assert "kubeadm reset" not in message, "that would erase the data of the only control plane machine"
    assert not findings(captf, "tfc/prod")
    harness.advance(601)
    assert ("has not joined" in str(findings(captf, "tfc/prod"))) == control_plane


@pytest.mark.parametrize(
    ("control_planes", "advice"),
    [(0, f"m1 {HOOK}-"), (1, "copied a snapshot of etcd"), (2, "Do not remove the control plane's hook")],
)
def test_hook_that_blocks_a_machine_is_named_and_skipped_only_on_a_worker(
    captf: CommandLine, harness: Harness, control_planes: int, advice: str
) -> None:
    add_joined(harness, "m1", control_plane=control_planes > 0)
    add_joined(harness, "m2", control_plane=control_planes > 1)
    metadata = {"annotations": {HOOK: "backup"}, "finalizers": ["machine.cluster.x-k8s.io"]}
    harness.client.patch(MACHINE, "m1", {"metadata": metadata}, TEAM)
    harness.client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    set_owner_status(
        harness, KIND, "m1", {"conditions": [condition("Deleting", "True", "WaitingForPreTerminateHook")]}
    )
    text = str(findings(captf)["OwnerDeleting"])
    for part in (HOOK, "WaitingForPreTerminateHook", advice):
        assert part in text
    assert ("kubectl annotate" in text) == (control_planes == 0)
    assert not findings(captf, "tfc/prod"), "every rollout deletes a Machine"
    harness.advance(600)
    assert HOOK in findings(captf, "tfc/prod")["MachinesUnhealthy"]["message"]
