"""The runner finds the variables of a module, and decides which keys of the credentials set them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.support.modules import write_files
from tests.support.paths import REPOSITORY
from tests.system.module_image import contract_inputs

from captf_controllers.authoring.reading.source import read_module
from captf_controllers.contract.rendering import BACKEND_ONLY, Files, render
from captf_controllers.runner.redaction import Redactor, add_credential
from captf_controllers.runner.terraform.credential_variables import set_variables
from captf_controllers.runner.terraform.declarations import declared_variables
from captf_controllers.runner.terraform.workspace import Workspace


def required(directory: Path, files: dict[str, str | bytes], *, tofu: bool = False) -> list[str]:
    declared = declared_variables(write_files(directory, files), lambda: tofu)
    return sorted(name for name, declaration in declared.items() if not declaration.has_default)


@pytest.mark.parametrize(
    "text",
    [
        'variable "a" {}',
        "variable a {}",
        '\ufeffvariable "a" {\r\n  type = string\r\n}\r\n',
        'variable "a" {\n  # default = 1\n  // default = 1\n  /* }\n default = 1 */\n}',
        'variable "a" {\n  description = "} default = \\" $${ ${"}"} # x"\n}',
        'variable "a" {\r\n  description = <<-END\r\n  }\r\n  default = "\r\n  END\r\n}\r\n',
        'variable "a" {\n  type = object({ default = string })\n}',
        'variable "a" {\n  validation {\n    condition = var.a.default == 1\n  }\n}',
        'variable "b" { default = null }\nvariable "c" { default = "" }\nvariable "a" {}',
        'variable "b" { default = {} }\nvariable "a" {}',
        'variable "b" {\n  default = <<END\nx\nEND\n}\nvariable "a" {}',
        '# variable "b" {}\nlocals {\n  variable = "%{ if true }{%{ endif }"\n}\nvariable "a" {}',
        'resource "variable" "b" {\n  variable "c" {}\n}\nvariable "a" {}\n/* unfinished',
    ],
)
def test_required_variable_is_found_in_the_native_syntax(tmp_path: Path, text: str) -> None:
    assert required(tmp_path, {"main.tf": text}) == ["a"]


def test_files_are_merged_as_the_runtime_loads_them(tmp_path: Path) -> None:
    files: dict[str, str | bytes] = {
        "a_override.tf": 'variable "b" { default = 1 }',
        "main.tf.json": '{"variable": [{"a": {}, "b": {}}, {"c": [{"default": null}]}]}',
        "x.tf": 'variable "terraform" {}',
        "x.tofu": 'variable "tofu" {}',
        ".hidden.tf": 'variable "hidden" {}',
        "damaged.tf.json": b"\xff",
        "directory.tf/main.tf": 'variable "nested" {}',
    }
    assert required(tmp_path, files) == ["a", "terraform"]
    assert required(tmp_path, files, tofu=True) == ["a", "tofu"]


def test_examples_are_read_as_the_full_parser_reads_them() -> None:
    for directory in {file.parent for file in (REPOSITORY / "examples").rglob("*.tf")}:
        expected = {
            name: bool(block.get("default")) for name, block in read_module(directory).variables.items()
        }
        declared = declared_variables(directory, lambda: True)
        assert {name: each.has_default for name, each in declared.items()} == expected, directory


def prepared(directory: Path, files: Files, names: list[str]) -> tuple[Workspace, list[str]]:
    """Run `set_variables` with a key for each name, on the module in the directory."""
    root = write_files(
        directory / "root", {"main.tf.json": files.main, "terraform.tfvars.json": files.tfvars}
    )
    environ = {f"TF_VAR_{name}": "new" for name in names}
    workspace = Workspace(root, {}, variable_keys=tuple(environ))
    return workspace, set_variables(workspace, directory, environ, lambda: False)


def test_key_sets_only_a_missing_required_variable_or_one_from_a_secret(tmp_path: Path) -> None:
    without_default = ["missing", "inline", "bootstrap_data", "captf_addresses", "without_key"]
    text = "".join(f'variable "{name}" {{}}\n' for name in without_default)
    write_files(
        tmp_path, {"a.tf": text + 'variable "optional" { default = 1 }\nvariable "secret" { default = 1 }'}
    )
    values = {"inline": 987654321, "secret": "old", "without_key": {"secret": ['"', "}"]}}
    files = render("machine", contract_inputs("machine"), values, {"secret", "without_key"})
    files = Files(files.main, files.tfvars.replace(b"987654321", b"987654321.000000000000000000001"))
    ignored = ["inline", "bootstrap_data", "captf_addresses", "optional"]

    workspace, unused = prepared(tmp_path, files, ["missing", "secret", "undeclared", *ignored])

    assert workspace.environment == {"TF_VAR_missing": "new", "TF_VAR_secret": "new"}
    assert unused == [f"TF_VAR_{name}" for name in ignored]
    main = json.loads((workspace.root / "main.tf.json").read_text())
    assert main["variable"]["missing"] == {"sensitive": True}
    assert main["module"]["role"].keys() - json.loads(files.main)["module"]["role"].keys() == {"missing"}
    expected = json.loads(files.tfvars, parse_float=str)
    del expected["secret"]
    assert json.loads((workspace.root / "terraform.tfvars.json").read_text(), parse_float=str) == expected


def test_variable_file_keeps_the_bytes_that_approved_plans_were_made_from(tmp_path: Path) -> None:
    """`PlanDigests.shape` covers these bytes, so another encoding would invalidate an approval during an upgrade."""
    write_files(tmp_path, {"a.tf": 'variable "secret" {}'})
    main = render("machine", contract_inputs("machine"), {"secret": "old"}, {"secret"}).main
    values = b'{\n  "z": {\n    "b": 1\n  },\n  "secret": "old",\n  "a": "<"\n}\n'
    workspace, _ = prepared(tmp_path, Files(main, values), ["secret"])
    assert (workspace.root / "terraform.tfvars.json").read_bytes() == b'{"z": {\n    "b": 1\n  },"a": "<"}'


def test_restore_ignores_the_keys(tmp_path: Path) -> None:
    write_files(tmp_path, {"a.tf": 'variable "a" {}'})
    workspace, unused = prepared(tmp_path, BACKEND_ONLY, ["a"])
    assert (workspace.environment, unused) == ({}, [])


def test_values_of_the_keys_are_redacted_whatever_their_name() -> None:
    redactor = Redactor()
    add_credential(redactor, "TF_VAR_pw", "short")
    add_credential(redactor, "TF_VAR_login", '{ "user" = "alice", pin = "s3cr3t" }')
    assert redactor.redact("short user alice s3cr3t") == "(sensitive) user (sensitive) (sensitive)"


@pytest.mark.parametrize(
    "before",
    [
        '# the 19" rack\n',
        '// the 19" rack\r\n',
        '/* the 19" rack */',
        '/* "two\nlines" */',
        "# the previous",
        'url = "https://example.com/#a", ',
        'name = "vm-${\n1}", ',
    ],
)
def test_comment_or_template_does_not_hide_the_next_string(before: str) -> None:
    redactor = Redactor()
    add_credential(redactor, "TF_VAR_login", f'{{\n{before} pin = "s3cr3t"\n}}')
    assert redactor.redact("denied: s3cr3t") == "denied: (sensitive)"


def test_string_with_escapes_in_a_key_is_redacted_as_the_provider_gets_it() -> None:
    redactor = Redactor()
    add_credential(
        redactor, "TF_VAR_login", r'{ pin = "a\"b\\c", key = "first\nsecond", other = "\q-invalid" }'
    )
    assert redactor.redact(r'a"b\c second \q-invalid') == "(sensitive) (sensitive) (sensitive)"


@pytest.mark.parametrize(
    ("written", "decoded"),
    [
        ("pa$${ss}word", "pa${ss}word"),
        ("pa%%{ss}word", "pa%{ss}word"),
        (r"pass\U0001F600word", "pass\U0001f600word"),
        (r"pass\u00e9word", "passéword"),
        (r"passe\u0301word", "pass\u00e9word"),
        ("passe\u0301word", "pass\u00e9word"),
        ('tab\tand \\" quote', 'tab\tand " quote'),
        (r"pass\\nword", r"pass\nword"),
        (r"pass\/word", "pass/word"),
        (r"pass\ud83d\ude00word", "pass\U0001f600word"),
        (r"pa$${ss}\"word", 'pa$${ss}"word'),
        (r"pass\ud83dword", r"pass\ud83dword"),
        (r"pass\UFFFFFFFFword", r"pass\UFFFFFFFFword"),
    ],
)
def test_every_escape_of_hcl_and_json_is_decoded_for_redaction(written: str, decoded: str) -> None:
    redactor = Redactor()
    add_credential(redactor, "TF_VAR_passwords", f'["{written}"]')
    assert redactor.redact(f"denied: {decoded}") == "denied: (sensitive)"
