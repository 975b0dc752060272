"""Runs ShellCheck on the scripts of CI, the test cluster and the templates. It is installed from conda-forge."""

import re
import subprocess
import sys
from pathlib import Path

from hack import conda

VERSION = "0.11"
FOLDERS = (".ci", "examples/libvirt-host", "hack", "templates")
SHEBANG = re.compile(rb"#!.*\b(ba)?sh\b")


def main() -> int:
    """Return ShellCheck's exit status."""
    binary = Path(sys.prefix, f"shellcheck-{VERSION}", "bin", "shellcheck")
    if not binary.exists():
        conda.create_environment([f"shellcheck {VERSION}.*"], binary.parent.parent)
    files = [path for folder in FOLDERS for path in Path(folder).rglob("*") if path.is_file()]
    scripts = [path for path in files if SHEBANG.match(path.read_bytes())]
    options = ["--external-sources", "--check-sourced", "--source-path=SCRIPTDIR"]
    return subprocess.run([binary, *options, *scripts], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
