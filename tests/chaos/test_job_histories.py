"""No history of Jobs, faults and changed settings leaves a resource untracked, or changes someone else's.

A rule for "not found" often matters only if several rare faults coincide. These histories need no API server, so one
sequence plays hundreds of them. No user approves or overrides anything.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import timedelta

import pytest
from tests.chaos.job_histories.jobs import Job, Operation
from tests.chaos.job_histories.manager import Manager, Settings, listed_in, noted_by
from tests.chaos.job_histories.platform import (
    DISK,
    UNKNOWN_TYPE,
    VM_TYPES,
    Module,
    Platform,
    Resource,
    attributes_in,
)
from tests.chaos.job_histories.promises import Promises
from tests.chaos.profile import chaos_profile

from captf_controllers.missing.release import Row

HISTORIES_PER_SEQUENCE = 400
JOBS_BEFORE_DELETION = {"cluster": 4, "machine": 4, "pool": 8}
DESTROYS = 5


def draw_module(chance: random.Random) -> Module:
    vm_type = chance.choice(VM_TYPES)
    match chance.choice(["cluster", "machine", "machine", "machine", "pool", "pool"]):
        case "machine":
            has_gateway = vm_type != UNKNOWN_TYPE and chance.random() < 0.3
            return Module("machine", vm_type, reads_vm=chance.random() < 0.5, has_gateway=has_gateway)
        case "pool":
            return Module("pool", vm_type, is_exempt=chance.random() < 0.3)
    return Module("cluster", vm_type)


class History:
    """The Jobs of one object, from its first state to its deletion."""

    def __init__(self, chance: random.Random, module: Module | None = None, stale_reads: float = 0.1) -> None:
        self.chance = chance
        self.stale_reads = stale_reads
        self.platform = Platform(module or draw_module(chance))
        self.manager = Manager(self.platform)
        self.promises = Promises(self.platform)
        self.state = self.platform.first_state()
        #: The state before the last Job, which the manager's cache may still show.
        self.earlier_state = self.state
        self.settings = Settings()
        #: The keys, environments and variables that select another account or region.
        self.wrong_values: set[str] = set()
        # With few kinds of events in each history, the same ones meet more often.
        self.events = [History.hide, *chance.sample(EVENTS, 4)]
        print(self.platform.module)

    def play(self) -> None:
        kind = self.platform.module.kind
        choices: list[Operation] = ["refresh", "refresh", "apply"] if kind == "pool" else ["refresh"]
        before_deletion = self.chance.choices(choices, k=self.chance.randint(0, JOBS_BEFORE_DELETION[kind]))
        is_module_broken = self.chance.random() < 0.5
        for op in [*before_deletion, *["destroy"] * DESTROYS]:
            for event in self.chance.choices(self.events, k=self.chance.randint(0, 2)):
                resource = self._draw_resource()
                print(" ", event.__name__, resource.address)
                event(self, resource)
                self.wait(minutes=1)
            job = self.run(op, is_module_broken=is_module_broken and op == "destroy")
            if job.succeeded and (op == "destroy" or (op == "apply" and not job.is_in_account)):
                return
            if not attributes_in(self.state):
                return
            self.wait(minutes=self.chance.choice([1, 3]))

    def run(self, op: Operation, *, is_module_broken: bool = False) -> Job:
        # A check runs with the applied variables.
        settings = self.settings
        if op == "refresh":
            settings = settings._replace(variable=self.manager.verified.variable)
        before = self.state
        cached = self.earlier_state if self.chance.random() < self.stale_reads else before
        stored = attributes_in(before)
        resources = [self.platform.resources[address] for address in stored]
        reached = [address for address in stored if self.chance.random() < 0.6] if is_module_broken else None
        verification = self.manager.verification(op, settings, cached)
        is_in_account = self.wrong_values.isdisjoint(settings)
        removed = self.manager.removed_members(cached) if op == "apply" else ()
        job = Job(op, self.platform, verification, before, is_in_account, reached, removed)
        print(
            f"  {op} at {self.platform.now:%H:%M}: {is_in_account=} {reached=} ready={verification.request.ready}"
        )
        job.run()
        self.promises.check(job, before, resources, noted_by(verification.request, cached))
        self.promises.record(job, before, resources)
        self.manager.record(job, settings)
        self.earlier_state = before
        self.state = job.state
        self._end_deleted_resources(job, resources)
        return job

    def _end_deleted_resources(self, job: Job, resources: list[Resource]) -> None:
        for resource in resources:
            is_removed = job.op == "destroy" or resource.key in job.removed_members
            if is_removed and job.is_in_account and resource in job.acted_on and resource.read():
                self.delete(resource)

    def _draw_resource(self) -> Resource:
        """Return a resource. Most faults concern the first VM, so that they add up."""
        resources = [*self.platform.resources.values()]
        return resources[0] if self.chance.random() < 0.5 else self.chance.choice(resources)

    def wait(self, minutes: int) -> None:
        for _ in range(minutes):
            self.platform.now += timedelta(minutes=1)
            for node in self.platform.nodes.values():
                if node.ready_until and node.ready_until <= self.platform.now:
                    node.down_since = self.platform.now
                    node.ready_until = None
            self.promises.observe_nodes()

    # Events of the platform

    def hide(self, resource: Resource) -> None:
        """Respond with "not found", as a host does after a migration or during a fault."""
        resource.is_hidden = True

    def hide_all(self, resource: Resource) -> None:
        for one in self.platform.resources.values():
            self.hide(one)

    def show_all(self, resource: Resource) -> None:
        for one in self.platform.resources.values():
            one.is_hidden = False

    def stop_vm(self, resource: Resource) -> None:
        """Cluster API keeps the last conditions of a Node for up to five minutes."""
        node = resource.node
        if node and node.is_ready and not node.ready_until:
            node.ready_until = self.platform.now + timedelta(minutes=self.chance.choice([1, 1, 1, 5]))

    def start_vm(self, resource: Resource) -> None:
        node = resource.node
        vms = (one for one in self.platform.resources.values() if one.node is node and one.is_instance)
        if node and all(vm.exists for vm in vms):
            node.down_since = None
            node.ready_until = None

    def stop_and_hide(self, resource: Resource) -> None:
        self.stop_vm(resource)
        self.hide(resource)

    def delete(self, resource: Resource) -> None:
        resource.exists = False
        if resource.is_instance:
            self.stop_vm(resource)

    def reuse_id(self, resource: Resource) -> None:
        """Give the ID of a VM to someone else. For a cluster's unknown type, only an earlier miss shows that."""
        if not resource.is_instance:
            return
        is_listed = resource.address in listed_in(self.state)
        if resource.type != UNKNOWN_TYPE or resource.node or (not resource.exists and is_listed):
            resource.is_reused = True
            resource.is_hidden = False
        self.delete(resource)

    def rename(self, resource: Resource) -> None:
        """Restore a resource under another name. A VM may also get a new network interface."""
        resource.is_hidden = False
        resource.name = f"name-{self.platform.new_value()}"
        if self.chance.random() < 0.7:
            resource.mac = f"mac-{self.platform.new_value()}"

    def wait_ten_minutes(self, resource: Resource) -> None:
        self.wait(minutes=10)

    # Changes of the settings

    def rotate_key(self, resource: Resource) -> None:
        """Use a new key of the same account. Another object may test it."""
        self.settings = self.settings._replace(key=f"key {self.platform.new_value()}")
        if self.chance.random() < 0.5 and self.wrong_values.isdisjoint(self.settings[:2]):
            self.manager.record_test(self.settings)

    def select_other_account(self, resource: Resource) -> None:
        """Change one setting. Another object may find its resources with that variable or Job environment."""
        name = self.chance.choice(Settings._fields)
        value = f"{name} {self.platform.new_value()}"
        self.wrong_values.add(value)
        self.settings = self.settings._replace(**{name: value})
        has_other_source = self.settings.environment in self.wrong_values
        if self.chance.random() < 0.3 and (has_other_source or self.settings.key not in self.wrong_values):
            self.manager.record_test(self.settings)

    def correct_settings(self, resource: Resource) -> None:
        self.settings = self.manager.verified


EVENTS: list[Callable[[History, Resource], None]] = [
    History.hide_all,
    History.show_all,
    History.stop_vm,
    History.start_vm,
    History.stop_and_hide,
    History.delete,
    History.reuse_id,
    History.rename,
    History.wait_ten_minutes,
    History.rotate_key,
    History.select_other_account,
    History.correct_settings,
]


@pytest.mark.parametrize("seed", range(chaos_profile(16).max_examples))
def test_random_jobs_leave_nothing_untracked(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(HISTORIES_PER_SEQUENCE):
        History(chance).play()


def history_of(module: Module) -> History:
    """Return a history whose manager always reads the current state."""
    return History(random.Random(0), module, stale_reads=0)


def retry(history: History, op: Operation, *, is_module_broken: bool = False) -> list[Resource]:
    """Run a Job every minute until it succeeds, at most `DESTROYS` times. Return the resources that it has changed."""
    for _ in range(DESTROYS):
        job = history.run(op, is_module_broken=is_module_broken)
        if job.succeeded:
            break
        history.wait(minutes=1)
    return job.acted_on


def row_of(history: History, resource: Resource) -> Row:
    verdicts = history.manager.verdicts("destroy", history.state)
    return next(verdict.row for entry, verdict in verdicts.items() if entry.address == resource.address)


def miss_everything_with_new_key(history: History) -> Resource:
    """Delete a machine's resources, and check them before and after the test of a new key. Return the disk."""
    for resource in history.platform.resources.values():
        history.delete(resource)
    history.wait(minutes=10)
    history.settings = Settings(key="second key")
    assert not history.run("refresh").succeeded
    assert listed_in(history.state) == []
    history.manager.record_test(history.settings)
    assert history.run("refresh").succeeded
    return history.platform.resources[DISK]


def test_destroy_spares_the_reused_id_of_a_disk_that_was_missed_after_a_rotation() -> None:
    history = history_of(Module("machine", "hv_vm"))
    miss_everything_with_new_key(history).is_reused = True
    assert retry(history, "destroy") == []
    assert attributes_in(history.state) == {}


def test_disk_that_a_check_has_found_again_may_be_renamed() -> None:
    history = history_of(Module("machine", "hv_vm"))
    disk = miss_everything_with_new_key(history)
    disk.exists = True
    assert history.run("refresh").succeeded
    history.rename(disk)
    assert retry(history, "destroy") == [disk]


@pytest.mark.parametrize("vm_type", VM_TYPES)
@pytest.mark.parametrize(
    "changed", [Settings(variable="other region"), Settings(key="key of another region")]
)
@pytest.mark.parametrize("finds_global_disk", [False, True])
def test_vm_that_only_another_region_has_missed_keeps_its_place_after_a_rename(
    vm_type: str, changed: Settings, *, finds_global_disk: bool
) -> None:
    history = history_of(Module("machine", vm_type))
    vm, disk = history.platform.resources.values()
    history.stop_vm(vm)
    history.wait_ten_minutes(vm)
    history.settings = changed
    vm.is_hidden = True
    disk.is_hidden = not finds_global_disk
    assert not history.run("destroy").succeeded

    history.correct_settings(vm)
    history.show_all(vm)
    name = vm.name
    vm.name = "renamed"
    vm.mac = "new interface"
    assert retry(history, "destroy") == []
    assert row_of(history, vm) is Row.UNCONFIRMED

    vm.name = name
    assert vm in history.run("destroy").acted_on


def test_vm_that_moves_while_the_settings_differ_needs_a_person() -> None:
    history = history_of(Module("machine", "hv_vm"))
    vm, disk = history.platform.resources.values()
    history.settings = Settings(variable="second variable")
    history.hide_all(vm)
    assert not history.run("destroy").succeeded
    history.wait(minutes=10)

    history.stop_vm(vm)
    history.wait(minutes=10)
    history.correct_settings(vm)
    disk.is_hidden = False
    assert retry(history, "destroy") == []
    assert row_of(history, vm) is Row.OUTLIVED


def test_destroy_without_a_refresh_does_not_take_a_gateway_for_the_moved_vm() -> None:
    history = history_of(Module("machine", UNKNOWN_TYPE))
    vm, _ = history.platform.resources.values()
    history.platform.create("libvirt_domain.gateway", vm.node)
    history.state = history.platform.first_state()
    vm.is_hidden = True
    assert retry(history, "destroy", is_module_broken=True) == []
    assert not history.run("destroy").succeeded
    history.wait(minutes=10)
    assert row_of(history, vm) is Row.OUTLIVED


@pytest.mark.parametrize("vm_type", [*VM_TYPES, "cloud_instance"])
def test_apply_does_not_create_the_vm_of_a_returned_node_that_only_applies_have_missed(vm_type: str) -> None:
    history = history_of(Module("pool", vm_type))
    vm, _, other_vm, other_disk = history.platform.resources.values()
    history.stop_and_hide(vm)
    history.stop_vm(other_vm)
    history.wait(minutes=10)
    assert history.run("apply").acted_on == [other_vm, other_disk]
    assert listed_in(history.state) == [vm.address]

    history.wait(minutes=10)
    history.start_vm(vm)
    assert history.run("apply").acted_on == [other_vm, other_disk]
    history.show_all(vm)
    assert vm in history.run("apply").acted_on


def test_pool_applies_without_a_returned_member_that_lacks_another_resource() -> None:
    history = history_of(Module("pool", UNKNOWN_TYPE))
    vm, _, other_vm, other_disk = history.platform.resources.values()
    extra = history.platform.create("acme_licence.main", vm.node)
    history.state = history.platform.first_state()
    history.delete(extra)
    history.stop_vm(vm)
    history.stop_vm(other_vm)
    history.wait(minutes=10)
    assert history.run("apply").acted_on == [other_vm, other_disk]
    history.start_vm(vm)
    history.wait(minutes=10)

    assert history.run("apply").acted_on == [other_vm, other_disk]
    assert listed_in(history.state) == [extra.address]


@pytest.mark.parametrize("is_exempt", [False, True])
def test_pool_replaces_the_member_of_a_lost_vm_unless_it_is_exempt(*, is_exempt: bool) -> None:
    history = history_of(Module("pool", "hv_vm", is_exempt=is_exempt))
    vm, disk, _, _ = history.platform.resources.values()
    history.delete(vm)
    for _ in range(2):
        history.wait(minutes=5)
        assert history.run("refresh").succeeded
    assert history.run("apply").succeeded
    assert disk.exists == is_exempt
    assert len(attributes_in(history.state)) == 4


@pytest.mark.parametrize("vm_type", VM_TYPES)
def test_destroy_keeps_the_disk_of_a_returned_node_whose_vm_a_check_still_misses(vm_type: str) -> None:
    history = history_of(Module("pool", vm_type))
    vm, disk, _, _ = history.platform.resources.values()
    history.stop_and_hide(vm)
    history.wait(minutes=10)
    assert history.run("refresh").succeeded
    history.start_vm(vm)
    history.wait(minutes=10)
    assert not history.run("refresh").succeeded

    assert retry(history, "destroy") == []
    history.show_all(vm)
    assert {vm.id, disk.id} <= {one.id for one in history.run("destroy").acted_on}
