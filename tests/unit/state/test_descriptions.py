"""The names and IDs of a state's resources never reveal a sensitive value."""

from __future__ import annotations

import json
from typing import Any

import pytest

from captf_controllers.state.descriptions import describe_resources, left_behind


def resource(attributes: object, *paths: list[str | int], type_: str = "hv_vm", mode: str = "managed") -> Any:
    """Return a resource whose attributes at the paths are marked as sensitive."""
    marks = [
        [{"type": "get_attr", "value": first}, *({"type": "index", "value": {"value": key}} for key in keys)]
        for first, *keys in paths
    ]
    instance = {"attributes": attributes, "sensitive_attributes": marks}
    return {"mode": mode, "type": type_, "name": "a", "instances": [instance]}


def described(*resources: object) -> list[str]:
    return [str(one) for one in describe_resources(json.dumps({"resources": resources}).encode()).values()]


@pytest.mark.parametrize(
    ("attributes", "expected"),
    [
        ({"name": "m1", "id": "101", "password": "hunter2"}, "name m1, ID 101"),
        ({"name": "m1", "id": 7, "uuid": "5a1e"}, "name m1, ID 5a1e"),
        ({"tags": {"Name": "m1"}, "id": 7}, "name m1, ID 7"),
        ({"name": {"password": "hunter2"}, "id": True}, ""),
        ({"name": "a\x1b[2J\n"}, "name a\ufffd[2J\ufffd"),
        ({"id": "a" * 1000}, f"ID {'a' * 126}…{'a' * 126}"),
        (None, ""),
    ],
)
def test_only_the_name_and_the_id_are_shown(attributes: object, expected: str) -> None:
    assert described(resource(attributes)) == [expected]


@pytest.mark.parametrize(
    ("attributes", "path", "expected"),
    [
        ({"name": "hunter2", "id": "101"}, ["name"], "name (sensitive), ID 101"),
        ({"name": "db", "id": "pool/db"}, ["name"], "name (sensitive), ID (sensitive)"),
        (
            {"id": "hunter2", "any": {"value": {"type": "hunter2"}, "type": []}},
            ["any", "type"],
            "ID (sensitive)",
        ),
        ({"id": "hunter2", "login": {"password": "hunter2"}}, ["login", "unknown"], "ID (sensitive)"),
        ({"name": "m1", "id": 7}, ["id"], "name m1, ID (sensitive)"),
        ({"tags": {"Name": "m1"}}, ["tags"], "name (sensitive)"),
        ({"id": "u:hunter2", "users": [{"password": "hunter2"}]}, ["users", 0, "password"], "ID (sensitive)"),
        (
            {"id": "u:hunter2", "users": [{"password": "hunter2"}]},
            ["users", "an element of a set"],
            "ID (sensitive)",
        ),
        (
            {"name": "node", "vm": [{"host": "node", "password": "hunter2"}]},
            ["vm", 0, "password"],
            "name node",
        ),
    ],
)
def test_sensitive_value_is_hidden_with_its_copies(
    attributes: object, path: list[str | int], expected: str
) -> None:
    assert described(resource(attributes, path)) == [expected]


@pytest.mark.parametrize("mode", ["managed", "data"])
def test_sensitive_value_of_a_later_resource_is_hidden(mode: str) -> None:
    token = resource({"value": "hunter2"}, ["value"], type_="vault_secret", mode=mode)
    assert described(resource({"id": "https://hook/hunter2"}), token)[0] == "ID (sensitive)"


def test_generated_secret_is_not_shown_as_an_id() -> None:
    assert described(resource({"id": "hunter2", "result": "hunter2"}, type_="random_string")) == []


def test_checksum_of_a_sensitive_file_is_not_shown_as_an_id() -> None:
    file = {"id": "f3bbbd66", "content": "hunter2"}
    assert described(resource(file, type_="local_sensitive_file")) == ["ID (sensitive)"]
    assert described(resource(file, ["content"], type_="local_file")) == ["ID (sensitive)"]
    assert described(resource(file, type_="local_file")) == ["ID f3bbbd66"]


def test_nothing_is_shown_if_the_marks_have_an_unknown_layout() -> None:
    unknown = resource({"name": "hunter2"})
    unknown["instances"][0]["sensitive_attributes"] = {"name": True}
    assert described(unknown) == []


@pytest.mark.parametrize(
    ("type_", "attributes", "expected"),
    [
        ("aws_cloudwatch_log_group", {"skip_destroy": True}, ["skip_destroy = true"]),
        ("aws_cloudwatch_log_group", {"skip_destroy": False}, []),
        ("aws_volume_attachment", {"skip_destroy": True}, []),
        ("google_sql_user", {"deletion_policy": "ABANDON"}, ['deletion_policy = "ABANDON"']),
        ("google_sql_user", {"deletion_policy": "DELETE"}, []),
        (
            "vsphere_virtual_machine",
            {"disk": [{"keep_on_remove": False}, {"keep_on_remove": True}]},
            ["disk.keep_on_remove = true"],
        ),
        ("vsphere_virtual_machine", {"disk": [{"label": "orphaned_disk_0", "keep_on_remove": True}]}, []),
        (
            "aws_instance",
            {"root_block_device": [{"delete_on_termination": False}]},
            ["root_block_device.delete_on_termination = false"],
        ),
        ("aws_instance", {"root_block_device": None}, []),
        ("aws_launch_template", {"root_block_device": [{"delete_on_termination": False}]}, []),
    ],
)
def test_argument_that_outlasts_a_destroy_is_named(
    type_: str, attributes: object, expected: list[str]
) -> None:
    resources = describe_resources(json.dumps({"resources": [resource(attributes, type_=type_)]}).encode())
    assert [one.left_by for one in left_behind(resources).values()] == expected
