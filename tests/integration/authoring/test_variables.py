"""Variable files and the variable schema, compared with the real kubectl and the real runtime."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
from tests.support.modules import write_files

from captf_controllers.api.canonical import parse
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.reading.constraints import variables_schema
from captf_controllers.authoring.reading.source import read_module
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.authoring.trying.variables import MAX_FILE_BYTES, null_warnings, read_values
from captf_controllers.images.schema import variable_problems
from captf_runtime.testing.programs import require

SCALARS = (
    "22:30 1:2:3.5 2026-01-01 2026-01-01T10:00:00Z y n Yes oFF off ~ 010 089 0o17 0x1F 0b11 -0x1 1_000 _1 1e3 "
    "1.10 .5 +1 1. 1e999 1.2.3 = 'yes' \"010\" [a,1] 0 -0.25E-2"
)


def aliases(levels: int) -> str:
    """Return YAML in which each level has nine aliases of the previous one."""
    return "a0: &a0 hunter2\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(levels))


def test_file_at_the_limits_is_read(runtime: Runtime) -> None:
    Path("a.yaml").write_text(f"{aliases(5)}deep: {'[' * 99}{']' * 99}\n".ljust(MAX_FILE_BYTES))
    assert read_values(Path("a.yaml"), runtime)["a5"][8][8][8][8][8] == "hunter2"


def test_null_in_a_variable_file_causes_a_warning(runtime: Runtime) -> None:
    Path("a.tfvars").write_text("hour = null\ndisk = { size = null }\nzone = 1\n")
    warnings = null_warnings({"cluster": read_values(Path("a.tfvars"), runtime)})
    assert [re.findall(r"in the variable (\w+) is treated as unset", each) for each in warnings] == [
        ["disk"],
        ["hour"],
    ]


def test_yaml_is_read_as_kubectl_reads_it(runtime: Runtime) -> None:
    values = "".join(f"  v{index}: {scalar}\n" for index, scalar in enumerate(SCALARS.split()))
    values += "  empty:\n  keys: &keys {2: a, on: b}\n  merged: {<<: *keys, c: d}\n"
    values += "  tabs:\t[1,\t2]\t# comment\n  arrows: <<\n  binary: !!binary aGk=\n---\n"
    write_files(
        ".",
        {"vars.yaml": values, "a.yaml": f"apiVersion: a/v1\nkind: A\nmetadata: {{name: a}}\nspec:\n{values}"},
    )
    command = [require("kubectl"), "label", "--local", "--filename=a.yaml", "--output=json", "a=b"]
    expected = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)["spec"]
    assert json.dumps(read_values(Path("vars.yaml"), runtime), sort_keys=True) == json.dumps(
        expected, sort_keys=True
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.yaml", "window: 22:30\r\nfor: [ü, 1]\r\n"),
        ("a.tfvars", '# comment\r\nfor = ["ü", 1]\r\nwindow = "22:30" # comment'),
        ("a.tfvars.json", '{"window": "22:30", "for": ["ü", 1]}'),
    ],
)
def test_every_format_may_have_a_byte_order_mark_but_is_not_utf16(
    runtime: Runtime, name: str, text: str, encoding: str
) -> None:
    Path(name).write_bytes(text.encode(encoding))
    assert read_values(Path(name), runtime) == {"window": "22:30", "for": ["ü", 1]}
    Path(name).write_bytes(text.encode("utf-16"))
    with pytest.raises(AuthoringError, match="The file is in UTF-16"):
        read_values(Path(name), runtime)


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("a.yaml", "window:\n\t- hunter2", "a.yaml:2: invalid YAML: use spaces instead of tabs"),
        ("a.yaml", "a: 1\nb: hunter2: c", "a.yaml:2: invalid YAML: mapping values are not allowed"),
        ("a.yaml", "a: 1\n---\nb: hunter2", "a.yaml has 2 YAML documents"),
        ("a.yaml", "a: *hunter2", "a.yaml:1: invalid YAML: put a value that starts with * or ! in quotes"),
        ("a.yaml", "a: !hunter2", "a.yaml:1: invalid YAML: put a value that starts with * or ! in quotes"),
        ("a.yaml", "a: !!bool hunter2", "a.yaml: invalid YAML"),
        ("a.yaml", "a: !!timestamp hunter2", "a.yaml: invalid YAML"),
        pytest.param("a.json", "[" * 200_000, "nested too deeply", id="deep"),
        pytest.param(
            "a.yaml", "[" * 101 + "]" * 101, "a.yaml:1: the values are nested more than 100", id="deep YAML"
        ),
        pytest.param("a.yaml", "a: hunter2".ljust(MAX_FILE_BYTES + 1), "larger than 1 MiB", id="large"),
        pytest.param(
            "a.yaml", aliases(9), "a.yaml:7: the YAML aliases expand to more than 1 MiB", id="aliases"
        ),
        ("a.yaml", 'a = "hunter2"', "must be named *.tfvars"),
        ("a.json", '{\n"a": hunter2}', "a.json:2: invalid JSON: Expecting value"),
        ("a.tfvars", 'a = 1\nb = = "hunter2"', "a.tfvars:2: Invalid expression"),
        ("a.tfvars", 'a = "hunter2"\nb = unquoted', "a.tfvars:2: Invalid reference"),
    ],
)
def test_syntax_error_has_line_and_cause_but_no_value(
    runtime: Runtime, name: str, text: str, message: str
) -> None:
    Path(name).write_text(text)
    with pytest.raises(AuthoringError, match=re.escape(message)) as raised:
        read_values(Path(name), runtime)
    assert "hunter2" not in str(raised.value)


def test_schema_rejects_exactly_the_values_that_the_runtime_rejects(runtime: Runtime) -> None:
    types = [
        "any",
        "string",
        "number",
        "bool",
        "set(number)",
        "map(bool)",
        "object({a=number, b=optional(bool)})",
    ]
    values = [
        None,
        1,
        1.5,
        True,
        "",
        "a",
        "1",
        "-1e3",
        " 1",
        "0x1",
        "true",
        "True",
        [],
        ["1"],
        ["a"],
        [None],
        {},
    ]
    values += [{"a": "1"}, {"a": None}, {"a": 1, "b": 2}, {"a": 1, "c": 2}, {"b": True}]
    cases = {f"v{i}_{j}": (each, value) for i, each in enumerate(types) for j, value in enumerate(values)}
    given = json.dumps({name: value for name, (_, value) in cases.items()})
    declarations = "".join(f'variable "{name}" {{ type = {each} }}\n' for name, (each, _) in cases.items())
    call = json.dumps({"module": {"role": {"source": "./role", **json.loads(given)}}})
    root = write_files("root", {"role/main.tf": declarations, "main.tf.json": call})
    runtime.attempt(root, "get")
    diagnostics = json.loads(runtime.attempt(root, "validate", "-json").stdout)["diagnostics"]
    rejected = set(re.findall(r"var\.(v\d+_\d+)", str([each["detail"] for each in diagnostics])))
    schema = json.dumps(variables_schema(read_module(root / "role"), "cluster"))
    reported = set(re.findall(r"v\d+_\d+", str(variable_problems(schema, parse(given)))))
    assert rejected
    assert [cases[name] for name in reported ^ rejected] == []


@pytest.mark.parametrize("number", ["NaN", "-Infinity", "1e999"])
def test_number_that_no_variable_can_hold_is_rejected(runtime: Runtime, number: str) -> None:
    Path("values.json").write_text(f'{{"size": [{number}]}}')
    with pytest.raises(AuthoringError, match="size contains NaN or infinity"):
        read_values(Path("values.json"), runtime)


def test_extension_in_upper_case_selects_the_format(runtime: Runtime) -> None:
    Path("PROD.TFVARS").write_text("size = 3\n")
    assert read_values(Path("PROD.TFVARS"), runtime) == {"size": 3}
