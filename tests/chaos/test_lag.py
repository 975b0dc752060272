"""A stale cache may delay an action by a pass; it never causes one."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.belongings import lose_state, spoil_state
from tests.chaos.profile import WATCHED
from tests.deletion_case import Case
from tests.world import IDENTITY, TEAM, World

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.jobs.views import view_job
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import JOB, LEASE, SECRET, labels_of, name_of

REFUSED = {"spec": {"allowedNamespaces": {"selector": None, "list": ["elsewhere"]}}}
STEPS: dict[str, Callable[[Case], object]] = {
    "add": Case.add,
    "provision": Case.provision,
    "pass": Case.settle,
    "delete": Case.delete,
    "succeed": Case.end,
    "abandon": Case.abandon,
    "lose state": lose_state,
    "spoil state": spoil_state,
    "push state": lambda c: c.world.write_state(c.kind, c.name, cluster=c.cluster),
    "edit": lambda c: c.spec(variables={"size": 2}),
    "undo edit": lambda c: c.spec(variables=None),
    "review": lambda c: c.spec(applyPolicy="Manual"),
    "wait": lambda c: c.advance(2400),
    "restore": lambda c: c.restore(1),
    "withdraw": lambda c: c.annotate(restore_state=None, abandon_infrastructure=None),
    "retain": lambda c: c.spec(deletionPolicy="Retain"),
    "undo retain": lambda c: c.spec(deletionPolicy="Destroy"),
    "retain all": lambda c: c.world.patch(
        "TerraformCluster", c.cluster, {"spec": {"deletionPolicy": "Retain"}}
    ),
    "pause": lambda c: c.patch({"metadata": {"annotations": {keys.PAUSED: ""}}}),
    "pause all": lambda c: c.world.client.patch(CLUSTER, c.cluster, {"spec": {"paused": True}}, TEAM),
    "hand over": lambda c: c.patch({"metadata": {"annotations": {keys.MANAGED_BY: "somebody"}}}),
    "take back": lambda c: c.patch({"metadata": {"annotations": {keys.MANAGED_BY: None}}}),
    "refuse": lambda c: c.world.client.patch(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, REFUSED),
    "lease": lambda c: c.world.hold_run_lease(c.kind, c.name, "another-job"),
    "add machine": lambda c: c.world.add("TerraformMachine", "late", cluster=c.cluster),
}
#: What makes an action due, and each of the things that call it off.
CALLED_OFF = {
    ("TerraformMachine", "add"): "pause, pause all, hand over, refuse, lease, delete",
    ("TerraformCluster", "provision, edit"): "undo edit, review, delete, lose state, spoil state, refuse",
    ("TerraformMachine", "provision, wait"): "delete, lose state, refuse",
    ("TerraformMachine", "provision, lose state, restore"): "withdraw, pause",
    ("TerraformMachinePool", "provision, delete"): "retain, retain all, lose state, spoil state, pause all",
    ("TerraformCluster", "provision, delete"): "add machine, hand over, lease",
    ("TerraformMachine", "add, refuse, pass, delete"): "push state, lease, pause, pause all",
    (
        "TerraformMachine",
        "provision, spoil state, delete, abandon",
    ): "withdraw, retain, push state, pause all",
    ("TerraformMachine", "provision, retain, delete"): "undo retain, pause, pause all",
    ("TerraformCluster", "provision, hand over, delete"): "take back",
}


def actions(case: Case, passes: int, seconds: float = 0) -> list[str]:
    """What some passes do that cannot be taken back. If time goes by between them, Jobs succeed."""
    store = case.world.server.objects
    since = store.version
    for _ in range(passes):
        try:
            case.reconcile()
        except* ApiError:
            assert case.world.cache.lags
        case.advance(seconds)
        if seconds and any(not view_job(job).is_finished for job in case.jobs()):
            case.end()
    done = []
    for _, kind, old, new in (change for change in store.history if change.version > since):
        state = kind == SECRET and old and name_of(old) == names.state_secret(case.suffix)
        if kind == JOB and not old:
            done.append(labels_of(new)[labels.OP])
        elif state and (not new or labels.RETAINED_FROM_UID in labels_of(new).keys() - labels_of(old)):
            done.append("state retained" if new else "state removed")
    return done + ["released"] * case.released


@pytest.mark.parametrize(
    ("kind", "due", "change"),
    [(*due, change) for due, off in CALLED_OFF.items() for change in off.split(", ")],
)
def test_what_was_called_off_is_not_done_though_no_informer_knows(
    world: World, kind: str, due: str, change: str
) -> None:
    case = Case(world, kind)
    for step in due.split(", "):
        STEPS[step](case)
    start = world.checkpoint()

    def done(*changes: str, lag: float = 0) -> set[str]:
        world.rewind(start)
        # Passes that get as far as the lease have read, and may remember, all that the action needs.
        STEPS["lease"](case)
        actions(case, 3)
        world.client.delete(LEASE, names.run_lease(case.suffix), TEAM, propagation_policy="Background")
        world.cache.lag(dict.fromkeys(WATCHED, lag))
        for step in changes:
            STEPS[step](case)
        return set(actions(case, 2))

    right = done(change)
    assert done() - right, "the change calls nothing off"
    assert done(change, lag=8) <= right


@pytest.mark.parametrize("kind", ["TerraformCluster", "TerraformMachine"])
@pytest.mark.parametrize(
    "late", ["own", "Job", "Secret", "Lease", "own Job", "Job Secret Lease", "own Job Secret Lease"]
)
def test_nothing_is_done_twice_for_not_having_been_seen(world: World, kind: str, late: str) -> None:
    case = Case(world, kind)
    case.add()
    world.cache.lag(dict.fromkeys(late.replace("own", kind).split(), 7))
    assert actions(case, 14, 2) == ["apply"]
    assert case.says("Ready") == "True/Ready"
    case.delete(keep=False)
    assert actions(case, 18, 2) == ["destroy", "state removed", "released"]
    assert case.reasons().count("Destroyed") == 1
