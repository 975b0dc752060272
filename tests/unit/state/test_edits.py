"""A state is edited with Terraform's address syntax, and nothing else in it changes."""

import json

import pytest

from captf_controllers.state.edits import StateDocument, provider_addresses
from captf_controllers.state.pushed import InvalidStateFileError


def resource(module, name, *instances, mode="managed"):
    return {"module": f"module.role{module}", "mode": mode, "type": "x", "name": name, "instances": instances}


STATE = {
    "version": 4,
    "serial": 3,
    "lineage": "l",
    "outputs": {"exports": {"value": "NUMBER"}},
    "future": True,
    "resources": [
        resource("", "a", {"index_key": 1}, {"index_key": 10}),
        resource("", "ab", {}, {"deposed": "00ff"}),
        resource("", "a", {}, mode="data"),
        resource('.module.m["k.é"]', "a", {"index_key": 'q"]'}),
    ],
}
NUMBER = b"0.12345678901234567890123"
CONTENT = json.dumps(STATE).encode().replace(b'"NUMBER"', NUMBER)
NESTED = r'module.m["k.é"].x.a["q\"]"]'


@pytest.mark.parametrize(
    ("address", "removed"),
    [
        ("x.a", ["x.a[1]", "x.a[10]"]),
        ("x.a[1]", ["x.a[1]"]),
        ("x.ab", ["x.ab"]),
        ("data.x.a", []),
        ("module.m", [NESTED]),
        ('module.m["k.é"]', [NESTED]),
        (NESTED, [NESTED]),
    ],
)
def test_address_removes_only_what_it_contains(address, removed):
    document = StateDocument(CONTENT)
    before = document.addresses()
    document.remove([f"module.role.{address}"] * 2)
    after = StateDocument(document.encode(4))
    assert before - after.addresses() == {f"module.role.{one}" for one in removed}
    assert bool(after.addresses("data")) == bool(removed)


@pytest.mark.parametrize(
    ("edit", "address", "error"),
    [
        ("remove", "module.role.x", "not a resource address"),
        ("remove", "module.role.data.x", "not a resource address"),
        ("remove", "", "not a resource address"),
        ("remove", "module.role.x.a[k]", "single quotes"),
        ("remove", "module.role.x.a[2]", "matches no resource"),
        ("remove", "x.ab", "Did you mean module.role.x.ab"),
        ("taint", "module.role.x.a", "not a single instance"),
        ("taint", "module.role.data.x.a", "matches no resource"),
    ],
)
def test_wrong_address_is_rejected(edit, address, error):
    with pytest.raises(InvalidStateFileError, match=error):
        getattr(StateDocument(CONTENT), edit)([address])


def test_taint_changes_only_the_current_instance_and_the_serial():
    document = StateDocument(b"\xef\xbb\xbf" + CONTENT)
    document.taint(["module.role.x.ab"])
    expected = json.loads(CONTENT) | {"serial": 4}
    expected["resources"][1]["instances"][0]["status"] = "tainted"
    assert json.loads(document.encode(4)) == expected
    assert NUMBER in document.encode(4)


#: The depth at which a parser gives up depends on the version of Python, so this document is valid JSON.
DEEPLY_NESTED = b'{"a":' + b"[" * 100_000 + b"]" * 100_000 + b"}"


@pytest.mark.parametrize("content", [b"", b'{"version": "hunter2"}', DEEPLY_NESTED], ids=len)
def test_invalid_document_is_rejected_without_quoting_it(content):
    with pytest.raises(InvalidStateFileError, match=r"^it is not an unencrypted version 4 state$"):
        StateDocument(content)


def test_provider_is_replaced_with_its_module_alias_and_key():
    configurations = [
        'module.role.provider["registry.opentofu.org/old/vm"].on["a"]',
        'module.role.provider["registry.terraform.io/old/vm"].west',
        'provider["registry.terraform.io/old/vm-tools"]',
    ]
    resources = [
        resource("", "each", {"provider": configurations[0], "attributes": {"provider": configurations[0]}}),
        resource("", "alias", {}, mode="data") | {"provider": configurations[1]},
        resource("", "other", {}) | {"provider": configurations[2]},
    ]
    document = StateDocument(json.dumps(STATE | {"resources": resources}).encode())
    changed = document.replace_provider(provider_addresses("Old/vm"), "example.com/new/vm")
    assert changed == {"module.role.x.each", "module.role.data.x.alias"}
    each, alias, other = json.loads(document.encode(4))["resources"]
    assert each["instances"] == [
        {
            "provider": 'module.role.provider["example.com/new/vm"].on["a"]',
            "attributes": {"provider": configurations[0]},
        }
    ]
    assert alias["provider"] == 'module.role.provider["example.com/new/vm"].west'
    assert other["provider"] == configurations[2]

    with pytest.raises(
        InvalidStateFileError, match=r"are: example\.com/new/vm, registry\.terraform\.io/old/vm-tools$"
    ):
        document.replace_provider(provider_addresses("old/vm"), "example.com/new/vm")


@pytest.mark.parametrize("text", ["vm", "a/b/c/d", "a//b", 'a/b"]', "a/b\\1", "a/b\n", "a/" + "b" * 5000])
def test_malformed_provider_has_no_address(text):
    assert provider_addresses(text) == ()
