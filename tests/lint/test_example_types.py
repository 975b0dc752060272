"""Checks the types of the library's examples. `make lint` runs this file, and `make test` runs the examples."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.integration.docs.library_guide import MIRROR, PARTS, chapters
from tests.support.paths import REPOSITORY


def test_the_examples_are_typed(tmp_path: Path) -> None:
    """A strict type check of all examples, and with it of everything public that they use."""
    files = [*MIRROR.parent.glob("*.py"), *(REPOSITORY / "examples" / "tokens").glob("*.py")]
    files.append(REPOSITORY / "tests" / "support" / "handler_typing.py")
    for number, chapter in enumerate(chapters(PARTS)):
        file = tmp_path / f"chapter_{number}.py"
        file.write_text(f"# {chapter.title}\n{chapter.program}")
        files.append(file)
    environment = {**os.environ, "MYPYPATH": os.pathsep.join([str(REPOSITORY / "src"), str(MIRROR.parent)])}
    done = subprocess.run(
        [
            *(sys.executable, "-m", "mypy", "--strict", "--python-version", "3.11"),
            *("--disable-error-code", "import-untyped", "--cache-dir", os.devnull),
            *map(str, files),
        ],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
