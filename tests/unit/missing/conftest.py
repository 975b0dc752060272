from __future__ import annotations

import pytest
from tests.unit.missing.objects import Cluster


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()
