"""A cached setup has the same effect as running its steps, regardless of the tests that ran before."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness

from captf_runtime.objects import CONFIG_MAP, name_of

pytestmark = pytest.mark.parametrize(
    "server", ["fake", pytest.param("real", marks=pytest.mark.real_apiserver)]
)


def create(harness: Harness, name: str) -> None:
    harness.create(CONFIG_MAP, {"metadata": {"name": name}}, TEAM)


def created(harness: Harness) -> list[str]:
    return [name_of(obj) for obj in harness.client.list(CONFIG_MAP, TEAM)]


def test_provision_keeps_earlier_objects_and_does_not_cache_them(harness: Harness, server: str) -> None:
    # Provisioning a machine also provisions its cluster. That is the same code on both servers, so it runs once.
    kind = "TerraformMachine" if server == "fake" else "TerraformCluster"
    for names in (["first"], [], ["second"]):
        harness.reset()
        for name in names:
            create(harness, name)
        Case(harness, kind).provision()
        assert created(harness) == names


def test_setup_is_built_once_for_each_sequence_of_setups(harness: Harness, server: str) -> None:
    built = []
    for names in (["b"], ["a", "b"], ["b"]):
        harness.reset()
        for name in names:
            harness.cached_setup(name, lambda name=name: (built.append(name), create(harness, name)))
        assert created(harness) == names
    assert built == ["b", "a", "b"] or server == "real", "only a snapshot of a real server expires"
