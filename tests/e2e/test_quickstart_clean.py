"""Removes the quick start, after the last scenario that uses its management cluster."""

from __future__ import annotations

import pytest
from tests.e2e.cluster import Report
from tests.e2e.conftest import KEEP, is_installed
from tests.e2e.real_cluster import RealCluster, docker

pytestmark = [pytest.mark.real_nodes, pytest.mark.skipif(KEEP, reason="KEEP keeps the cluster")]


def test_quickstart_clean_removes_what_the_quick_start_created(real: RealCluster, report: Report) -> None:
    report("make quickstart-clean")
    real.make("quickstart-clean")
    assert not real.management_kubeconfig.exists()
    if real.existing:
        assert real.management.get("namespace", "", real.name) is None
        assert is_installed(real.management) == real.found_captf_installed
    else:
        assert docker("ps", "--all", "--quiet", f"--filter=name={real.name}") == ""
