"""`captf module check` reports generated provider IDs that no Node can have."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.support.modules import captf_module, write_files


def reported_outputs(module: Path) -> list[str]:
    report = json.loads(captf_module(f"check -o json {module}").stdout)
    assert report["passed"]
    return [found["message"].split()[2] for found in report["findings"] if found["rule"] == "placeholder"]


@pytest.mark.parametrize(
    ("override", "expected"),
    [
        ("", ["provider_id"]),
        ('module "this" { host = var.machine_name }', []),
        ('module "this" { host = local.cloud_init_metadata }', []),
        ('output "provider_id" { value = "cloud://${var.machine_name}" }', []),
        ('output "provider_id" { value = "placeholder:///${var.captf_object.name}" }', ["provider_id"]),
    ],
)
def test_wrapper_must_name_its_instance_or_replace_the_provider_id(
    tmp_path: Path, override: str, expected: list[str]
) -> None:
    existing = write_files(tmp_path / "vm", {"main.tf": 'variable "host" {}'})
    assert captf_module(f"init --role machine --wrap {existing} {tmp_path}/new").exit_code == 0
    assert reported_outputs(write_files(tmp_path / "new", {"override.tf": override})) == expected


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("--no-pool-machines", ["provider_id_list"]),
        ("--pool-machines", ["provider_id_list", "instances"]),
        ("", ["provider_id_list", "instances"]),
    ],
)
def test_new_pool_module_has_placeholder_provider_ids(
    tmp_path: Path, option: str, expected: list[str]
) -> None:
    assert captf_module(f"init --role machinepool {option} {tmp_path}").exit_code == 0
    assert reported_outputs(tmp_path) == expected


def test_wrapper_that_does_not_name_its_instance_fails_the_strict_check(tmp_path: Path) -> None:
    existing = write_files(tmp_path / "vm", {"main.tf": 'variable "host" {}'})
    assert captf_module(f"init --role machine --wrap {existing} {tmp_path}/new").exit_code == 0
    check = f"check --strict {tmp_path}/new --ignore unused-input"
    assert captf_module(check).exit_code == 1
    assert captf_module(f"{check},placeholder").exit_code == 0
