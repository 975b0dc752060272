"""A record that does not fit in its annotation is reported, and blocks nothing."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case


@pytest.mark.parametrize(("size", "reported"), [(63 << 10, False), (64 << 10, True)])
def test_oversized_job_environment_is_reported(case: Case, size: int, reported: bool) -> None:
    case.provision(jobs={"env": [{"name": "CA_BUNDLE", "value": "x" * size}]})
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert ("jobs.volumes exceed 64 KiB" in case.message("StateReadable")) is reported


@pytest.mark.parametrize(("length", "reported"), [(10, False), (400, True)])
def test_oversized_destroy_baseline_is_reported(cluster_case: Case, length: int, reported: bool) -> None:
    case = cluster_case
    case.provision(variables={f"v{number:0{length}}": 1 for number in range(200)})
    case.delete()
    case.settle()
    case.fail()
    assert ("captf.io/use-current" in case.message("StateReadable")) is reported
