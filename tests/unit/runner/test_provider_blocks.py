"""A module tree counts as having one configuration per provider only if no syntax can hide a second one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY

from captf_controllers.runner.terraform import provider_blocks
from captf_controllers.runner.terraform.provider_blocks import configuring_module

BLOCK = 'provider "aws" { region = "a" }\n'
ALIAS = 'provider "aws" {\n  alias = "b"\n}\n'
VPC = 'resource "aws_vpc" "main" {\n  provider = aws\n}\n'
JSON_BLOCK = '{"provider": {"aws": {"region": "a"}}}'
FUNCTION = 'locals { arn = provider::aws::arn_parse("a") }\n'


def home(folder: Path, files: dict[str, str]) -> str | None:
    """Write each file to the module whose key is the name of its directory."""
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return configuring_module({directory.name: directory for directory in folder.iterdir()})


@pytest.mark.parametrize(
    ("files", "key"),
    [
        ({"role/main.tf": VPC, "role.child/main.tf": VPC + FUNCTION}, ""),
        ({"role/main.tf": BLOCK + VPC + FUNCTION, "role.child/main.tf": VPC}, "role"),
        ({"role/main.tf": BLOCK, "role/override.tf": BLOCK, "role/.backup.tf": ALIAS}, "role"),
        ({"role/main.tf": BLOCK, "role.child/main.tf": "# Uses the provider above\nlocals {}"}, "role"),
        ({"role/main.tf": BLOCK, "role/key.tf": 'resource "a" "b" { alias = "c" }'}, "role"),
        ({"role/main.tf.json": JSON_BLOCK}, "role"),
        ({"role/main.tf.json": json.dumps({"resource": {"aws_vpc": {"a": {"provider": "aws"}}}})}, ""),
        (
            {"role/main.tf": 'module "this" {}', "role.this/main.tf": BLOCK, "role.this.a/a.tf": VPC},
            "role.this",
        ),
    ],
)
def test_one_configuration_is_found(tmp_path: Path, files: dict[str, str], key: str) -> None:
    assert home(tmp_path, files) == key


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("role/more.tf", ALIAS),
        ("role/more.tf", 'provider aws { alias /* a */ = "b" }'),
        ("role/more.tf", '\ufeffprovider"aws"{alias="b"}'),
        ("role/a_override.tf", ALIAS),
        ("role/main.tofu", 'provider "aws" {\n  for_each = var.regions\n  alias    = "each"\n}'),
        ("role/more.tf.json", '{"provider": {"aws": [{}, {"alias": "b"}]}}'),
        ("role/more.tofu.json", '[{"\\u0070rovider": {"aws": {"\\u0061lias": "b"}}}]'),
        ("role/more.tf.json", '{"provider": {"aws": {"alias": "b"}}, "provider": {}}'),
        ("role/more.tf.json", "{"),
        ("role/more.tf.json", "[1]"),
        ("role/more.tf.json", "[" * 100_000),
        ("role.child/main.tf", BLOCK),
        ("role.child/main.tf", 'provider "other_local_name" {}'),
        ("role.child/main.tf", 'provider /* a\nb */ "aws" {}'),
        ("role.child/main.tf", 'provider "aws" /* a */ {}'),
        ("role.child/main.tf.json", JSON_BLOCK),
        ("role.child/main.tf", FUNCTION),
        ("role.child/main.tf.json", '{"locals": {"a": "${provider::aws::arn_parse(1)}"}}'),
    ],
    ids=lambda value: value[:40],
)
def test_second_configuration_prevents_the_proof(tmp_path: Path, name: str, text: str) -> None:
    assert home(tmp_path, {"role/main.tf": BLOCK, name: text}) is None


@pytest.mark.parametrize("module", ["role", "role.sibling", "role.this2"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("main.tf", VPC),
        ("main.tf", "ephemeral aws_ssm_parameter key {}"),
        ("main.tf", 'check "a" {\n  data "aws_region" "here" {}\n}'),
        ("main.tf.json", '{"data": {"aws_region": {"here": {}}}}'),
    ],
)
def test_consumer_of_the_implicit_configuration_prevents_the_proof(
    tmp_path: Path, module: str, name: str, text: str
) -> None:
    assert home(tmp_path, {"role.this/main.tf": BLOCK, f"{module}/{name}": text}) is None


def test_two_calls_of_a_module_with_a_block_prevent_the_proof(tmp_path: Path) -> None:
    (tmp_path / "main.tf").write_text(BLOCK)
    assert configuring_module({"role.east": tmp_path, "role.west": tmp_path}) is None


def test_file_that_is_too_large_prevents_the_proof(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(provider_blocks, "MAX_FILE_BYTES", len(BLOCK) - 1)
    assert home(tmp_path, {"role/main.tf": BLOCK}) is None


@pytest.mark.parametrize("role", ["cluster", "machine", "machinepool"])
def test_aws_modules_have_one_configuration(role: str) -> None:
    assert configuring_module({"role": REPOSITORY / "examples/modules/aws" / role}) == "role"
