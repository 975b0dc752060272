"""Terraform's plans do not refresh a resource that a `removed` block will forget, so it must not count as found."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.system.applied_module import A, AppliedModule, B
from tests.system.places import SERVERS

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

REMOVED = """
removed {
  from = local_file.server
  lifecycle { destroy = false }
}
"""
SERVERS_IN_PROD = ["prod.east/a", "prod.east/b"]


@pytest.fixture(params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def module(request: pytest.FixtureRequest, tmp_path: Path) -> AppliedModule:
    """Return a module whose servers are under a `removed` block that has not been applied."""
    module = AppliedModule(tmp_path, require("tofu") if request.param == "tofu" else find_runtime())
    (module.module / "servers.tf").write_text(SERVERS.partition('resource "')[0] + REMOVED)
    return module


def test_destroy_in_another_account_keeps_the_resources_in_the_state(module: AppliedModule) -> None:
    module.use_key("staging:key-1")
    stopped = module.blocked("destroy")
    assert stopped.error["tail"].startswith(f"cannot find {A}, {B} with credentials that no Job has tested,")
    assert not stopped.result["verification"]["tested"]

    module.use_key("prod:key-2")
    assert (module.job("destroy").exit, module.cloud.servers()) == (0, [])


def test_drift_check_in_another_account_tests_no_credentials(module: AppliedModule) -> None:
    module.use_key("staging:key-1")
    assert not module.blocked("drift", outputs_current=True).result["verification"]["tested"]


def test_apply_in_another_account_creates_nothing(module: AppliedModule) -> None:
    (module.module / "servers.tf").write_text(SERVERS.replace('"server" {', '"new" {') + REMOVED)
    module.use_key("staging:key-1")
    assert not module.blocked("apply").result["verification"]["tested"]

    module.use_key("prod:key-1")
    assert (module.job("apply").exit, module.cloud.servers()) == (0, SERVERS_IN_PROD)
    assert {name for _, name, key in module.resources() if key == "a"} == {"new"}
