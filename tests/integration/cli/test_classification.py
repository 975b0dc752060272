"""``captf top``, ``captf why`` and the metrics agree on what is wrong, also during an outage."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.integration.cli.checks import check_failed, start_check
from tests.support import known_situations, situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.node_reports import TERMINATED, report_node
from tests.support.situations import Situation
from tests.support.steps import do, inject, run_steps

from captf_controllers.api.annotations import MANAGED_BY, PAUSED
from captf_controllers.api.kinds import GROUP, MACHINE
from captf_controllers.api.labels import CLUSTER_NAME
from captf_controllers.api.names import ELECTION_LEASE
from captf_controllers.cli.screens import top
from captf_runtime.objects import LEASE, NAMESPACE, format_micro_time, parse_time
from captf_runtime.testing.faults import Match, error, forbidden

SYSTEM = "captf-system"


def check_repeated(case: Case) -> None:
    check_failed(case)
    case.settle()
    start_check(case, "drift")


def drifted(case: Case) -> None:
    case.provision()
    start_check(case, "drift")
    case.end(drift={"update": 1})


def vanished(case: Case) -> None:
    case.provision()
    start_check(case, "refresh")
    case.harness.write_state(case.kind, case.name, outputs=OUTPUTS[case.kind] | {"health": TERMINATED})
    case.end()


def node_down(case: Case) -> None:
    case.provision()
    stop_node(case)


def stop_node(case: Case) -> None:
    case.harness.client.patch(
        MACHINE, case.name, {"metadata": {"labels": {CLUSTER_NAME: case.cluster}}}, TEAM
    )
    report_node(case.harness, "Unknown", "NodeStatusUnknown", case.name)


def awaiting_approval(case: Case) -> None:
    case.provision()
    case.spec(source={"image": "example.com/modules/x:v2"})
    case.settle()
    case.end("blocked", plan={"hash": "p2:" + "1" * 64, "replace": 1})


def owner_mismatch(case: Case) -> None:
    """Stop every reconcile before its phases."""
    case.provision()
    case.harness.client.patch(MACHINE, case.name, {"spec": {"infrastructureRef": {"name": "other"}}}, TEAM)


def attention_series(harness: Harness) -> set[tuple[str, str, str]]:
    return {
        (sample.labels["kind"], sample.labels["name"], sample.labels["reason"])
        for family in text_string_to_metric_families(harness.scrape())
        for sample in family.samples
        if sample.name == "captf_needs_attention"
    }


def rows(captf: CommandLine) -> dict[str, Any]:
    return {row["name"]: row for row in captf.run("top", "-o", "json").json["objects"]}


def why_cluster(captf: CommandLine, case: Case) -> Any:
    return captf.run("why", "tfc", case.cluster, "-o", "json").json


GOLDEN = [
    (kind, situation)
    for kind, own in known_situations.OF_ONE_KIND.items()
    for situation in dict.fromkeys((*known_situations.OF_EVERY_KIND, *own))
]
#: The state and the reason that each further situation must have.
OUTAGES = {
    ("TerraformMachine", check_failed): ("failed", "DriftJobFailed"),
    ("TerraformMachinePool", check_failed): ("failed", "DriftJobFailed"),
    ("TerraformMachine", drifted): ("attention", "DriftReported"),
    ("TerraformMachine", vanished): ("attention", "InstanceTerminated"),
    ("TerraformMachine", node_down): ("failed", "NodeUnhealthy"),
    ("TerraformMachine", owner_mismatch): ("attention", "OwnerMismatch"),
    ("TerraformMachine", situations.held): ("attention", "StateLost"),
    ("TerraformMachine", situations.left_behind): ("attention", "LeftBehind"),
    ("TerraformCluster", awaiting_approval): ("attention", "DestructivePlanBlocked"),
}


@pytest.mark.parametrize(("kind", "situation"), list(dict.fromkeys((*GOLDEN, *OUTAGES))))
def test_why_and_the_metrics_report_every_problem_that_top_shows(
    captf: CommandLine, harness: Harness, kind: str, situation: Situation
) -> None:
    situation(case := Case(harness, kind))
    case.settle()
    shown = rows(captf)
    if expected := OUTAGES.get((kind, situation)):
        assert (shown[case.name]["state"], shown[case.name]["reason"]) == expected
    assert attention_series(harness) == {
        (row["kind"], name, row["reason"]) for name, row in shown.items() if row["state"] == "attention"
    }
    if case.name in shown and shown[case.name]["state"] in ("attention", "failed"):
        assert not captf.why(case)["healthy"]
        cluster = why_cluster(captf, case)
        assert not cluster["healthy"]
        assert kind == "TerraformCluster" or f"{kind} {case.name}: " in str(cluster["findings"])


def test_terminating_namespace_is_reported_instead_of_the_credentials(
    captf: CommandLine, machine_case: Case
) -> None:
    (case := machine_case).provision()
    run_steps(
        case, inject.lost_credentials, inject.lost_service_account, do.delete_namespace, do.delete, do.settle
    )
    case.harness.delete("TerraformCluster", case.cluster)
    case.harness.settle("TerraformCluster", case.cluster)
    shown = rows(captf)
    for name, why in ((case.name, captf.why(case)), (case.cluster, why_cluster(captf, case))):
        assert "the namespace is terminating" in shown[name]["summary"]
        message = why["findings"][0]["message"]
        assert f"Namespace {TEAM} is terminating, so no destroy Job can start." in message
        assert "credentials" not in message


def test_series_ends_with_its_cause(machine_case: Case) -> None:
    situations.held(case := machine_case)
    case.advance(7200)
    case.harness.restart()
    case.settle()
    assert attention_series(case.harness) == {(case.kind, case.name, "StateLost")}
    case.restore(1)
    case.settle()
    case.end()
    case.settle()
    assert attention_series(case.harness) == set()


def test_series_ends_when_another_system_takes_over(machine_case: Case) -> None:
    situations.held(case := machine_case)
    case.patch({"metadata": {"annotations": {MANAGED_BY: "other"}}})
    case.settle()
    assert attention_series(case.harness) == set()


def test_cluster_reports_a_failed_check_while_it_is_repeated(captf: CommandLine, machine_case: Case) -> None:
    check_repeated(case := machine_case)
    assert "the host is unreachable" in why_cluster(captf, case)["findings"][0]["message"]
    case.end()
    case.settle()
    assert why_cluster(captf, case)["healthy"]


def test_drift_does_not_hide_a_node_that_is_down(captf: CommandLine, machine_case: Case) -> None:
    drifted(case := machine_case)
    case.settle()
    stop_node(case)
    drift, node = why_cluster(captf, case)["findings"][0]["message"].splitlines()
    assert "found drift" in drift
    assert "Node node-1 is unhealthy" in node


@pytest.mark.parametrize("situation", [vanished, node_down])
def test_cluster_reports_the_problem_of_a_paused_machine(
    captf: CommandLine, machine_case: Case, situation: Situation
) -> None:
    situation(case := machine_case)
    case.settle()
    case.patch({"metadata": {"annotations": {PAUSED: ""}}})
    case.settle()
    assert rows(captf)[case.name]["state"] == "paused"
    assert [one["code"] for one in why_cluster(captf, case)["findings"]] == ["MachinesUnhealthy"]


def test_top_works_without_permission_for_machines_and_leases(captf: CommandLine, machine_case: Case) -> None:
    node_down(machine_case)
    for resource in ("machines", "leases"):
        machine_case.harness.server.faults.add(Match(resource=resource), forbidden())
    assert rows(captf)[machine_case.name]["state"] == "ready"


def fail_lists(harness: Harness, *resources: str) -> None:
    """Fail with an error that the client does not retry, so that the test does not wait."""
    for resource in resources:
        harness.server.faults.add(Match(resource=resource, verb="list"), error(400, "BadRequest"))


def test_failure_of_an_optional_read_fails_no_command(captf: CommandLine, machine_case: Case) -> None:
    node_down(case := machine_case)
    fail_lists(case.harness, "leases", "machinehealthchecks")
    assert [one["code"] for one in captf.why(case)["findings"]] == ["NodeUnhealthy"]
    fail_lists(case.harness, "machines")
    assert case.name in rows(captf)
    case.harness.delete("TerraformCluster", case.cluster)
    case.harness.settle("TerraformCluster", case.cluster)
    assert [one["code"] for one in why_cluster(captf, case)["findings"]] == ["DependentsExist"]


def test_lease_with_an_invalid_time_is_ignored(captf: CommandLine, cluster_case: Case) -> None:
    (case := cluster_case).provision()
    lease = {"metadata": {"name": ELECTION_LEASE}, "spec": {"renewTime": "0000-01-01T00:00:00.000000Z"}}
    case.harness.client.create(LEASE, lease, TEAM)
    assert captf.why(case)["healthy"]
    assert captf.run("top", "-o", "json").json["warnings"] == []


def add_election_lease(
    harness: Harness, holder: str = "manager-0", duration: int = 15, namespace: str = SYSTEM
) -> None:
    if not harness.client.list(NAMESPACE, field_selector=f"metadata.name={namespace}").items:
        harness.client.create(NAMESPACE, {"metadata": {"name": namespace}}, "")
    renewed = format_micro_time(harness.clock.now())
    spec = {"holderIdentity": holder, "leaseDurationSeconds": duration, "renewTime": renewed}
    harness.client.create(LEASE, {"metadata": {"name": ELECTION_LEASE}, "spec": spec}, namespace)


@pytest.mark.parametrize(
    ("holder", "duration", "expiry", "may_list"),
    [
        ("manager-0", 15, 30, True),
        ("manager-0", 120, 120, True),
        ("", 1, 30, True),
        ("manager-0", 15, 30, False),
    ],
    ids=["killed", "long lease", "scaled to zero", "may only get the Lease"],
)
def test_manager_whose_lease_has_expired_is_reported(
    captf: CommandLine, cluster_case: Case, holder: str, duration: int, expiry: int, may_list: bool
) -> None:
    (case := cluster_case).provision()
    add_election_lease(case.harness, holder, duration)
    if not may_list:
        case.harness.server.faults.add(Match(resource="leases", verb="list"), forbidden())
    case.advance(expiry - 1)
    assert captf.why(case)["healthy"]
    assert captf.run("top", "-o", "json").json["warnings"] == []
    case.advance(2)
    assert [one["code"] for one in captf.why(case)["findings"]] == ["ManagerNotRunning"]
    assert captf.run("top").text.startswith("The manager is not running")


def test_stopped_manager_is_a_note_while_another_one_runs(captf: CommandLine, cluster_case: Case) -> None:
    (case := cluster_case).provision()
    add_election_lease(case.harness, namespace="other-system")
    case.advance(60)
    add_election_lease(case.harness)
    diagnosis = captf.why(case)
    assert diagnosis["healthy"]
    assert "the manager in namespace other-system is not running" in diagnosis["notes"][0]


def test_live_top_follows_the_node_and_the_manager(
    captf: CommandLine, machine_case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_down(case := machine_case)
    add_election_lease(case.harness)
    frames: list[str] = []
    monkeypatch.setattr(top, "on_terminal", lambda: True)
    monkeypatch.setattr(top.click, "echo", lambda text, **_: frames.append(text))

    def until(text: str) -> Iterator[None]:
        deadline = time.monotonic() + 30
        while text not in frames[-1]:
            assert time.monotonic() < deadline, frames[-1]
            yield time.sleep(0.02)

    def user() -> Iterator[None]:
        yield from until("Node node-1 is unhealthy")
        report_node(case.harness, "True", "NodeReady", case.name)
        yield from until("2 ready")
        assert "not running" not in frames[-1]
        case.advance(60)
        yield from until("The manager is not running")
        raise KeyboardInterrupt

    steps = user()
    assert captf.run("top", between=lambda _: next(steps)).code == 0


def test_terminating_namespace_is_named_as_the_cause(captf: CommandLine, machine_case: Case) -> None:
    situations.namespace_terminating(case := machine_case)
    case.harness.delete("TerraformCluster", case.cluster)
    case.harness.settle("TerraformCluster", case.cluster)
    assert "the namespace is terminating" in rows(captf)[case.name]["summary"]
    blocked = case.harness.condition("TerraformCluster", case.cluster, "DeletionBlocked")["message"]
    for text in (blocked, why_cluster(captf, case)["findings"][0]["message"]):
        assert "captf rescue" in text
        assert "Delete their Machines" not in text
    destroy, retain = (one["commands"][0] for one in why_cluster(captf, case)["findings"][0]["exits"])
    assert destroy.endswith(f"captf rescue {TEAM} --to {TEAM}-rescue")
    assert retain == f"{destroy} --retain"


@pytest.mark.parametrize("interval", [1800, 0])
def test_check_starts_at_the_time_of_the_next_attempt(
    captf: CommandLine, machine_case: Case, interval: int
) -> None:
    (case := machine_case).provision(drift={"intervalSeconds": interval})
    start_check(case, "drift")
    case.end("failed")
    case.settle()
    promised = rows(captf)[case.name]["retryTime"]
    assert rows(captf)[case.name]["state"] == "failed"
    assert [one["nextLook"] for one in captf.why(case)["findings"]] == [promised]
    assert f"captf retry terraformmachine {case.name} -n {TEAM}" in captf.commands(case)
    if not interval:
        assert promised is None
        return
    case.advance((parse_time(promised) - case.harness.clock.now()).total_seconds() - 1)
    case.settle()
    assert not case.unfinished_jobs()
    case.advance(2)
    case.settle()
    assert case.job("drift")


@pytest.mark.parametrize(("kind", "is_ours"), [("terraformmachine", True), ("awsmachine", False)])
def test_change_that_the_missing_webhook_rejects_names_the_manager(
    captf: CommandLine, machine_case: Case, kind: str, is_ours: bool
) -> None:
    (case := machine_case).provision()
    cause = 'no endpoints available for service "captf-webhook-service"'
    text = f'Internal error occurred: failed calling webhook "validation.{kind}.{GROUP}": {cause}'
    case.harness.server.faults.add(Match(verb="patch"), error(500, "InternalError", text))
    answer = captf.on(case, "drift")
    assert answer.code == 1
    assert ("manager is not running" in answer.text) == is_ours
    assert cause in answer.text


@pytest.mark.parametrize(
    ("status", "reason", "needs_person"),
    [
        ("Unknown", "NodeReadyUnknown", True),
        ("Unknown", "ConnectionDown", False),
        ("False", "NodeNotReady", False),
    ],
)
def test_worker_whose_node_is_down_for_an_hour_needs_a_person(
    captf: CommandLine, machine_case: Case, status: str, reason: str, needs_person: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision(drift={"intervalSeconds": 0})
    report_node(harness, status, reason, case.name)
    case.advance(3000)
    case.settle()
    if "activeJob" in case.object["status"]:
        case.end()
    requeue_after = case.settle()
    assert requeue_after == 600 or not needs_person, "no event starts the reconcile that raises the alert"
    assert attention_series(harness) == set()

    case.advance(600)
    case.settle()
    assert attention_series(harness) == ({(case.kind, case.name, "NodeUnhealthy")} if needs_person else set())
    assert (rows(captf)[case.name]["state"] == "attention") == needs_person

    report_node(harness, "True", "NodeReady", case.name)
    case.settle()
    assert attention_series(harness) == set()


def test_exempt_worker_whose_node_is_not_ready_for_30_minutes_needs_a_person(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision(drift={"intervalSeconds": 0}, variables={"data_disks_gib": [10]})
    report_node(harness, "False", "NodeNotReady", case.name)
    case.settle()
    case.advance(1700)
    case.settle()
    if "activeJob" in case.object["status"]:
        case.end()
    assert case.settle() == 100, "no event starts the reconcile that raises the alert"
    assert attention_series(harness) == set()

    case.advance(100)
    case.settle()
    assert attention_series(harness) == {(case.kind, case.name, "NodeUnhealthy")}


def test_node_of_an_externally_managed_machine_raises_no_alert(machine_case: Case) -> None:
    machine_case.provision()
    do.mark_externally_managed(machine_case)
    report_node(machine_case.harness, "Unknown", "NodeReadyUnknown", machine_case.name)
    machine_case.advance(3600)
    machine_case.settle()
    assert attention_series(machine_case.harness) == set()
