"""`captf module check` on the example modules and on variations of them."""

from __future__ import annotations

import json
import re
import shlex
import sys
from pathlib import Path

import pytest
from tests.support.modules import captf_module, stub_binary, write_files
from tests.support.paths import REPOSITORY

from captf_controllers.authoring.checking.findings import Rule
from captf_controllers.authoring.reading.source import MAX_LOCALS_CHAIN
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.contract.inputs import CONTRACT_INPUTS

EXAMPLES = REPOSITORY / "examples" / "modules"
MACHINE = (EXAMPLES / "machine" / "main.tf").read_text()
LOCAL_EXEC = 'resource "terraform_data" "a" {\n%s\nprovisioner "local-exec" { command = "true" }\n}\n'


def check(directory: Path, options: str = "") -> tuple[int, list[str]]:
    result = captf_module(f"check {shlex.quote(str(directory))} {options}")
    report = (result.stdout + result.stderr).partition("The check does not validate")[0]
    return result.exit_code, report.replace(f"{directory}/", "").splitlines()


def findings(directory: Path, files: dict[str, str | bytes], options: str = "") -> list[str]:
    """Check the machine example with more files. Return each finding as `file:line severity rule`."""
    write_files(directory, {"main.tf": MACHINE, **files})
    result = captf_module(f"check {directory} -o json {options}")
    report = json.loads(result.stdout)
    has_error = any(each["severity"] == "error" for each in report["findings"])
    assert (report["passed"], result.exit_code) == (not has_error, int(has_error))
    return [
        f"{each['file'].removeprefix(f'{directory}/')}:{each['line']} {each['severity']} {each['rule']}"
        for each in report["findings"]
    ]


def test_passed_check_names_the_command_that_validates(tmp_path: Path) -> None:
    module = write_files(tmp_path / "my module", {"main.tf": MACHINE + "locals { a = var.undeclared }"})
    output = captf_module(f"check '{module}'").stdout
    assert "The check does not validate the configuration" in output
    assert output.endswith(f"terraform '-chdir={module}' validate\n")


def line_of(text: str, part: str) -> int:
    return text[: text.index(part)].count("\n") + 1


@pytest.mark.parametrize("role", CONTRACT_INPUTS)
@pytest.mark.parametrize("folder", [EXAMPLES, EXAMPLES / "aws"], ids=["no-op", "aws"])
def test_examples_have_no_findings(folder: Path, role: str) -> None:
    assert check(folder / role, "--strict") == (0, [f"{folder / role}: no errors as a {role} module"])


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n")])
def test_findings_name_the_line_and_the_fix(tmp_path: Path, encoding: str, newline: str) -> None:
    mistakes = [
        ("map(string)", "list(string)", r"error: The variable captf_tags .* Use type = map\(string\)"),
        (
            "sha256(var.bootstrap_data)",
            "base64decode(var.bootstrap_data)",
            "warning: terraform_data.instance",
        ),
        ("# Disabled by", 'terraform {\tbackend "s3" {} } # größer', "warning: The backend block is ignored"),
        ('"addresses"', '"adresses"', "error: The output addresses is required .* Is adresses a misspelling"),
        ("= var.health_state", '= "up"', "error: The output health.state must be one of: pending, running"),
    ]
    text = MACHINE.rstrip()
    for right, wrong, _ in mistakes:
        text = text.replace(right, wrong)
    (tmp_path / "main.tf").write_text(text, encoding, newline=newline)
    (tmp_path / "._main.tf").write_bytes(b"\0\5\26\7")
    status, (*lines, _) = check(tmp_path)
    assert status == 1
    for line, (_, wrong, message) in zip(lines, mistakes, strict=True):
        assert re.match(f"main.tf:{line_of(text, wrong)}: {message}", line)


def test_json_syntax_is_checked_like_native_syntax(tmp_path: Path) -> None:
    variables = {name: {"type": of.type, "default": None} for name, of in CONTRACT_INPUTS["cluster"].items()}
    variables["captf_cluster"]["type"] = "object({name=string, uid=string})"
    outputs = [
        {"exports": {"value": "${var.captf_tags}"}, "health": {"value": '${{state = "running"}}'}},
        {"control_plane_endpoint": [{"value": {"host": "a.${var.x}", "port": "443"}}]},
    ]
    text = json.dumps({"//": "generated", "variable": variables, "output": outputs}, indent="\t")
    (tmp_path / "main.tf.json").write_text(text)
    expected = [
        ("uid", "The variable captf_cluster cannot hold the value"),
        ("running", "The output health is missing the attribute healthy"),
        ('endpoint": [', "The output failure_domains is required"),
        ("443", "The output control_plane_endpoint.port must be of type number, not string"),
    ]
    for line, (part, message) in zip(check(tmp_path)[1][:-1], expected, strict=True):
        assert line.startswith(f"main.tf.json:{line_of(text, part)}: error: {message}")


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("z.tf", ""),
        ("z.tf.json", r'{"//": "${\ud800}"}'),
        ("z.tf", "locals {\n  size = /* was 2 */ 3\n}"),
        ("z.tf", "locals {\n  größe = 1\n  b = local.größe\n}"),
        ("z.tf", "locals {\n  a = (var.captf_object\n    .name)\n}"),
        ("z.tf", 'locals {\na = "${~ b.c ~}"\nd = <<-_EOT_\nx\n  _EOT_\n}'),
        ("z.tf", 'locals {\na = "%{ for x in y }${x}%{ endfor }"\nb = provider::a::b(c[*].d, e.0, -f...)\n}'),
        ("z.tf", b"# gr\xf6\xdfer\n"),
        ("z.tf", 'provider "aws" { alias = "west" }'),
        ("z.tf", 'resource local_sensitive_file a { filename = "kubeconfig" }'),
        ("z.tf", 'data local_file a { filename = "${path.module}/a" }'),
        ("z.tf", 'data archive_file a { output_path = "${path.root}/a.zip" }'),
        ("z.tf", 'module "a" { source = "a/vpc/aws" }'),
        ("z.tf", "resource vm a { value_wo = var.bootstrap_data }"),
        ("z.tf", 'resource vm a { x = var.bootstrap_data == "" ? 0 : 1 }'),
        ("z.tf", 'resource vm a {\nhttp_tokens = "required"\npassword = var.a\ntoken = ""\n}'),
        ("a_override.tf", "variable captf_object { type = map(string) }"),
        ("a_override.tf", "variable control_plane { type = string }"),
        ("a_override.tf", "locals { a = local.a }\noutput health { value = local.a }"),
        ("a_override.tf", 'output addresses { value = [for a in ["x"] : local.b if a != ""] }'),
        ("a_override.tf", r'output health { value = { state = "\u0072unning", healthy = true } }'),
        ("main.tofu", MACHINE),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_valid_configuration_has_no_findings(tmp_path: Path, file: str, text: str | bytes) -> None:
    assert findings(tmp_path, {file: text}) == []


@pytest.mark.parametrize(
    ("file", "text", "expected"),
    [
        ("z.tf", '\nimport {\nto = a.b\nid = "1"\n}', "2 error import-block"),
        (
            "z.tf",
            "terraform {\nrequired_providers {\na = { configuration_aliases = [a.b] }\n}\n}",
            "3 error provider-alias",
        ),
        ("z.tf", 'module "a" { source = "../shared" }', "1 error module-source"),
        ("z.tf", 'module "a" { source = "./missing" }', "1 error module-source"),
        ("z.tf", "variable captf_size {}", "1 error reserved-name"),
        ("z.tf", "variable captf_size { default = 1 }", "1 warning reserved-name"),
        ("z.tf", "output captf_size { value = 1 }", "1 warning reserved-name"),
        ("z.tf", 'variable "machine_name" {}', "1 error duplicate"),
        ("z.tf", "terraform {\nencryption {\nstate { enforced = true }\n}\n}", "2 error encryption"),
        ("z.tf", "terraform {\nencryption {\nstate { method = a.b }\n}\n}", "2 warning encryption"),
        ("z.tf", 'resource local_file a {\nfilename = "${path.module}/a"\n}', "2 warning local-file"),
        (
            "z.tf",
            'locals { a = path.module }\ndata archive_file a { output_path = "${local.a}/a.zip" }',
            "2 warning local-file",
        ),
        (
            "z.tf",
            "resource terraform_data a { input = var.bootstrap_data }",
            "1 warning stored-bootstrap-data",
        ),
        (
            "z.tf",
            "locals {\n_a = <<-E\n ${var.bootstrap_data}\n E\n}\nresource vm a {\nx = local._a\n}",
            "7 warning stored-bootstrap-data",
        ),
        ("z.tf", 'provider aws {\nsecret_key = "hunter2"\n}', "2 warning literal-credential"),
        ("z.tf", 'variable db_password {\ndefault = "hunter2"\n}', "2 warning literal-credential"),
        ("z.tf", "locals {\na = <<E\n-----BEGIN RSA PRIVATE KEY-----\nE\n}", "2 warning literal-credential"),
        ("z.tf", LOCAL_EXEC % "", "3 warning needs-shell"),
        ("z.tf", 'data external a { program = ["jq"] }', "1 warning needs-shell"),
        ("z.tofu", "resource terraform_data a {}", "1 warning tofu-file"),
        ("z.tf", "locals {}".encode("utf-16"), "1 error syntax"),
        ("a_override.tf", "output provider_id { value = var.bootstrap_data }", "1 warning output-sensitive"),
        ("a_override.tf", "output addresses { value = null }", "1 error output-type"),
        (
            "a_override.tf",
            "output addresses { value = [for a in b.c : { address = a }] }",
            "1 error output-type",
        ),
        ("a_override.tf", "output interruptible { value = var.machine_name }", "1 error output-type"),
        ("z.tf", "\nlocals { a = = }", "2 error syntax"),
        ("z.tf.json", "{\n// no\n}", "2 error syntax"),
        ("z.tf.json", '{\n"locals": {"a": NaN}}', "2 error syntax"),
        pytest.param("z.tf.json", "[" * 2000 + "]" * 2000, "1 error syntax", id="deep JSON"),
        pytest.param(
            "z.tf", f"locals {{ a = {' || '.join(['b'] * 2000)} }}", "1 warning syntax", id="long chain"
        ),
        ("z.tf.json", b'{\n"//": "\xf6"}', "2 error syntax"),
    ],
)
def test_rule_reports_its_line_and_severity(
    tmp_path: Path, file: str, text: str | bytes, expected: str
) -> None:
    assert findings(tmp_path, {file: text}) == [f"{file}:{expected}"]
    assert "hunter2" not in str(check(tmp_path))


def test_sensitive_exports_are_no_finding(tmp_path: Path) -> None:
    cluster = (EXAMPLES / "cluster" / "main.tf").read_text()
    exports = 'output exports {\nvalue = { password = "x" }\nsensitive = true\n}'
    found = findings(tmp_path, {"main.tf": cluster, "a_override.tf": exports}, "--role cluster")
    assert [finding for finding in found if "output-sensitive" in finding] == []


@pytest.mark.parametrize("name", ["bootstrap_data", "captf_tags"])
def test_essential_input_that_is_never_used_is_reported(tmp_path: Path, name: str) -> None:
    main = MACHINE.replace(f"var.{name}", '""')
    line = line_of(main, f'variable "{name}"')
    assert findings(tmp_path, {"main.tf": main}) == [f"main.tf:{line} warning unused-input"]


@pytest.mark.parametrize(
    ("length", "expected"),
    [(MAX_LOCALS_CHAIN, "1 warning stored-bootstrap-data"), (MAX_LOCALS_CHAIN + 1, "503 error syntax")],
)
def test_chain_of_locals_is_followed_up_to_the_limit(tmp_path: Path, length: int, expected: str) -> None:
    chain = "".join(f"l{n + 1} = [local.l{n}]\n" for n in range(1, length))
    text = f"resource vm a {{ x = local.l{length} }}\nlocals {{\nl1 = var.bootstrap_data\n{chain}}}"
    assert findings(tmp_path, {"z.tf": text}) == [f"z.tf:{expected}"]


def test_roles_can_share_a_variables_file(tmp_path: Path) -> None:
    cluster = (EXAMPLES / "cluster" / "main.tf").read_text()
    others = {*CONTRACT_INPUTS["machine"], *CONTRACT_INPUTS["machinepool"]} - {*CONTRACT_INPUTS["cluster"]}
    shared = "".join(f'variable "{name}" {{ default = null }}\n' for name in others)
    write_files(tmp_path, {"main.tf": cluster, "shared.tf": shared})
    assert check(tmp_path, "--strict") == (0, [f"{tmp_path}: no errors as a cluster module"])


def test_runtime_overrules_the_parser(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    valid = MACHINE.replace('"machine_name" {', '"machine_name" {\n  default = 1' + " + 1" * 1000)
    files: dict[str, str | bytes] = {"main.tf": valid + 'import {\nto = a.b\nid = "1"\n}'}
    syntax, other_block = findings(tmp_path, files)
    assert (syntax.split()[1:], other_block.split()[1:]) == (["warning", "syntax"], ["error", "import-block"])
    assert "The runtime accepts it" in check(tmp_path)[1][0]
    monkeypatch.setattr(Runtime, "installed", lambda: None)
    assert "warning: captf cannot parse this block and did not check it. Install" in check(tmp_path)[1][0]


@pytest.mark.parametrize("source", ["./a\0b", "./\ud800", "./" + "a" * 300, "./a" * 2000], ids=range(4))
def test_module_source_that_is_no_path_is_a_finding(tmp_path: Path, source: str) -> None:
    files: dict[str, str | bytes] = {"z.tf.json": json.dumps({"module": {"a": {"source": source}}})}
    assert findings(tmp_path, files) == ["z.tf.json:1 error syntax"]


def test_nested_local_modules_are_checked(tmp_path: Path) -> None:
    files: dict[str, str | bytes] = {
        "z.tf": 'module "net" {\nsource = "./net"\ndata = var.bootstrap_data\n}',
        "net/main.tf": 'module "in" { source = "../lib" }\nmodule "out" { source = "../../names" }\n'
        "resource vm a { user_data = var.data }",
        "lib/main.tf": 'import {\nto = a.b\nid = "1"\n}\nmodule "cycle" { source = "../net" }',
        "unused/main.tf": "not even valid",
    }
    assert findings(tmp_path, files) == [
        "lib/main.tf:1 error import-block",
        "net/main.tf:2 error module-source",
        "net/main.tf:3 warning stored-bootstrap-data",
    ]


@pytest.mark.parametrize(
    ("marker", "expected"), [(b"", ["z.tofu:1 error tofu-file"]), (b"opentofu/opentofu", [])]
)
def test_tofu_file_is_an_error_only_for_terraform(tmp_path: Path, marker: bytes, expected: list[str]) -> None:
    files: dict[str, str | bytes] = {
        "z.tofu": "resource terraform_data a {}",
        "bin": stub_binary("arm64") + marker,
    }
    assert findings(tmp_path, files, f"--runtime {tmp_path}/bin") == expected


def test_comment_suppresses_its_line_or_the_next_block(tmp_path: Path) -> None:
    text = (
        '# captf:ignore=backend,literal-credential\n# More text.\nprovider a {\ntoken = "x"\n}\n'
        'provider b {\ntoken = "x" // captf:ignore=literal-credential\npassword = "x"\n'
        '# captf:ignore=literal-credential\napi_key = "x"\nsecret_key = "x" # captf:ignore=backend\n}'
    )
    assert findings(tmp_path, {"z.tf": text}) == [
        f"z.tf:{line} warning literal-credential" for line in (8, 11)
    ]


def test_strict_fails_on_warnings_unless_they_are_ignored(tmp_path: Path) -> None:
    write_files(tmp_path, {"main.tf": MACHINE, "z.tf": LOCAL_EXEC % ""})
    options = ("", "--strict", "--strict -o json", "--strict --ignore backend,needs-shell")
    assert [check(tmp_path, each)[0] for each in options] == [0, 1, 1, 0]
    assert "unknown rule 'shell'" in check(tmp_path, "--ignore shell")[1][0]


def test_every_rule_is_documented() -> None:
    assert [rule for rule in Rule if not rule.description] == []


def test_missing_extra_is_reported_with_the_install_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "lark", None)
    monkeypatch.delitem(sys.modules, "captf_controllers.authoring.reading.syntax", raising=False)
    status, (line,) = check(EXAMPLES / "machine")
    assert (status, "-m pip install 'captf[dev,module]'" in line) == (1, True)


@pytest.mark.parametrize("role", ["cluster", "machine"])
@pytest.mark.parametrize("platform", ["libvirt", "proxmox"])
def test_ready_modules_follow_the_contract(platform: str, role: str) -> None:
    assert check(EXAMPLES / platform / role, "--strict --ignore stored-bootstrap-data")[0] == 0


@pytest.mark.parametrize(
    ("body", "is_reported"),
    [
        ("provisioner local-exec { when = destroy }", True),
        ("lifecycle { prevent_destroy = true }", True),
        ("provisioner local-exec { when = create }", False),
    ],
)
def test_file_that_jobs_do_not_restore_is_reported(tmp_path: Path, body: str, is_reported: bool) -> None:
    found = findings(tmp_path, {"z.tf": f"resource local_file a {{\n{body}\n}}"})
    assert ("z.tf:2 warning local-file" in found) == is_reported
