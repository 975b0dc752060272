"""Builds the runner as a static executable that also runs in an otherwise empty image.

PyInstaller bundles the runner with an interpreter, and StaticX removes the dependency on the image's libc. StaticX
rejects libraries that have a RUNPATH. This rules out most self-built interpreters, but Debian's and Ubuntu's work.
The build also needs `patchelf`, `gcc` and `scons`. As root on such a system, it installs the missing packages.

    python3 -m hack.runner [--python /usr/bin/python3] [--output dist/captf-runner]
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
# The locked requirements, in the order of their installation.
REQUIREMENTS = [REPOSITORY / f"hack/requirements/{name}.txt" for name in ("runner-build", "runner")]
SIGNALS = Path(__file__).with_name("signals.c")
LINKER = Path(__file__).with_name("link.py")
ENTRY = REPOSITORY / "src" / "captf_controllers" / "runner" / "__main__.py"

# The Debian package of each build tool.
TOOLS = {"patchelf": "patchelf", "objcopy": "binutils", "readelf": "binutils", "ldd": "libc-bin"}
# The tools with which pip compiles StaticX. Its wheel lacks `SIGNALS`, and exists only for amd64.
COMPILERS = {"gcc": ("gcc", "libc6-dev"), "scons": ("scons",)}

# Parts of the standard library that hooks or guarded imports would pull in and the runner never uses.
UNUSED = (
    "asyncio", "concurrent", "curses", "distutils", "doctest", "ftplib", "lib2to3", "multiprocessing", "pdb",
    "pkg_resources", "pydoc", "setuptools", "sqlite3", "test", "tkinter", "unittest", "urllib.request",
    "xmlrpc", "bz2", "_bz2", "lzma", "_lzma", "decimal", "_uuid",
)  # fmt: skip


class BuildError(Exception):
    """The runner cannot be built on this machine. The message names the missing requirement."""


def main(arguments: Sequence[str]) -> int:
    """Build the runner and return the exit status."""
    parser = argparse.ArgumentParser(prog="hack.runner", description="Build the self-contained runner.")
    parser.add_argument(
        "--python", default="/usr/bin/python3", help="interpreter to pack (default %(default)s)"
    )
    parser.add_argument("--output", type=Path, default=REPOSITORY / "dist" / "captf-runner")
    parser.add_argument(
        "--work", type=Path, default=REPOSITORY / "build" / "runner", help="scratch directory"
    )
    options = parser.parse_args(arguments)
    try:
        ensure_tools(options.python)
        build(options.python, options.work.resolve(), options.output.resolve())
    except BuildError as error:
        print(f"hack.runner: {error}", file=sys.stderr)
        return 1
    except subprocess.CalledProcessError as error:
        print(f"hack.runner: {error.cmd[0]} failed with exit code {error.returncode}", file=sys.stderr)
        return 1
    print(f"{options.output} ({options.output.stat().st_size / 1e6:.1f} MB)")
    return 0


def ensure_tools(python: str) -> None:
    """Install the missing build tools if this process is allowed to.

    Raises:
        BuildError: A tool is missing and cannot be installed, or the interpreter is too old.
    """
    packages = {package for tool, package in TOOLS.items() if shutil.which(tool) is None}
    packages.update(*(needed for tool, needed in COMPILERS.items() if shutil.which(tool) is None))
    if shutil.which(python) is None:
        packages.add("python3")
    if shutil.which(python) is None or not _succeeds([python, "-c", "import ensurepip, venv"]):
        packages.add("python3-venv")
    if packages:
        if os.geteuid() != 0 or shutil.which("apt-get") is None:
            raise BuildError(f"install first: {' '.join(sorted(packages))}")
        subprocess.run(["apt-get", "update", "-qq"], check=True)
        install = ["apt-get", "install", "--yes", "-qq", "--no-install-recommends", *sorted(packages)]
        subprocess.run(install, check=True, env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"})
    if not _succeeds([python, "-c", "import sys; sys.exit(sys.version_info < (3, 11))"]):
        raise BuildError(f"{python} is older than Python 3.11; name another one with --python")


def build(python: str, work: Path, output: Path) -> None:
    """Bundle the runner and link it statically. `output` is replaced only if the build succeeds."""
    environment = work / "venv"
    stamp = environment / ".installed"
    changed = max(path.stat().st_mtime for path in (*REQUIREMENTS, SIGNALS))
    if not stamp.exists() or stamp.stat().st_mtime < changed:
        _install_packagers(python, environment)
        stamp.touch()
    packed = work / "packed"
    shutil.rmtree(packed, ignore_errors=True)
    freeze = [
        str(environment / "bin" / "pyinstaller"),
        *("--onedir", "--noconfirm", "--clean", "--log-level=WARN", "--name=captf-runner"),
        f"--paths={REPOSITORY / 'src'}",
        f"--distpath={packed}",
        f"--workpath={work / 'objects'}",
        f"--specpath={work}",
        *(f"--exclude-module={module}" for module in UNUSED),
        str(ENTRY),
    ]
    # Hash randomisation off, so that the same sources give the same order of files.
    reproducible = {**os.environ, "PYTHONHASHSEED": "0", "SOURCE_DATE_EPOCH": "0"}
    uncompressed = {"PYINSTALLER_ZLIB_COMPRESSION_LEVEL": "0"}
    subprocess.run(freeze, check=True, env=reproducible | uncompressed)
    static = work / "captf-runner"
    # Without -P, the modules in this folder would shadow those of the environment.
    link = [environment / "bin" / "python", "-P", LINKER, packed / "captf-runner" / "captf-runner", static]
    subprocess.run(link, check=True, env=reproducible)
    output.parent.mkdir(parents=True, exist_ok=True)
    static.chmod(0o755)
    shutil.move(static, output)


def _install_packagers(python: str, environment: Path) -> None:
    """Create a virtual environment with PyInstaller, and with a StaticX whose bootloader includes `SIGNALS`."""
    shutil.rmtree(environment, ignore_errors=True)
    subprocess.run([python, "-m", "venv", str(environment)], check=True)
    signals = environment / "signals.o"
    subprocess.run(["gcc", "-Wall", "-Werror", "-c", str(SIGNALS), "-o", str(signals)], check=True)
    compiler = environment / "bootloader-cc"
    compiler.write_text('#!/bin/sh\nexec gcc -Xlinker "${0%/*}/signals.o" "$@"\n')
    compiler.chmod(0o755)
    variables = {**os.environ, "BOOTLOADER_CC": str(compiler)}
    pip = [str(environment / "bin" / "python"), "-m", "pip", "--quiet", "--disable-pip-version-check"]
    # An isolated build would download the newest setuptools, without checking its hash. A cached wheel may have been
    # built without `SIGNALS`.
    options = ["--require-hashes", "--no-build-isolation", "--no-binary=staticx", "--no-cache-dir"]
    for path in REQUIREMENTS:
        subprocess.run([*pip, "install", *options, "-r", str(path)], check=True, env=variables)


def _succeeds(command: Sequence[str]) -> bool:
    return subprocess.run(command, check=False, capture_output=True).returncode == 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
