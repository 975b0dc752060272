"""What the apply of a pool leaves out, what its second plan may contain, and what an approval covers."""

from __future__ import annotations

import base64
from dataclasses import replace

import pytest
from tests.unit.runner.plans import (
    BOX,
    DISK,
    JOINS,
    NEW,
    OLD,
    REMOVED,
    REPLACE,
    VM,
    Item,
    change,
    forced,
    plan,
    verdict,
)

from captf_controllers.runner.plan.apply_guard import ApplyGuard, Review
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.listing import encode_listing, is_approved, listing_hash, listing_of
from captf_controllers.runner.plan.second_plan import unexpected_changes
from captf_controllers.runner.plan.summary import Change

SEED_VM = f'hv_vm.cloud_init["{OLD}"]'
SEED = f'libvirt_cloudinit_disk.seed["{OLD}"]'
TOKEN = "#cloud-config\n# token\n"


def review(keep: Keep, *items: Item, members: tuple[str, ...] = (OLD, NEW)) -> Review:
    guard = ApplyGuard(keep, members if keep.has_machines else (), base64.b64encode(TOKEN.encode()).decode())
    return guard.review(plan(*items))


RUNS = change(VM, "no-op")
#: The plan, the addresses that are left out, and those that need an approval.
WITH_MACHINES: dict[str, tuple[list[Item], list[str], list[str]]] = {
    "update of a VM": ([change(VM, "update")], [VM], []),
    "replacement of a VM": ([forced(VM)], [VM], []),
    "update of an unknown type": ([change(BOX, "update")], [BOX], []),
    "replacement of an unknown type": ([forced(BOX, TOKEN)], [BOX], []),
    "data disk of a VM that ignores changes": ([RUNS, forced(DISK)], [DISK], []),
    "data disk that the module has dropped": ([RUNS, change(DISK, "delete")], [DISK], []),
    "update of a disk alone": ([RUNS, change(DISK, "update")], [DISK], []),
    "update of a DNS record alone": ([RUNS, change(f'hv_record.node["{OLD}"]', "update")], [], []),
    "update of a value in the state": ([RUNS, change(f'terraform_data.node["{OLD}"]', "update")], [], []),
    "update of a VM in a block named cloud_init": ([change(SEED_VM, "update")], [SEED_VM], []),
    "tainted VM": ([change(VM, REPLACE, "replace_because_tainted")], [], []),
    "data disk of a VM that is created again": ([change(VM, "create"), forced(DISK)], [DISK], []),
    "seed of a VM that is created again": ([change(VM, "create"), forced(DISK, TOKEN)], [], []),
    "renamed block": ([change(VM, "delete"), change(f'hv_vm.new["{OLD}"]', "create")], [], [VM]),
    "removed member": ([RUNS, change(f'acme_box.node["{REMOVED}"]', "delete")], [], []),
    "shared object with the token": ([RUNS, forced("acme_object.join", TOKEN)], [], []),
    "shared disk with the token": ([RUNS, forced("hv_disk.shared", TOKEN)], [], ["hv_disk.shared"]),
    "shared group with the token": ([RUNS, forced("acme_group.spot", TOKEN)], [], ["acme_group.spot"]),
    "shared VM with the token": ([RUNS, forced("hv_vm.gateway", TOKEN)], [], ["hv_vm.gateway"]),
    "shared object with a provider ID": (
        [RUNS, forced("acme_box.head", TOKEN, before={"id": "100"})],
        [],
        ["acme_box.head"],
    ),
    "shared object that may run a member": ([forced("acme_object.join", TOKEN)], [], ["acme_object.join"]),
    "shared object that may run a member with a disk": (
        [change(DISK, "no-op"), forced("acme_object.join", TOKEN)],
        [],
        ["acme_object.join"],
    ),
    "shared object with a trigger": ([RUNS, change("acme_object.join", REPLACE)], [], ["acme_object.join"]),
    "tainted disk": ([RUNS, change(DISK, REPLACE, "replace_because_tainted")], [], []),
    "old VM of an earlier replacement": (
        [RUNS, change(VM, "delete") | {"deposed": "00000001"}, change(DISK, "delete")],
        [DISK],
        [],
    ),
    "imported disk": ([forced(VM), change(DISK, "no-op", importing={"id": "1"})], [], [VM]),
    "dropped disk of a VM that is created again": (
        [change(VM, "create"), change(DISK, "delete")],
        [],
        [DISK],
    ),
    "missing disk beside a harmless update": ([RUNS, change(SEED, "update"), change(DISK, "create")], [], []),
    "seed of a running VM": ([RUNS, forced(SEED, TOKEN)], [SEED], []),
    "missing disk of a VM with an update": ([change(VM, "update"), change(DISK, "create")], [VM], []),
    "shared VM": ([RUNS, forced("hv_vm.gateway")], [], ["hv_vm.gateway"]),
}


@pytest.mark.parametrize("case", WITH_MACHINES)
def test_running_member_keeps_its_resources(case: str) -> None:
    items, omitted, ended = WITH_MACHINES[case]
    assert verdict(review(Keep.MEMBERS, *items, JOINS)) == (omitted, ended)


@pytest.mark.parametrize(("is_known", "waits"), [(True, True), (False, False)])
def test_change_of_members_postpones_a_shared_replacement_unless_it_follows_another(
    is_known: bool, waits: bool
) -> None:
    gateway = forced("hv_vm.gateway", after_unknown={"content": not is_known})
    expected = (["hv_vm.gateway"], []) if waits else ([], ["hv_vm.gateway"])
    assert verdict(review(Keep.UNEDITED_MEMBERS, RUNS, JOINS, gateway)) == expected


@pytest.mark.parametrize(
    ("items", "waits"),
    [
        pytest.param(
            [change("hv_vm.gateway", "update", before={"image": "a"}, after={"image": "b"})],
            True,
            id="reinstalled",
        ),
        pytest.param([change("hv_vm.gateway", REPLACE)], False, id="without a cause"),
        pytest.param(
            [forced("hv_vm.gateway[0]"), change("hv_vm.gateway[1]", "no-op")], False, id="one of several"
        ),
        pytest.param([forced("hv_vm.first[0]", before={"name": OLD})], False, id="of a member"),
    ],
)
def test_only_a_single_shared_resource_with_a_known_cause_can_wait(items: list[Item], waits: bool) -> None:
    names = [items[0]["address"]]
    assert verdict(review(Keep.UNEDITED_MEMBERS, JOINS, *items)) == ((names, []) if waits else ([], names))


@pytest.mark.parametrize(
    ("keep", "items", "omitted", "ended"),
    [
        pytest.param(Keep.ALL, [forced("acme_object.join", TOKEN)], [], ["acme_object.join"], id="machine"),
        pytest.param(Keep.EDITED, [forced("acme_object.join", TOKEN)], [], [], id="shared carrier"),
        pytest.param(
            Keep.EDITED,
            [forced("acme_object.seed[0]", TOKEN)],
            [],
            ["acme_object.seed[0]"],
            id="member's carrier",
        ),
        pytest.param(
            Keep.EXISTING,
            [change("hv_disk.dropped[0]", "delete"), change("acme_template.node[0]", "update")],
            ["acme_template.node[0]"],
            ["hv_disk.dropped[0]"],
            id="dropped disk",
        ),
    ],
)
def test_verdict_for_an_object_without_member_names(
    keep: Keep, items: list[Item], omitted: list[str], ended: list[str]
) -> None:
    assert verdict(review(keep, change("hv_vm.node[0]", "no-op"), *items)) == (omitted, ended)


def test_no_resource_carries_empty_bootstrap_data() -> None:
    found = ApplyGuard(Keep.MEMBERS, [OLD]).review(plan(RUNS, forced("acme_object.join")))
    assert verdict(found) == ([], ["acme_object.join"])


def test_nothing_is_left_out_of_the_first_plan_for_a_pushed_state() -> None:
    pushed = replace(plan(forced(VM)), outputs=(Change("output.captf_pushed", ("delete",), "", {}),))
    assert verdict(ApplyGuard(Keep.MEMBERS, [OLD]).review(pushed)) == ([], [VM])


@pytest.mark.parametrize("address", ["hv_vm.node[0]", "acme_box.node[0]"])
@pytest.mark.parametrize(
    ("keep", "actions", "is_omitted", "is_ended"),
    [
        (Keep.EXISTING, "update", True, False),
        (Keep.EXISTING, REPLACE, True, False),
        (Keep.REMAINING, REPLACE, True, False),
        (Keep.EDITED, "update", False, False),
        (Keep.EDITED, REPLACE, False, True),
    ],
)
def test_only_an_edit_reaches_the_members_of_a_pool_without_machines(
    address: str, keep: Keep, actions: str, is_omitted: bool, is_ended: bool
) -> None:
    found = review(keep, change(address, actions, before={"id": "100"}))
    assert verdict(found) == ([address] * is_omitted, [address] * is_ended)


@pytest.mark.parametrize("keep", [Keep.EXISTING, Keep.REMAINING, Keep.EDITED])
def test_scaling_group_is_updated_but_not_replaced(keep: Keep) -> None:
    """These are the changes of the included AWS pool for a new token and a new size."""
    group = "aws_autoscaling_group.this[0]"
    carriers = [
        change("aws_launch_template.this", "update"),
        change("aws_ssm_parameter.bootstrap[0]", "update"),
        change("aws_ssm_parameter.bootstrap[1]", "delete", "delete_because_count_index"),
    ]
    assert verdict(review(keep, *carriers, change(group, "update"))) == ([], [])
    assert verdict(review(keep, *carriers, forced(group, TOKEN))) == ([], [group])


def test_changes_that_are_left_out_are_no_drift() -> None:
    assert not review(Keep.MEMBERS, forced(VM), change(DISK, "update")).plan.drift().detected


@pytest.mark.parametrize(
    ("second", "is_expected"),
    [
        (JOINS, True),
        (change("hv_vm.gateway", "update"), True),
        (forced("hv_vm.gateway"), True),
        (change(VM, "no-op"), True),
        (change("data.hv_image.base", "read"), True),
        (change(VM, "update"), False),
        (change(DISK, "create"), False),
        (change("hv_network.main", REPLACE), False),
        (change("hv_vm.router", "update", before={"image": "a"}, after={"image": "b"}), False),
    ],
)
def test_second_plan_stays_within_the_review_of_the_first(second: Item, is_expected: bool) -> None:
    updates = (change(address, "update") for address in (VM, "hv_network.main", "hv_vm.router"))
    first = review(Keep.MEMBERS, *updates, change(DISK, "no-op"), JOINS, forced("hv_vm.gateway"))
    assert (not unexpected_changes(first, plan(second), review(Keep.MEMBERS, second))) == is_expected


@pytest.mark.parametrize(("image", "is_expected"), [("a", True), ("b", False)])
def test_second_plan_does_not_reinstall_what_a_first_plan_would_leave_out(
    image: str, is_expected: bool
) -> None:
    first = review(Keep.UNEDITED_MEMBERS, change("hv_vm.router", "update"))
    second = change("hv_vm.router", "update", before={"image": "a"}, after={"image": image})
    assert (not unexpected_changes(first, plan(second), review(Keep.UNEDITED_MEMBERS, second))) == is_expected


def test_second_plan_may_keep_the_update_of_a_member_whose_vm_was_to_be_created() -> None:
    """Without its VM in the second plan, the member counts as running."""
    update = change(DISK, "update")
    first = review(Keep.MEMBERS, change(VM, "create"), update)
    assert not unexpected_changes(first, plan(update), review(Keep.MEMBERS, update))


GATEWAY = forced("hv_vm.gateway", before={"id": "1"})
ROUTER = forced("hv_vm.router", before={"id": "2"})


@pytest.mark.parametrize(
    ("items", "is_covered"),
    [
        pytest.param([GATEWAY, ROUTER, JOINS], True, id="with a new member"),
        pytest.param(
            [forced("hv_vm.gateway", TOKEN, before={"id": "1"}), ROUTER], True, id="with a new token"
        ),
        pytest.param([ROUTER], True, id="the rest after a failure"),
        pytest.param([GATEWAY, ROUTER, forced("hv_disk.shared")], False, id="another resource"),
        pytest.param([forced("hv_vm.gateway", before={"id": "3"})], False, id="the successor"),
        pytest.param([change("hv_vm.gateway", "delete", before={"id": "1"})], False, id="another action"),
    ],
)
def test_approval_covers_exactly_the_listed_resources(items: list[Item], is_covered: bool) -> None:
    approved = listing_of(review(Keep.MEMBERS, GATEWAY, ROUTER), b"key")
    lines = listing_of(review(Keep.MEMBERS, *items), b"key")
    assert is_approved(lines, listing_hash(approved), encode_listing(approved)) == is_covered


def test_saved_listing_counts_only_with_the_approved_hash() -> None:
    approved = listing_of(review(Keep.MEMBERS, GATEWAY), b"key")
    later = listing_of(review(Keep.MEMBERS, GATEWAY, ROUTER), b"key")
    assert not is_approved(later, listing_hash(approved), encode_listing(later))
