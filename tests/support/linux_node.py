"""The prerequisite of the tests that run a node's scripts on the user's own system."""

import sys

import pytest

_IS_LINUX = sys.platform == "linux"


def require_linux() -> None:
    """Skip the calling test on another system, such as macOS."""
    if not _IS_LINUX:
        pytest.skip("runs a script for Linux nodes, which needs /proc and the GNU tools")
