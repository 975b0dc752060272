"""Isolates the test process, and every program that it starts, from the user's shell, terminal and home folder."""

from __future__ import annotations

import locale
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from captf_runtime.testing import programs

#: The only variables that tests inherit. A new setting of the tests gets the prefix CAPTF_.
_INHERITED = (
    # The settings in tests/README.md.
    *("CAPTF_*", "CI", "KUBEBUILDER_ASSETS", "ON_REQUEST", "UPDATE_GOLDEN"),
    *("GODEBUG", "GOGC", "GOMAXPROCS", "GOMEMLIMIT"),
    # The settings of Python and of the test tools.
    *("LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE", "PYTHONHASHSEED", "PYTHONPATH", "TMPDIR"),
    *("COVERAGE_*", "COV_CORE_*", "HYPOTHESIS_*", "PYTEST_*"),
    # The settings for downloads. They use HTTPS, so no other proxy is needed.
    *("HTTPS_PROXY", "https_proxy", "PIP_*", "SSL_CERT_DIR", "SSL_CERT_FILE"),
)
#: The hosts of the tests' own servers, and the reserved domains that tests use as examples.
_NO_PROXY = "127.0.0.1,::1,localhost,.example,.invalid,.svc,.test,example.com"
_LOCALE = "en_US.UTF-8" if sys.platform == "darwin" else "C.UTF-8"
#: The binaries that version managers often replace with a shim, and the arguments that test each one.
_VERSION_COMMANDS = {"terraform": ["version"], "tofu": ["version"], "kubectl": ["version", "--client"]}


def isolated_variables(inherited: Mapping[str, str], home: Path) -> dict[str, str]:
    """Return the environment variables of the tests, apart from PATH."""
    variables = {
        name: value
        for name, value in inherited.items()
        if any(fnmatchcase(name, pattern) for pattern in _INHERITED)
    }
    # The tests that set a proxy use the names in lower case, which those in upper case would override.
    if proxy := variables.pop("HTTPS_PROXY", None) or variables.get("https_proxy"):
        variables["https_proxy"] = proxy
        exceptions = inherited.get("NO_PROXY") or inherited.get("no_proxy")
        variables["no_proxy"] = f"{_NO_PROXY},{exceptions}" if exceptions else _NO_PROXY
    return variables | {
        "HOME": str(home),
        "LANG": _LOCALE,
        "TZ": "UTC",
        "CHECKPOINT_DISABLE": "1",
        "GIT_CONFIG_NOSYSTEM": "1",
    }


def isolate_process(home: Path) -> None:
    """Replace this process's variables, locale, time zone and umask. `home` is an empty folder."""
    caches = list(programs.caches())
    assets = os.environ.get(programs.ASSETS_VARIABLE, "")
    # The order is that of `programs.find`, so that a test's shell runs the binary that `require` returns.
    folders = [assets, os.path.dirname(sys.executable), *os.get_exec_path(), *map(str, caches)]
    variables = isolated_variables(os.environ, home)
    os.environ.clear()
    os.environ.update(variables)
    # The readline library exports the terminal's size without updating os.environ.
    os.unsetenv("COLUMNS")
    os.unsetenv("LINES")
    with suppress(locale.Error):  # Without this locale, programs use the C locale, and Python uses UTF-8.
        locale.setlocale(locale.LC_CTYPE, _LOCALE)
    time.tzset()
    os.umask(0o022)
    _share_downloads(caches)
    absolute = dict.fromkeys(os.path.abspath(folder) for folder in folders if folder)
    os.environ["PATH"] = os.pathsep.join(absolute)
    os.environ["PATH"] = os.pathsep.join(_without_shims(folder, home) for folder in absolute)


def _share_downloads(caches: list[Path]) -> None:
    """Link the cache of binaries in the new home folder to the user's, so that each binary is downloaded once."""
    link = next(programs.caches())
    link.parent.mkdir(parents=True)
    for cache in caches:
        with suppress(OSError):
            cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            cache.mkdir(exist_ok=True)
        if os.access(cache, os.W_OK):
            link.symlink_to(cache)
            return


def _without_shims(folder: str, home: Path) -> str:
    """Return a folder of the PATH, or a copy of it without the binaries that need the user's environment."""
    shims = {
        name for name in _VERSION_COMMANDS if shutil.which(name, path=folder) and _fails(folder, name, home)
    }
    if not shims:
        return folder
    copy = home / ".path" / folder.lstrip("/")
    copy.mkdir(parents=True, exist_ok=True)
    for name in set(os.listdir(folder)) - shims:
        if os.path.isfile(program := Path(folder, name)):
            (copy / name).symlink_to(program)
    return str(copy)


def _fails(folder: str, name: str, home: Path) -> bool:
    command = [os.path.join(folder, name), *_VERSION_COMMANDS[name]]
    try:
        subprocess.run(command, cwd=home, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return True
    return False
