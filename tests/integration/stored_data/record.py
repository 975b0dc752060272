"""Records the data of a release: `python -m tests.integration.stored_data.record VERSION`.

The release's own code and test environment write the data. The backup needs a real API server. Never record a
release again, and never edit its files. The oldest recordings lack the situations that their release cannot produce.

With `--deletions` after the version, it records the stages in `deletion_stages.py` instead.
"""

from __future__ import annotations

import lzma
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.releases import check_out

FOLDER = Path(__file__).resolve().parent


def record(version: str, name: str, *command: str | Path) -> None:
    """Run a script in a copy of the release, and save its output."""
    with tempfile.TemporaryDirectory() as scratch:
        release = check_out(version, Path(scratch))
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (release / "src", release)))}
        done = subprocess.run(
            [sys.executable, *command], cwd=release, env=environment, stdout=subprocess.PIPE, check=True
        )
    (FOLDER / f"{name}.json.xz").write_bytes(lzma.compress(done.stdout))


if __name__ == "__main__":
    version = sys.argv[1]
    if sys.argv[2:] == ["--deletions"]:
        record(version, f"{version}-deletions", FOLDER / "deletion_stages.py")
    else:
        record(version, version, FOLDER / "in_release.py", FOLDER.parent / "backup" / version)
