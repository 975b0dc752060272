"""Every command of the runbooks in docs/troubleshooting.md works as it is printed, with the real kubectl.

Velero has restored the object of each runbook, and Flux syncs it before every reconcile.
"""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from tests.support import cluster_backup, velero
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, KINDS, TEAM, Harness
from tests.support.flux import sync_like_flux
from tests.support.kubectl import ScriptResult, Shell
from tests.support.runbooks import PAGE, RECOVERY_RUNBOOKS, RUNBOOKS, runbooks_of
from tests.support.situations import DELETIONS, Situation, found_retained, paused_deletion
from tests.support.steps import do, given, inject, reconcile, run_steps

from captf_controllers.api.kinds import CLUSTER, OWNER_KINDS, TERRAFORM_CLUSTER_IDENTITY
from captf_runtime.objects import labels_of, owner_reference_to

pytestmark = pytest.mark.real_apiserver

BLOCK = re.compile(r"^ *```sh\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Runbook:
    """The situation that a runbook starts from, and the check of its result."""

    situation: Situation
    check: Callable[[Case, str], None]


class RestoredCase(Case):
    """An object that Velero restores after it was provisioned."""

    def provision(self, **spec: Any) -> None:
        def restore() -> None:
            backup = velero.back_up(harness)
            cluster_backup.wipe(harness)
            velero.restore(harness, backup)
            status = {"status": {"initialization": {"infrastructureProvisioned": True}}}
            harness.client.patch(CLUSTER, self.cluster, status, TEAM, subresource="status")
            for kind, name in (("TerraformCluster", self.cluster), (self.kind, self.name)):
                owner = harness.client.get(OWNER_KINDS[kind], name, TEAM)
                harness.patch(
                    kind, name, {"metadata": {"ownerReferences": [owner_reference_to(owner).to_dict()]}}
                )
                harness.settle(kind, name)
                for job in harness.jobs(name):
                    harness.finish_job(job)
                    harness.settle(kind, name)

        harness = self.harness
        super().provision(**spec)
        harness.cached_setup(f"restored {self.kind} {spec}", restore)


def released(case: Case, _: str) -> None:
    assert case.released


def destroy_starts(case: Case, _: str) -> None:
    assert case.created_jobs()[-1].startswith(f"captf-{case.short}-{case.name}-destroy-a")


def is_adopted(case: Case, _: str) -> None:
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert not any("captf.io/retained-from-uid" in labels_of(item) for item in case.states())


def starts_fresh(case: Case, _: str) -> None:
    assert case.jobs("apply")


def follows(case: Case, _: str) -> None:
    """Check that clusterctl can now move the object. tests/e2e/test_move.py performs the move."""
    assert "ownerReferences" not in case.object["metadata"]
    assert "clusterctl.cluster.x-k8s.io/move-hierarchy" in labels_of(case.object)
    assert case.jobs("destroy") == []


def is_let_in_beside_the_others(case: Case, _: str) -> None:
    identity = case.harness.client.get(TERRAFORM_CLUSTER_IDENTITY, IDENTITY)
    assert identity["spec"]["allowedNamespaces"]["list"] == ["elsewhere", TEAM]
    destroy_starts(case, _)


def retained(case: Case) -> None:
    case.provision()
    case.spec(deletionPolicy="Retain")
    case.delete(keep=False)
    case.reconcile()
    case.harness.client.delete(OWNER_KINDS[case.kind], case.name, TEAM, propagation_policy="Background")


WITH = {
    "bring-back": Runbook(DELETIONS["state lost"], destroy_starts),
    "state-lost": Runbook(DELETIONS["state lost"], destroy_starts),
    "state-inconsistent": Runbook(DELETIONS["state inconsistent"], destroy_starts),
    "identity-refused": Runbook(DELETIONS["identity refused"], is_let_in_beside_the_others),
    "left-behind-follow": Runbook(DELETIONS["left behind"], follows),
    "namespace": Runbook(DELETIONS["namespace terminating"], released),
    "adopt": Runbook(found_retained, is_adopted),
    "destroy-retained": Runbook(retained, destroy_starts),
    "strip": Runbook(DELETIONS["state lost"], released),
}


def test_every_command_of_the_page_is_run() -> None:
    # The test of bring-back runs save first. tests/system/test_failed_destroys.py runs the other two.
    assert set(RUNBOOKS) == {*WITH, *RECOVERY_RUNBOOKS, "save", "give-up", "unprotect"}
    marked = set(runbooks_of(PAGE).values())
    rest = [block for block in BLOCK.findall(PAGE.read_text()) if textwrap.dedent(block) not in marked]
    assert [block.splitlines()[0] for block in rest] == [
        "kind=terraformmachine",
        'captf why "$kind" "$name" -n "$namespace"',
    ], "a block of commands needs a runbook mark and a test, but for the setting of the variables"


def manage(case: Case) -> None:
    """Run one reconcile while the runbook's shell waits, and finish each restore Job successfully."""
    case.advance(2)
    if case.harness.find(case.kind, case.name) is None:
        return
    sync_like_flux(case.harness.client, KINDS[case.kind], case.name, TEAM)
    case.reconcile()
    for job in case.jobs("restore"):
        if not (job.get("status") or {}).get("conditions"):
            case.harness.finish_job(job)


@pytest.mark.acceptance("HD35")
@pytest.mark.parametrize("name", sorted(WITH))
def test_runbook(name: str, harness: Harness, tmp_path: Path) -> None:
    runbook = WITH[name]
    case = RestoredCase(harness, "TerraformMachine")
    shell = Shell(case.harness, tmp_path)
    shell.variables = {"kind": case.kind.lower(), "namespace": TEAM, "name": case.name, "suffix": case.suffix}
    if name == "bring-back":
        case.provision()
        copy = case.states()
        assert shell.run(RUNBOOKS["save"]).code == 0
        for file in ("state.yaml", "backups.yaml", "inputs.yaml"):
            assert "kind: List" in (tmp_path / file).read_text()
        case.remove_secrets(copy)
        case.remove_inputs()
        case.delete()
        case.reconcile()
    else:
        runbook.situation(case)
    if name == "namespace":
        case.harness.step()
    shell.between = lambda: None if name == "strip" else manage(case)
    ran = shell.run(RUNBOOKS[name])
    assert ran.code == 0, ran.text
    for _ in range(4):
        shell.between()
    runbook.check(case, ran.text)


def follow_advice(case: Case, purpose: str, folder: Path) -> ScriptResult:
    """Run the commands of the option of `captf why` whose purpose starts with these words."""
    shell = Shell(case.harness, folder)
    finding = json.loads(shell.run(f"captf why tfm {case.name} -n {TEAM} -o json").text)["findings"][0]
    (option,) = (one for one in finding["exits"] if one["purpose"].startswith(purpose))
    shell.between = lambda: manage(case)
    return shell.run("\n".join(option["commands"]))


@pytest.mark.parametrize(
    ("situation", "purpose", "check"),
    [
        (DELETIONS["state lost"], "restore backup", destroy_starts),
        (DELETIONS["state lost"], "skip the destroy", released),
        (DELETIONS["state lost"], "abandon", released),
        (DELETIONS["outcome unknown"], "confirm", released),
        (found_retained, "delete the retained state", starts_fresh),
        (DELETIONS["left behind"], "destroy the infrastructure", destroy_starts),
        (paused_deletion, "unpause", destroy_starts),
    ],
)
def test_commands_that_the_page_leaves_to_captf_why(
    situation: Situation, purpose: str, check: Callable[[Case, str], None], harness: Harness, tmp_path: Path
) -> None:
    situation(case := RestoredCase(harness, "TerraformMachine"))
    ran = follow_advice(case, purpose, tmp_path)
    assert ran.code == 0, ran.text
    for _ in range(4):
        manage(case)
    check(case, ran.text)


def test_the_variables_are_set_by_the_commands_that_the_page_gives(
    machine_case: Case, tmp_path: Path
) -> None:
    case = machine_case
    case.provision()
    (setting,) = [block for block in BLOCK.findall(PAGE.read_text()) if block.startswith("kind=")]
    ran = Shell(case.harness, tmp_path).run(setting + 'echo "$kind/$namespace/$name/$suffix"')
    assert ran.text.strip() == f"terraformmachine/{TEAM}/m1/{case.suffix}"


def test_retained_inputs_without_a_state_are_discarded_too(machine_case: Case, tmp_path: Path) -> None:
    case = machine_case
    run_steps(
        case,
        given.provisioned,
        inject.lost_state,
        inject.lost_backups,
        do.set_retain_policy,
        do.delete_without_extra_finalizer,
        reconcile.retains,
        do.recreate,
        do.settle,
    )
    assert case.status_and_reason("StateReadable") == "False/RetainedStateFound"
    ran = follow_advice(case, "delete the retained state", tmp_path)
    assert ran.code == 0, ran.text
    for _ in range(4):
        manage(case)
    starts_fresh(case, ran.text)
