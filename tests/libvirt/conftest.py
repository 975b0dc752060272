"""A real libvirt host for each test module."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.support.libvirt_host import Host, running_host


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with running_host() as host:
        yield host
