"""Records the data of a release: `python -m tests.integration.stored_data.record VERSION`.

The release's own code and test environment write the data. The backup needs a real API server. Never record a
release again, and never edit its files. The oldest recordings lack the situations that their release cannot produce.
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


def record(version: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        release = check_out(version, Path(scratch))
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (release / "src", release)))}
        command = [sys.executable, FOLDER / "in_release.py", FOLDER.parent / "backup" / version]
        done = subprocess.run(command, cwd=release, env=environment, stdout=subprocess.PIPE, check=True)
    (FOLDER / f"{version}.json.xz").write_bytes(lzma.compress(done.stdout))


if __name__ == "__main__":
    record(sys.argv[1])
