"""The tutorial's values for libvirt, which the end-to-end scenario replaces with those for a wrapped module."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.e2e.tutorial import COMMANDS, KEY, tutorial_objects
from tests.support.paths import REPOSITORY


@pytest.mark.parametrize("role", ["cluster", "machine"])
def test_libvirt_modules_declare_the_variables_that_the_tutorial_sets(role: str, tmp_path: Path) -> None:
    (platform,) = re.findall(r"PLATFORM=(\w+)", COMMANDS.management)
    _, cluster = tutorial_objects(tmp_path, KEY, "v1.36.0")
    values = {each["name"]: each["value"] for each in cluster["spec"]["topology"]["variables"]}
    source = "".join(
        path.read_text() for path in (REPOSITORY / "examples/modules" / platform / role).glob("*.tf")
    )
    assert set(values[f"{role}Variables"]) <= set(re.findall(r'variable "(\w+)"', source))
