"""What `captf module init --wrap` carries over and reports. `tests/system` applies such wrappers."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
import yaml
from tests.support.modules import (
    STATE_HEADER,
    build,
    captf_module,
    git_source,
    image_config,
    image_files,
    write_files,
)

from captf_controllers.authoring.runtime import Runtime
from captf_controllers.authoring.trying.variables import evaluate_tfvars, read_values


def wrap(files: dict[str, str], options: str = "", source: str = "old") -> str:
    """Write files below `old`, wrap them as the machine module `new`, and return the output."""
    write_files("old", files)
    result = captf_module(f"init --role machine --wrap {source} new {options}")
    assert result.exit_code == 0, result.stderr
    return result.stdout


def arguments() -> dict[str, str]:
    return dict(re.findall(r"(?m)^  (\w+) += (.*)", Path("new/main.tf").read_text()))


def passed_strict_check(options: str = "") -> str:
    result = captf_module(f"check new --strict --ignore unused-input,placeholder {options}")
    assert result.exit_code == 0, result.output
    return result.stdout


def stored(expression: str) -> str:
    return f'resource "terraform_data" "a" {{ input = {expression} }}'


def test_connections_are_printed_and_can_be_chosen_and_declined() -> None:
    text = """
variable "address" {}
variable "machine_name" {}
variable "kubernetes_version" {}
variable "control_plane" { type = object({ count = number }) }
variable "failure_domain" { default = "a" }
variable "tags" { type = map(string) }
"""
    output = wrap(
        {"main.tf": text, "terraform.tfvars.json": '{"failure_domain": "b", "address": "10.0.0.1"}'},
        "--connect address=var.captf_addresses[0].address --no-connect kubernetes_version",
    )
    assert re.findall(r"(?m)^Connected (\w+)", output) == ["address", "machine_name", "tags"]
    renamed = ["wrapped_control_plane", "wrapped_failure_domain", "wrapped_kubernetes_version"]
    assert sorted(re.findall(r"Users set it as (\w+)", output)) == renamed
    assert arguments()["address"] == "var.captf_addresses[0].address"
    assert arguments()["kubernetes_version"] == "var.wrapped_kubernetes_version"
    assert build(directory="new").exit_code == 0
    schema = json.loads(image_config()["config"]["Labels"]["io.captf.variables-schema"])
    assert schema["required"] == ["tags", *renamed]
    assert list(schema["properties"]) == ["name_servers", "tags", *renamed]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--connect name", "must be VARIABLE=EXPRESSION"),
        ("--connect name=1 --connect name=2", "once for each variable"),
        ("--connect nme=1", "no variable nme. Its variables are: name."),
        ("--no-connect nme", "no variable nme"),
        ("--connect name=1 --no-connect name", "in both"),
        ("--connect name=machine_name", "needs a Terraform expression"),
        ("--connect 'name=1\ncount = 2'", "needs a Terraform expression"),
        ("--connect name=var.machine", "the wrapper has no variable machine."),
        ("--var-file old/bad.json", "bad.json:1: invalid JSON"),
        (
            "--var-file old/typo.yaml",
            "these values: Name, size. Correct their names, or remove them. Is Name a",
        ),
        ("--connect name=each.key", "each exists only in a pool"),
        ("--role machinepool --connect name=var.machine_name", "use each.key instead of var.machine_name"),
    ],
)
def test_invalid_option_writes_nothing(options: str, message: str) -> None:
    write_files("old", {"main.tf": 'variable "name" {}', "bad.json": "{", "typo.yaml": "Name: a\nsize: 1"})
    assert message in captf_module(f"init --role machine --wrap old new {options}").stderr
    assert not Path("new").exists()


def test_values_are_saved_privately_with_the_precedence_of_terraform(
    runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    order = ["terraform.tfvars.json", "a.auto.tfvars.json", "b.auto.tfvars.json", "prod.json"]
    files = {file: json.dumps(dict.fromkeys("bcde"[index:], file)) for index, file in enumerate(order)}
    files["main.tf"] = "".join(f'variable "{name}" {{}}\n' for name in [*"abcdey", "api_token"])
    files["zones.tf"] = 'variable "zones" { type = list(string) }'
    files["terraform.tfvars"] = "\ufeffa = 1\r\nb = 1\r\ny = 0.00001\r\nundeclared = 1\r\n"
    for name, value in {"a": "0", "zones": '["x"]', "api_token": "hunter2"}.items():
        monkeypatch.setenv(f"TF_VAR_{name}", value)
    output = wrap(files, "--var-file old/prod.json")
    assert "hunter2" not in output
    assert re.search("terraform.tfvars: warning: .* for these values: undeclared", output)
    manifest = Path("new/.variables.yaml")
    expected = {"a": 1, "y": 0.00001, "zones": ["x"], "api_token": "hunter2"}
    assert read_values(manifest, runtime) == expected | dict(zip("bcde", order, strict=True))
    assert yaml.safe_load(manifest.read_text())["items"][1]["stringData"] == {"api_token": '"hunter2"'}
    assert manifest.stat().st_mode & 0o777 == 0o600
    assert Path("new/.gitignore").read_text().split() == [manifest.name]


def test_secrets_stay_out_of_the_image_or_are_reported() -> None:
    key = "-----BEGIN PRIVATE KEY-----\nbm90IGEgcmVhbCBrZXk="
    files = {
        "main.tf": 'variable "size" {}\nvariable "vpn_psk" {}\nvariable "user_data" {}',
        "terraform.tfvars.json": json.dumps({"vpn_psk": "hunter2", "user_data": "join\nhunter2"}),
        "prod.json": '{"size": 1}',
        "ssh/id_rsa": key,
        ".ssh/id_rsa": key,
        "kubeconfig": "client-key-data: LS0t",
    }
    output = wrap(files, "--var-file old/prod.json")
    assert re.findall(r"old/(\S+):1: warning", output) == ["kubeconfig", "prod.json", "ssh/id_rsa"]
    assert "must not be secrets: size\n" in output
    rejected = build("--no-verify --ignore packed-secret", "new")
    assert rejected.exit_code == 1
    assert "wrapped/kubeconfig, wrapped/ssh/id_rsa." in rejected.stderr
    assert build("--no-verify --include *.yaml --include kubeconfig --include id_rsa", "new").exit_code == 0
    assert [name for name, (_, content) in image_files().items() if b"hunter2" in content] == []


def test_packed_credentials_are_named_by_each_command_until_they_are_ignored() -> None:
    secrets = {"clouds.yaml": "hunter2", "credentials.env": "hunter2"}
    files = {
        "main.tf": "",
        "generated.txt": "",
        "terraform.tfvars.bak": "hunter2",
        ".gitignore": "*.txt\n*.env",
    }
    for output in (wrap(files | secrets), passed_strict_check(), build("--no-verify", "new").stderr):
        assert re.findall(r"([\w.]+):1: \w+: The image would", output) == [*secrets, "generated.txt"]
    write_files("old", {".terraformignore": "\n".join(secrets)})
    assert build("--no-verify", "new").exit_code == 0
    assert [name for name, (_, content) in image_files().items() if b"hunter2" in content] == []
    assert "captf/module/wrapped/generated.txt" in image_files()


def test_terraformignore_of_a_remote_repository_applies() -> None:
    used = {"prod/main.tf": 'locals { a = file("${path.module}/used.token") }', "prod/used.token": ""}
    ignored = {"prod/api.token": "", "dev/main.tf": "", ".terraformignore": "*.token\ndev/"}
    wrap({}, source=git_source(write_files("remote", used | ignored)) + "//prod")
    assert "Excluded captf-vendor/this/prod/api.token" in build("--no-verify", "new").stderr
    vendored = {name.partition("captf-vendor/this/")[2] for name in image_files()}
    assert vendored & {*used, *ignored} == {*used, ".terraformignore"}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('resource "vsphere_virtual_machine" "vm" { tags = values(var.tags) }', "the provider vsphere"),
        ('provider "vsphere" {}', "the provider vsphere"),
        ('data "aws_subnets" "a" { tags = var.tags }', "the data source aws_subnets"),
        (
            'locals { all = merge(var.tags, {}) }\nmodule "m" {\nsource = "./m"\nwanted = local.all\n}',
            "the data source aws_ami",
        ),
        (
            'resource "aws_instance" "a" { tags = var.tags }\ndata "aws_eip" "a" { id = aws_instance.a.id }',
            "",
        ),
    ],
)
def test_tags_are_not_added_if_the_module_looks_them_up(text: str, reason: str) -> None:
    search = 'variable "wanted" {}\ndata "aws_ami" "a" { tags = var.wanted }'
    output = wrap({"main.tf": f'variable "tags" {{ type = map(string) }}\n{text}', "m/main.tf": search})
    assert (arguments()["tags"] == "var.tags") == bool(reason)
    assert (f"Did not add var.captf_tags to tags, because {reason}" in output) == bool(reason)


def test_remote_configuration_gets_the_notes_of_the_check() -> None:
    text = 'resource "hcloud_server" "vm" { count = 3 }'
    source = git_source(write_files("remote", {"main.tf": text, "credentials.env": ""}))
    output = wrap({}, source=source)
    assert re.findall(r"(?m)^main.tf:1: note: .*\[(.*)\]", output) == ["several-vms", "user-data"]
    assert "credentials.env:1: warning" in output
    assert "this/credentials.env:1: note" in build("--no-verify", "new").stderr


def test_values_of_variable_files_lead_to_notes_that_do_not_show_them() -> None:
    text = 'variable "uri" {}\nvariable "pw" {}\nprovider "libvirt" {\nuri = var.uri\npassword = var.pw\n}'
    values = {"uri": "qemu+ssh://alice@kvm/system", "pw": "hunter2"}
    output = wrap({"main.tf": text, "terraform.tfvars.json": json.dumps(values)})
    assert "main.tf:4: note: This URI relies on your SSH agent" in output
    assert not any(value in output for value in values.values())
    manifest = Path("new/.variables.yaml").read_text()
    assert "without the JSON quotes: TF_VAR_pw\n" in manifest
    assert yaml.safe_load(manifest)["items"][-1]["stringData"]["pw"] == '"hunter2"'


def test_provider_blocks_of_the_wrapper_configure_the_wrapped_provider(runtime: Runtime) -> None:
    entry = 'vm = { source = "acme/vm", configuration_aliases = [vm.east] }'
    wrap({"main.tf": f"terraform {{\nrequired_providers {{ {entry} }}\n}}"})
    write_files("new", {"z.tf": 'provider "vm" { site = "north" }\n'})
    runtime.run(Path("new"), Path("data"), "get")
    assert set(re.findall(r"\w+/vm", runtime.run(Path("new"), Path("data"), "providers"))) == {"acme/vm"}
    assert arguments()["providers"] == "{ vm.east = vm.east }"


@pytest.mark.parametrize(
    ("text", "used"),
    [
        ('module "a" { source = "../../envs/common" }', "envs/common/main.tf"),
        (stored('file("${path.module}/../../envs/cidr.txt")'), "envs/cidr.txt"),
    ],
)
def test_only_the_used_parts_of_a_repository_are_packed(text: str, used: str) -> None:
    wrap({"envs/prod/main.tf": text, used: "", "envs/dev/main.tf": ""}, source="old/envs/prod")
    assert "file-path" not in build("--no-verify", "new").stderr
    packed = {name.partition("/wrapped/")[2] for name in image_files() if "/wrapped/" in name}
    assert packed == {"envs/prod/main.tf", used}


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (stored("terraform.workspace"), 'always "default"'),
        (stored("local.a") + '\nlocals { a = "${path.module}/disk.img" }', "Use path.root"),
        (stored("basename(path.cwd)"), "path.cwd has another value"),
        (stored('file("/srv/a")'), "/srv/a is not in the image"),
        (stored('file(".version")'), "--include .version"),
        (stored('file(".keys/a.pub")'), "--include .keys"),
        (stored('file("a.tfstate-prod.json")'), "--include a.tfstate-prod.json"),
        (stored('file(pathexpand("~/.ssh/id.pub"))'), "in your home directory"),
        (stored('file("../cli.tfrc")'), 'Use "${path.module}/../cli.tfrc"'),
        (stored('"../disk.img"'), "a Job cannot read it"),
        ('variable "a" { default = "~/.ssh/id.pub" }', "The value of a is a path"),
        ('resource "local_file" "a" { filename = "a" }', "exists only in the Jobs"),
        ('data "terraform_remote_state" "a" { backend = "local" }', "local state file"),
        ('provider "aws" {}', "Without .terraform.lock.hcl"),
        ('module "vpc" { source = "a/vpc/aws" }', 'Set version = "5.1.0"'),
        ('module "vpc" {\nsource = "a/vpc/aws"\nversion = "5.1.0"\n}', ""),
        (stored('[file("${path.module}/main.tf"), file("main.tf"), "${path.root}/a", "/dev/sda"]'), ""),
    ],
)
def test_init_or_check_reports_each_difference_once(text: str, warning: str) -> None:
    installed = {"Modules": [{"Key": "vpc", "Source": "a/vpc/aws", "Version": "5.1.0", "Dir": "vpc"}]}
    files = {".terraform/modules/modules.json": json.dumps(installed), "a.tfstate-prod.json": STATE_HEADER}
    output = wrap({"main.tf": text, **files}) + captf_module("check new").stdout
    found = re.findall(r"main.tf:1: (?:warning|note): (.*)", output)
    assert [warning in line for line in found] == ([True] if warning else []), output


def test_lock_file_of_the_other_runtime_is_reported(runtime: Runtime) -> None:
    host = "registry.terraform.io" if runtime.is_tofu else "registry.opentofu.org"
    wrap({"main.tf": "", ".terraform.lock.hcl": f'provider "{host}/a/b" {{ version = "1.0.0" }}'})
    assert f"The lock file is for {host}" in passed_strict_check("--runtime ./arm64")


def test_relative_path_is_reported_in_a_wrapper_without_working_files() -> None:
    wrap({"main.tf": stored('file("main.tf")')})
    Path("new/captf-workdir").unlink()
    assert 'Use "${path.module}/main.tf"' in passed_strict_check()


@pytest.mark.parametrize(
    ("default", "passed"), [("1.32.0", "1.33.4"), ("1.32", "1.33"), ("v1.32.0", "v1.33.4")]
)
def test_version_is_converted_to_the_form_of_the_default(default: str, passed: str) -> None:
    wrap({"main.tf": f'variable "kubernetes_version" {{ default = "{default}" }}'})
    expression = arguments()["kubernetes_version"]
    cases = {"set": '"v1.33.4"', "unset": "null"}
    text = "".join(
        f"{name} = {expression.replace('var.kubernetes_version', value)}\n" for name, value in cases.items()
    )
    assert evaluate_tfvars("test", text, Runtime.installed()) == {"set": passed, "unset": default}
