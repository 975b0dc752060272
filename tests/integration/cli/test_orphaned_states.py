"""A state that lists resources and has no object is kept and reported, and its next steps work."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.integration.cli.retained_states import assert_rejected, finish_destroy, retain
from tests.support import addressed_machine, cluster_backup
from tests.support.cluster_backup import Backup, RestoreOptions, Tool
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, CaseNamedProd
from tests.support.environment import TEAM, Harness
from tests.support.ipam import Allocator
from tests.support.kubectl import Shell
from tests.support.vm_states import VM, write_vm_state

from captf_controllers.api.kinds import CLUSTER, OWNER_KINDS, workload_kind
from captf_controllers.api.names import per_run_secret
from captf_controllers.manager.sweeper import report_orphaned_states
from captf_controllers.observe import orphaned_states
from captf_controllers.rbac.sweep import sweep_all
from captf_controllers.state.protection import RESTORE_GRACE, is_held
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, name_of
from captf_runtime.testing.faults import Match, forbidden
from captf_runtime.testing.waiting import eventually

GRACE = RESTORE_GRACE.total_seconds() + 5
TOOLS = pytest.mark.parametrize("tool", [Tool.VELERO, Tool.KUBECTL])


def restore_without_object(case: Case, tool: Tool = Tool.VELERO) -> None:
    """Lose the namespace's objects, and restore all but the case's object and its owner."""
    saved = cluster_backup.dump(case.harness)
    cluster_backup.wipe(case.harness)
    items = [(kind, obj) for kind, objects in saved.items() for obj in objects]
    skipped = [(kind, obj) for kind, obj in items if kind != SECRET and name_of(obj) == case.name]
    Backup(tuple(item for item in items if item not in skipped), RestoreOptions(tool)).restore(case.harness)


def orphan(case: Case, tool: Tool = Tool.VELERO) -> None:
    case.provision()
    write_vm_state(case)
    restore_without_object(case, tool)


def alerts(harness: Harness) -> list[str]:
    """Run the manager's periodic sweep, and return the series of the orphaned states."""
    sweep_all(harness.manager_client)
    report_orphaned_states(harness.manager_client, "", harness.clock.now(), harness.metrics)
    lines = b"".join(harness.metrics.gauges()).decode().splitlines()
    return [line for line in lines if 'reason="StateOrphaned"' in line]


def printed(captf: CommandLine, program: str) -> Sequence[str]:
    lines = map(str.strip, captf.run("state", "retained").text.splitlines())
    return [line for line in lines if line.startswith(program)]


def destroy_as_printed(captf: CommandLine, case: Case) -> None:
    (command,) = printed(captf, "captf state destroy")
    result = captf.run(*command.split()[1:], "--yes")
    assert result.code == 0, result.text
    case.settle()
    run = case.harness.client.get(SECRET, per_run_secret(name_of(case.job("destroy"))), TEAM)
    request = b"".join(map(b64decode, run["data"].values())).replace(b" ", b"")
    assert b'"is_restored":true' in request, "the Job must compare the names, because an ID may be reused"


@TOOLS
def test_state_is_reported_until_it_is_destroyed(captf: CommandLine, case: Case, tool: Tool) -> None:
    orphan(case, tool)
    case.harness.step()
    case.advance(GRACE)
    case.harness.step()
    assert alerts(case.harness) == [
        f'captf_needs_attention{{kind="{case.kind}",name="{case.name}",namespace="{TEAM}",reason="StateOrphaned"}} 1.0'
    ]
    assert f"captf state retained -n {TEAM}" in captf.on(case, "why").text
    assert "1 retained state:" in captf.run("top").text
    assert VM in captf.on(case, "state list").text
    assert [captf.on(case, f"state {verb}").code for verb in ("show", "backups", "pull")] == [0, 0, 0]
    (entry,) = captf.run("state", "retained", "-o", "json").json
    assert (entry["name"], entry["orphaned"], entry["resources"][0]["address"]) == (case.name, True, VM)

    destroy_as_printed(captf, case)
    finish_destroy(case)
    assert alerts(case.harness) == []


@pytest.mark.long
@pytest.mark.real_apiserver
@TOOLS
@pytest.mark.parametrize("next_step", ["destroy", "delete"])
def test_state_survives_the_garbage_collector_and_the_printed_commands_work(
    captf: CommandLine, machine_case: Case, tmp_path: Path, tool: Tool, next_step: str
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    write_vm_state(case)
    saved = cluster_backup.dump(harness)[SECRET]
    own = [(SECRET, one) for one in saved if case.name in name_of(one) or case.suffix in name_of(one)]
    for kind in (workload_kind(case.kind), OWNER_KINDS[case.kind]):
        harness.client.patch(kind, case.name, {"metadata": {"finalizers": None}}, TEAM)
        harness.client.delete(kind, case.name, TEAM, propagation_policy="Background")
    case.remove_secrets([secret for _, secret in own])
    Backup(tuple(own), RestoreOptions(tool)).restore(harness)
    if tool is Tool.KUBECTL:
        with harness.server.kubernetes_controllers():  # type: ignore[attr-defined]
            eventually(lambda: all(map(is_held, case.states())), timeout=120)
    assert alerts(harness) == []
    case.advance(GRACE)
    harness.step()
    assert len(alerts(harness)) == 1

    if next_step == "destroy":
        destroy_as_printed(captf, case)
        harness.finish_job(case.job("destroy"))
        case.settle()
    else:
        result = Shell(harness, tmp_path).run("\n".join(printed(captf, "kubectl")))
        assert result.code == 0, result.text
    assert (case.states(), alerts(harness)) == ([], [])
    assert not any(map(case.has_secret, case.inputs_secrets))


@pytest.mark.parametrize("sign", ["less than 10 minutes old", "is paused"])
def test_object_that_may_still_arrive_raises_no_alarm(
    captf: CommandLine, machine_case: Case, sign: str
) -> None:
    orphan(case := machine_case)
    if sign == "is paused":
        case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
        case.advance(86400)
    assert alerts(case.harness) == []
    assert sign in captf.run("state", "retained").text
    assert printed(captf, "captf") == printed(captf, "kubectl") == []
    assert_rejected(captf, case, sign)


@TOOLS
@pytest.mark.parametrize("adopt", [False, True])
def test_object_that_arrives_late_uses_its_state(
    captf: CommandLine, machine_case: Case, tool: Tool, adopt: bool
) -> None:
    orphan(case := machine_case, tool)
    case.harness.step()
    case.advance(GRACE)
    assert alerts(case.harness)
    case.harness.add(case.kind, case.name, cluster=case.cluster, adoptRetainedState=adopt)
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert (alerts(case.harness), captf.run("state", "retained", "-o", "json").json) == ([], [])


def test_retained_state_raises_no_alarm(machine_case: Case) -> None:
    machine_case.provision()
    retain(machine_case)
    machine_case.advance(GRACE)
    assert alerts(machine_case.harness) == []


def test_state_that_is_retained_during_the_sweep_raises_no_alarm(
    machine_case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    (case := machine_case).provision()
    write_vm_state(case)
    case.advance(GRACE)
    list_objects = orphaned_states._objects

    def retain_first(client: Verbs, namespace: str) -> object:
        retain(case)
        return list_objects(client, namespace)

    monkeypatch.setattr(orphaned_states, "_objects", retain_first)
    assert alerts(case.harness) == []


def test_sweep_reads_no_state_that_has_an_object(machine_case: Case) -> None:
    (case := machine_case).provision()
    before = len(case.harness.requests())
    assert orphaned_states.find_orphaned_states(case.harness.manager_client, "") == []
    assert [request.verb for request in case.harness.requests()[before:]] == ["list"] * 4


@TOOLS
def test_address_is_reserved_until_the_state_is_destroyed(
    captf: CommandLine, machine_case: Case, tool: Tool
) -> None:
    case = machine_case
    ipam = Allocator(case.harness.client, TEAM, "nodes", ["10.0.0.10", "10.0.0.11"], gateway="10.0.0.1")
    addressed_machine.provision(case, ipam)
    write_vm_state(case)
    restore_without_object(case, tool)
    case.advance(GRACE)
    case.harness.step()
    ipam.step()
    assert (len(alerts(case.harness)), ipam.allocated()) == (1, addressed_machine.RESERVED)

    destroy_as_printed(captf, case)
    ipam.step()
    assert ipam.allocated() == addressed_machine.RESERVED
    finish_destroy(case)
    ipam.step()
    assert ipam.allocated() == {}


def test_empty_state_is_not_reported(captf: CommandLine, machine_case: Case) -> None:
    (case := machine_case).provision()
    case.delete()
    case.settle()
    case.harness.finish_job(case.job("destroy"))
    restore_without_object(case)
    case.advance(GRACE)
    assert case.states()
    assert (alerts(case.harness), captf.run("state", "retained", "-o", "json").json) == ([], [])


def test_unreadable_state_is_reported(machine_case: Case) -> None:
    orphan(case := machine_case)
    case.harness.client.patch(SECRET, name_of(case.states()[0]), {"data": {"tfstate": "AAAA"}}, TEAM)
    case.advance(GRACE)
    assert alerts(case.harness)


def test_interrupted_destroy_command_can_be_repeated(captf: CommandLine, machine_case: Case) -> None:
    orphan(case := machine_case)
    case.advance(GRACE)
    case.harness.server.faults.add(Match(verb="delete", resource="terraformmachines"), forbidden(), times=1)
    assert captf.on(case, "state destroy --yes").code == 1
    case.settle()
    destroy_as_printed(captf, case)
    finish_destroy(case)


def test_cluster_is_not_destroyed_before_the_orphaned_state_of_its_machine(
    captf: CommandLine, machine_case: Case
) -> None:
    orphan(machine_case)
    cluster = CaseNamedProd(machine_case.harness, "TerraformCluster")
    restore_without_object(cluster)
    cluster.advance(GRACE)
    assert_rejected(captf, cluster, f"TerraformMachine {machine_case.name} belongs to Cluster")
