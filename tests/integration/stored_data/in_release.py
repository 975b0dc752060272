"""Prints the objects that a release stores in each situation, and writes a backup to the folder in its argument.

`record.py` runs this file in a copy of the release. All imports come from that copy, including those of `tests`.
"""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.chaos import actions, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF
from tests.chaos.fleet import PLAIN_VMS, WITH_MACS, Fleet
from tests.chaos.fleet_events import apply_with_key, check
from tests.chaos.hidden_vms import hide_running_member, leave_running
from tests.chaos.host_events import migrate
from tests.integration.backup.claims import add_claim
from tests.support import situations
from tests.support.backup_site import Site
from tests.support.deletion_case import KINDS, Case
from tests.support.environment import Harness
from tests.support.pool_machines import MemberPool
from tests.support.real_environment import RealHarness

import captf_controllers
from captf_runtime.objects import Object, format_time


def applying(case: Case) -> None:
    case.add()
    case.settle()
    case.harness.start_pod(case.job("apply"))


def apply_not_recorded(case: Case) -> None:
    applying(case)
    case.end()


def change_applying(case: Case) -> None:
    case.provision()
    case.advance(1)
    case.spec(variables={"size": 2})
    case.settle()
    case.harness.start_pod(case.job("apply"))


def plan_waiting(case: Case) -> None:
    change_applying(case)
    plan = {"hash": f"p2:{'a' * 64}", "replace": 1, "resources": ["module.role.network.main (replace)"]}
    case.end("blocked", plan=plan, steps=("init", "validate", "plan"))
    case.settle()


SITUATIONS: dict[str, Callable[[Case], None]] = {
    "healthy": situations.healthy,
    "applying": applying,
    "apply not recorded": apply_not_recorded,
    "first apply failed": situations.first_apply_failed,
    "outcome unknown": situations.unconfirmed,
    "state lost": situations.held,
    "retained state found": situations.found_retained,
    "destroying": situations.destroying,
    "destroy not recorded": situations.destroyed,
    "destroy failed": situations.failed_destroy,
    "deletion held": situations.state_lost,
}
#: The situations that only some kinds can be in.
SITUATIONS_OF_KIND: dict[str, dict[str, Callable[[Case], None]]] = {
    "TerraformCluster": {"change applying": change_applying, "plan waiting": plan_waiting},
    "TerraformMachine": {},
    "TerraformMachinePool": {
        "change applying": change_applying,
        "members": lambda case: MemberPool(case.harness).create(),
    },
}


def snapshot(harness: Harness) -> Object:
    objects = [obj for _, obj in harness.server.objects.everything() if not _is_installed(obj)]
    return {"now": format_time(harness.clock.now()), "objects": objects}


def _is_installed(obj: Object) -> bool:
    """Return whether an upgrade replaces the object."""
    return obj["kind"] in ("CustomResourceDefinition", "ClusterRole", "ClusterRoleBinding")


def single_objects() -> Iterator[tuple[str, Object]]:
    with Harness(seed=1) as harness:
        for kind in sorted(KINDS):
            for name, situation in (SITUATIONS | SITUATIONS_OF_KIND[kind]).items():
                harness.reset()
                situation(Case(harness, kind))
                yield f"{kind}: {name}", snapshot(harness)


def rotated_key_and_missing_disk(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready_with_parts)
    actions.replace_key(env, CLUSTER_REF, actions.HOME_ACCOUNT)
    actions.delete_by_hand(env, MACHINE_REF, "disk")
    for ref in ALL_REFS:
        actions.request_run(env, ref, "refresh", "1")
    actions.run_normally(env)


def moved_vm(env: CheckedEnvironment) -> None:
    """No Job finds the VM of the first of two machines, and its Node has stayed Ready for ten minutes."""
    fleet = Fleet(env, PLAIN_VMS, size=2)
    migrate(fleet, fleet.machines[0])
    check(fleet, fleet.machines[0])


def moved_member(env: CheckedEnvironment) -> None:
    """The same for the first of a pool's two members."""
    fleet = Fleet(env, PLAIN_VMS, size=0, members=2)
    migrate(fleet, fleet.members[0])
    check(fleet, fleet.members[0])


def missed_member(env: CheckedEnvironment) -> None:
    """A check has missed the first of a pool's two members while it was off. Its Node is Ready again."""
    fleet = Fleet(env, PLAIN_VMS, size=0, members=2)
    hide_running_member(fleet, fleet.members[0])


def note(env: CheckedEnvironment) -> None:
    """The first of two machines was deleted, and its destroy did not find its VM."""
    fleet = Fleet(env, WITH_MACS, size=2)
    leave_running(fleet, fleet.machines[0])


def other_account_group(env: CheckedEnvironment) -> None:
    """The machine was created with the key of another account than its cluster and the pool. The first key is back."""
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.finish_job(env, POOL_REF, "succeeded")
    apply_with_key(env, MACHINE_REF, actions.OTHER_ACCOUNT)
    env.settle(*MACHINE_REF)
    actions.replace_key(env, CLUSTER_REF, actions.HOME_ACCOUNT)
    actions.run_normally(env)


#: The situations of the simulation, whose Jobs report what they find.
SIMULATED: dict[str, Callable[[CheckedEnvironment], None]] = {
    "rotated key and missing disk": rotated_key_and_missing_disk,
    "moved VM": moved_vm,
    "moved member": moved_member,
    "missed member": missed_member,
    "note": note,
    "other account group": other_account_group,
}


def whole_clusters() -> Iterator[tuple[str, Object]]:
    for name, situation in SIMULATED.items():
        with CheckedEnvironment() as env:
            situation(env)
            yield name, snapshot(env)


def back_up(folder: Path) -> None:
    """Write a backup of a machine with an address claim, and of a pool with one member."""
    with RealHarness() as harness:
        harness.reset()
        site = Site(harness, Path.cwd())
        Case(harness, "TerraformMachine").provision()
        site.join("m1")
        add_claim(site)
        MemberPool(harness).create(replicas=1)
        folder.mkdir()
        shutil.copy(site.back_up(), folder)


if __name__ == "__main__":
    assert Path(captf_controllers.__file__).is_relative_to(Path.cwd()), "the release was not imported"
    back_up(Path(sys.argv[1]))
    recorded = dict(single_objects()) | dict(whole_clusters())
    json.dump(recorded, sys.stdout, sort_keys=True)
