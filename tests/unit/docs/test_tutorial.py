"""The tutorial's commands for libvirt, which the end-to-end scenario replaces with those for a wrapped module."""

from __future__ import annotations

import re

import pytest
import yaml
from tests.e2e.tutorial import COMMANDS
from tests.support.paths import REPOSITORY


@pytest.mark.parametrize("role", ["CLUSTER", "MACHINE"])
def test_libvirt_modules_declare_the_variables_that_the_tutorial_sets(role: str) -> None:
    (folder,) = re.findall(rf'build (\S+) --tag "\${role}_MODULE_IMAGE"', COMMANDS.libvirt)
    (variables,) = re.findall(rf"export {role}_VARIABLES='(.*)'", COMMANDS.libvirt)
    source = "".join(path.read_text() for path in (REPOSITORY / folder).glob("*.tf"))
    assert set(yaml.safe_load(variables)) <= set(re.findall(r'variable "(\w+)"', source))
