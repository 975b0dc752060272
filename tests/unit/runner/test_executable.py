from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from hack.runner import debian
from hack.runner.errors import BuildError
from hack.runner.modules import find_modules
from tests.support.fake_runtime import SOURCE, runner

from captf_controllers import __version__
from captf_controllers.runner import executable


def test_copied_runner_is_executable(tmp_path: Path) -> None:
    destination = tmp_path / "bin dir" / "runner"
    destination.parent.mkdir()
    destination.write_text("what is there is replaced")
    assert runner("copy", str(destination)).returncode == 0
    assert destination.stat().st_mode & 0o777 == 0o755
    assert os.listdir(destination.parent) == ["runner"]
    process = subprocess.run([destination, "--version"], env={}, check=True, capture_output=True, text=True)
    assert process.stdout == runner("version").stdout != ""


def test_copy_error_names_the_destination(tmp_path: Path) -> None:
    process = runner("copy", f"{tmp_path}/missing/runner")
    assert process.returncode == 1
    assert "missing" in process.stderr


def sources_in_the_build_stage() -> dict[str, Path]:
    """Return the modules that the Dockerfile copies to build the runner, by name."""
    stage = (SOURCE.parent / "Dockerfile").read_text().partition("RUN python3 -m hack.runner")[0]
    copies = [line.split()[1:-1] for line in stage.splitlines() if line.startswith("COPY src/")]
    paths = [SOURCE.parent / name for names in copies for name in names]
    files = [file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])]
    return {
        ".".join(file.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): file
        for file in files
    }


def test_runner_imports_only_the_standard_library_and_what_its_build_stage_copies() -> None:
    sources = sources_in_the_build_stage()
    assert "captf_controllers.runner.cli" in sources
    for source in sources.values():
        for name in re.findall(
            r"^ *(?:from|import) ([\w.]+)(?: import |$)", source.read_text(), re.MULTILINE
        ):
            assert name in sources or name.split(".")[0] in {*sys.stdlib_module_names, "_prctl"}


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ("import _lsprof", "_lsprof"),  # a shared library
        ("from importlib import metadata", "importlib.metadata"),  # left out
        ("import msgspec", "msgspec"),
    ],
)
def test_build_rejects_a_late_import_of_an_absent_module(tmp_path: Path, statement: str, named: str) -> None:
    package = tmp_path / "captf_controllers" / "runner"
    package.mkdir(parents=True)
    (package / "__main__.py").write_text(f"def rare_path():\n    {statement}\n")
    with pytest.raises(BuildError, match=named):
        find_modules(tmp_path)


def test_dockerfile_installs_the_packages_of_the_build() -> None:
    assert " ".join(debian.PACKAGES) in (SOURCE.parent / "Dockerfile").read_text()


@pytest.mark.parametrize(
    ("module", "forbidden"),
    [
        ("run", {"email", "http.client", "http.server", "ssl", "urllib.request"}),
        ("sidecar.server", {"captf_controllers.runner.plan", "subprocess", "urllib.request", "zipfile"}),
    ],
)
def test_process_does_not_import_what_it_never_uses(module: str, forbidden: set[str]) -> None:
    """Every Job pays for each import. `make bench-small-job` shows the cost."""
    imports = f"import sys, captf_controllers.runner.cli, captf_controllers.runner.{module}"
    command = [sys.executable, "-Sc", f"{imports}; print(*sys.modules)"]
    imported = subprocess.check_output(command, env={"PYTHONPATH": str(SOURCE)}, text=True).split()
    assert f"captf_controllers.runner.{module}" in imported
    assert forbidden.intersection(imported) == set()


def test_runner_reports_the_project_version() -> None:
    assert executable.describe().startswith(f"captf-runner {__version__} ")
