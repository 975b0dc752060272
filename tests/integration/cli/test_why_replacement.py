"""`captf why` names the workers that no health check replaces, the disks at risk, and the wait for volumes."""

from __future__ import annotations

import pytest
from tests.integration.cli.machines import DELETE, add_joined, findings
from tests.support.class_clusters import DISKS, STARTUP_ONLY, autoscaled, node_check
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM, Harness
from tests.support.health_checks import add_health_check, define
from tests.support.node_reports import KIND, NODE, condition, report_node, set_owner_status

from captf_controllers.api.annotations import SKIP_DRAIN, SKIP_REMEDIATION, SKIP_VOLUME_DETACH
from captf_controllers.api.kinds import (
    MACHINE,
    MACHINE_DEPLOYMENT,
    MACHINE_HEALTH_CHECK,
    MACHINE_POOL,
    TERRAFORM_MACHINE,
)
from captf_controllers.api.labels import DEPLOYMENT_NAME, POOL_NAME
from captf_controllers.observe.exemptions import HAS_DATA
from captf_runtime.objects import Kind, Object
from captf_runtime.testing.faults import Match, forbidden

SILENT = node_check("Ready", "Unknown")
NOT_REPLACED = "1 machine is down and is not replaced automatically"
BLOCKED = "the limit on unhealthy workers blocks their replacement"


def by_title(captf: CommandLine, target: str = "tfc/prod") -> dict[str, Object]:
    return {one["title"]: one for one in captf.run("why", target, "-o", "json").json["findings"]}


@pytest.mark.parametrize("target", ["tfc/prod", "tfm/m1"])
def test_silent_stateful_worker_is_named_with_the_command_and_what_it_erases(
    captf: CommandLine, harness: Harness, target: str
) -> None:
    add_joined(harness, "m1", control_plane=False)
    add_health_check(harness, STARTUP_ONLY)
    assert not by_title(captf, target)
    report_node(harness, "Unknown", "NodeReadyUnknown", "m1")
    restart, option = by_title(captf, target)[NOT_REPLACED]["exits"]
    assert "keeps its disks" in restart["purpose"]
    assert option["commands"] == [DELETE]
    assert "erases its data disks" in option["purpose"]


def test_stateful_worker_that_is_not_ready_is_named_after_thirty_minutes(
    captf: CommandLine, harness: Harness
) -> None:
    add_joined(harness, "m1", control_plane=False)
    add_health_check(harness, STARTUP_ONLY)
    report_node(harness, "False", "NodeNotReady", "m1")
    assert NOT_REPLACED not in by_title(captf)
    harness.advance(1800)
    assert NOT_REPLACED in by_title(captf)


@pytest.mark.parametrize("control_plane", [False, True])
def test_exempt_machine_is_named_although_no_check_lists_it(
    captf: CommandLine, harness: Harness, control_plane: bool
) -> None:
    add_joined(harness, "m1", control_plane=control_plane)
    harness.client.patch(MACHINE, "m1", {"metadata": {"annotations": {SKIP_REMEDIATION: HAS_DATA}}}, TEAM)
    add_health_check(harness, SILENT, targets=())
    report_node(harness, "Unknown", "NodeReadyUnknown", "m1")
    assert (DELETE in str(by_title(captf)[NOT_REPLACED])) != control_plane, "etcd needs its only member"


@pytest.mark.parametrize("cause", ["checked", "control plane", "other check", "connection", "forbidden"])
def test_deletion_is_not_advised_for_other_machines(captf: CommandLine, harness: Harness, cause: str) -> None:
    add_joined(harness, "m1", control_plane=cause == "control plane")
    add_health_check(
        harness, SILENT if cause == "checked" else STARTUP_ONLY, ("m2" if cause == "other check" else "m1",)
    )
    report_node(harness, "Unknown", "ConnectionDown" if cause == "connection" else "NodeReadyUnknown", "m1")
    if cause == "forbidden":
        harness.server.faults.add(Match(resource=MACHINE_HEALTH_CHECK.plural), forbidden())
    answer = captf.run("why", "tfc/prod", "-o", "json")
    assert DELETE not in answer.text
    assert answer.json["notRead"] == []


@pytest.mark.parametrize(
    ("allowed", "succeeded", "is_reported"),
    [("False", "False", True), ("True", "False", False), ("False", "True", False)],
)
def test_limit_is_reported_only_while_it_blocks_a_replacement(
    captf: CommandLine, harness: Harness, allowed: str, succeeded: str, is_reported: bool
) -> None:
    add_joined(harness, "m1", control_plane=False)
    set_owner_status(
        harness, KIND, "m1", NODE | {"conditions": [condition("HealthCheckSucceeded", succeeded, "Any")]}
    )
    reason = "TooManyUnhealthy" if allowed == "False" else "RemediationAllowed"
    add_health_check(
        harness,
        SILENT | {"remediation": {"triggerIf": {"unhealthyLessThanOrEqualTo": 5}}},
        expectedMachines=8,
        currentHealthy=2,
        conditions=[condition("RemediationAllowed", allowed, reason)],
    )
    found = by_title(captf)
    assert (BLOCKED in found) == is_reported
    if is_reported:
        for part in ("6 of the 8 Machines", "unhealthyLessThanOrEqualTo is 5", DELETE):
            assert part in str(found[BLOCKED])


@pytest.mark.parametrize(("maximum", "is_noted"), [("5", True), ("1", False)])
def test_autoscaled_deployment_with_data_disks_gets_a_note(
    captf: CommandLine, harness: Harness, maximum: str, is_noted: bool
) -> None:
    add_joined(harness, "m1", control_plane=False)
    harness.client.patch(TERRAFORM_MACHINE, "m1", {"spec": {"variables": DISKS}}, TEAM)
    harness.client.patch(MACHINE, "m1", {"metadata": {"labels": {DEPLOYMENT_NAME: "storage"}}}, TEAM)
    define(harness, MACHINE_DEPLOYMENT)
    metadata = autoscaled("1", maximum)["metadata"] | {"name": "storage"}
    harness.client.create(MACHINE_DEPLOYMENT, {"metadata": metadata}, TEAM)
    for target in ("tfc/prod", "tfm/m1"):
        assert ("autoscaler can delete a machine of storage" in captf.run("why", target).text) == is_noted


@pytest.mark.parametrize(
    ("kind", "label"), [(MACHINE_DEPLOYMENT, DEPLOYMENT_NAME), (MACHINE_POOL, POOL_NAME)]
)
def test_outage_of_an_autoscaled_machine_is_not_called_harmless(
    captf: CommandLine, harness: Harness, kind: Kind, label: str
) -> None:
    add_joined(harness, "m1", control_plane=False)
    marks = {"labels": {label: "storage"}, "annotations": {SKIP_REMEDIATION: HAS_DATA}}
    harness.client.patch(MACHINE, "m1", {"metadata": marks}, TEAM)
    report_node(harness, "Unknown", "NodeReadyUnknown", "m1")
    define(harness, MACHINE_DEPLOYMENT)
    harness.client.create(kind, {"metadata": autoscaled()["metadata"] | {"name": "storage"}}, TEAM)
    text = " ".join(captf.run("why", "tfc/prod").text.split())
    assert "the cluster autoscaler can delete it with its disks" in text
    assert "autoscaler can delete a machine of storage" in text
    assert "erases no data" not in text


@pytest.mark.parametrize(
    ("reason", "present", "arguments"),
    [
        ("WaitingForVolumeDetach", [SKIP_DRAIN], [f"{SKIP_DRAIN}-", f"{SKIP_VOLUME_DETACH}="]),
        ("WaitingForVolumeDetach", [], [f"{SKIP_VOLUME_DETACH}="]),
        ("DrainingNode", [], []),
    ],
)
def test_wait_for_volumes_names_its_annotation_and_the_risk(
    captf: CommandLine, harness: Harness, reason: str, present: list[str], arguments: list[str]
) -> None:
    add_joined(harness, "m1", control_plane=False)
    metadata = {"annotations": dict.fromkeys(present, ""), "finalizers": ["machine.cluster.x-k8s.io"]}
    harness.client.patch(MACHINE, "m1", {"metadata": metadata}, TEAM)
    harness.client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    set_owner_status(harness, KIND, "m1", {"conditions": [condition("Deleting", "True", reason)]})
    _describe, *options = findings(captf)["OwnerDeleting"]["exits"]
    assert [option["commands"][0].split()[6] for option in options] == arguments
    assert ("with its volumes attached" in str(options)) == bool(arguments)
