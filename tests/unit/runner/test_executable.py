from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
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
    assert process.stdout.strip() == executable.describe()


def test_copy_error_names_the_destination(tmp_path: Path) -> None:
    process = runner("copy", f"{tmp_path}/missing/runner")
    assert process.returncode == 1
    assert "missing" in process.stderr


def test_frozen_runner_copies_its_outer_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    outer = tmp_path / "outer"
    outer.write_bytes(b"the whole executable")
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    executable.copy_to(str(tmp_path / "copy"), {"STATICX_PROG_PATH": str(outer)})
    assert (tmp_path / "copy").read_bytes() == b"the whole executable"
    monkeypatch.setattr(sys, "executable", str(outer))
    executable.copy_to(str(tmp_path / "second"), {})
    assert (tmp_path / "second").read_bytes() == b"the whole executable"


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
            assert name in sources or name.split(".")[0] in sys.stdlib_module_names


def test_runner_reports_the_project_version() -> None:
    assert executable.describe().startswith(f"captf-runner {__version__} ")
