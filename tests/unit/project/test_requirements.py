"""Each make target installs the packages that it needs, in the tested versions."""

from __future__ import annotations

import re
import subprocess
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from tests.support.paths import REPOSITORY

from captf_runtime.testing.programs import require

PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]


def names(requirements: list[str]) -> set[str]:
    return {canonicalize_name(Requirement(each).name) for each in requirements}


#: The client uses PySocks if it is installed.
FOR_USERS = names([*PROJECT["dependencies"], *EXTRAS["dev"], *EXTRAS["module"], "pysocks"])
ONLY_FOR_TESTS = names(EXTRAS["test"]) - FOR_USERS - {"captf"}


def installed_by(target: str) -> dict[str, str]:
    """Return the version of each package that a target installs into a new environment."""
    command = [require("make"), "--dry-run", "--always-make", target, "PYTHON=python3", "WORKERS=1"]
    plan = subprocess.check_output(command, cwd=REPOSITORY, text=True)
    locks = "".join((REPOSITORY / path).read_text() for path in re.findall(r" -r (\S+\.txt)", plan))
    return dict(re.findall(r"^([a-z0-9-]+)==(\S+)", locks, re.MULTILINE))


@pytest.mark.parametrize(
    "target", ["run", "quickstart", "quickstart-clean", "management", "management-backup", "management-clean"]
)
def test_target_for_users_installs_no_package_of_the_tests_or_linters(target: str) -> None:
    installed = installed_by(target).keys()
    assert installed >= FOR_USERS
    assert not installed & ONLY_FOR_TESTS


@pytest.mark.parametrize("target", ["setup", "test", "lint"])
def test_target_for_contributors_installs_everything(target: str) -> None:
    assert installed_by(target).keys() >= FOR_USERS | ONLY_FOR_TESTS


def test_users_get_the_tested_versions() -> None:
    assert installed_by("run").items() <= installed_by("test").items()
