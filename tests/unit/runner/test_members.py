"""Which resources of a plan belong to a pool's member, and which of them may run its Node."""

from __future__ import annotations

from typing import Any

import pytest
from tests.unit.runner.plans import NEW, OLD, REMOVED, REPLACE, VM, Item, change, plan

from captf_controllers.runner.plan.members import is_instance, members_of, provider_ids
from captf_controllers.runner.plan.summary import Plan


def of_old(block: str, **details: Any) -> Item:
    return change(f'{block}["{OLD}"]', "no-op", **details)


def unchanged(address: str, **attributes: Any) -> Item:
    return change(address, "no-op", before=attributes, after=attributes)


@pytest.mark.parametrize(
    ("item", "is_of_member"),
    [
        pytest.param(change(VM, "update"), True, id="key"),
        pytest.param(unchanged("hv_vm.node[0]", name=OLD, cores=2), True, id="name"),
        pytest.param(unchanged("hv_vm.node[0]", tags={"Name": OLD}), True, id="tag"),
        pytest.param(
            unchanged("hv_vm.node[0]", name=OLD, user_data="#" * 300 + NEW), True, id="list of peers"
        ),
        pytest.param(unchanged("hv_disk.shared", attached_to=OLD), False, id="block without instances"),
        pytest.param(change(f'data.hv_vm.node["{OLD}"]', "read"), False, id="data source"),
        pytest.param(unchanged("hv_vm.node[0]", name=REMOVED), False, id="removed member"),
        pytest.param(
            change("hv_vm.node[0]", REPLACE, before={"name": OLD}, after={"name": NEW}),
            False,
            id="index shifts",
        ),
    ],
)
def test_resource_belongs_to_the_one_member_that_it_names(item: Item, is_of_member: bool) -> None:
    assert bool(members_of(plan(item), [OLD, NEW])) == is_of_member


def test_blocks_stay_with_their_members_if_the_vm_of_a_removed_member_is_gone() -> None:
    items = (
        unchanged("hv_vm.node[0]"),
        unchanged("acme_object.seed[0]"),
        change("acme_object.seed[1]", "delete"),
    )
    member, _ = members_of(plan(*items), None)
    assert [one.name for one in member.changes] == ["hv_vm.node[0]", "acme_object.seed[0]"]


def test_single_vm_is_no_member_of_a_pool_without_machines() -> None:
    assert members_of(plan(change("hv_vm.gateway", "update")), None) == []


@pytest.mark.parametrize(
    ("items", "instances"),
    [
        ([of_old("hv_vm.node"), of_old("acme_box.node")], ["hv_vm"]),
        ([of_old("acme_box.node"), of_old("hv_disk.data")], ["acme_box"]),
        ([of_old("acme_object.cloud_init")], []),
        ([of_old("terraform_data.token")], []),
        ([of_old("local_file.config") | {"provider_name": "hashicorp/local"}], []),
    ],
)
def test_instance_is_a_vm_or_else_any_resource_of_an_unknown_type(
    items: list[Item], instances: list[str]
) -> None:
    (member,) = members_of(plan(*items), [OLD])
    assert [one.type for one in member.instances] == instances
    assert member.is_running


def test_member_with_a_tainted_vm_is_not_running() -> None:
    (member,) = members_of(plan(change(VM, REPLACE, "replace_because_tainted")), [OLD])
    assert not member.is_running


@pytest.mark.parametrize(
    ("type_", "attributes", "expected"),
    [
        ("hv_vm", {}, True),
        ("acme_box", {"id": "100"}, True),
        ("acme_box", {"id": "101"}, False),
        ("hv_disk", {"id": "100"}, False),
        ("acme_group", {"memory": 1}, False),
        ("acme_template", {"memory": 1}, False),
    ],
)
def test_type_or_provider_id_shows_an_instance(type_: str, attributes: Item, expected: bool) -> None:
    (resource,) = plan(unchanged(f"{type_}.node", **attributes)).resources
    assert is_instance(resource, {"100"}) == expected


def test_null_is_no_provider_id() -> None:
    document = {"output_changes": {"provider_id_list": {"before": ["hv://100", None]}}}
    assert provider_ids(Plan(document, (), ()), "provider_id_list") == {"100"}
