"""A pytest plugin that limits a run to the core tests, which a plain `make test` runs in five minutes."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.selection import RECONCILE_TESTS

#: The files and folders of the core tests. Only the last three start a real API server or Terraform.
CORE_PATHS = (
    "tests/unit/",
    *RECONCILE_TESTS,
    "tests/chaos/test_invariants.py",
    "tests/system/test_tour.py",
    "tests/system/test_deletion.py",
    "examples/tokens/",
)


def has_selection(config: pytest.Config) -> bool:
    """Return whether the command line names a path, or selects tests by keyword, marker or an earlier failure."""
    has_path = config.args_source == pytest.Config.ArgsSource.ARGS
    return has_path or any(config.getoption(name, None) for name in ("keyword", "markexpr", "lf"))


def is_core(item: pytest.Item) -> bool:
    """Return whether a test in `CORE_PATHS` is a core test. A test of a deletion requirement always is."""
    if item.get_closest_marker("acceptance"):
        return True
    return not any(map(item.get_closest_marker, ("long", "on_request", "real_apiserver")))


class CoreTests:
    """Leaves out the other tests, without importing their files, and says so at the end."""

    def pytest_ignore_collect(self, collection_path: Path, config: pytest.Config) -> bool | None:
        for core in (config.rootpath / path for path in CORE_PATHS):
            if collection_path.is_relative_to(core) or core.is_relative_to(collection_path):
                return None
        return True

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        config.hook.pytest_deselected(items=[item for item in items if not is_core(item)])
        items[:] = filter(is_core, items)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.write_line(
            "These were the core tests. They leave out the long tests, most tests with a real API server or "
            "Terraform, and the integration tests of the command, the runner and the library. "
            "`make test-all` runs them all, and `make test ARGS=FOLDER` runs those of one folder."
        )
