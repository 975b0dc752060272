"""Finds or installs the Kubernetes and Terraform binaries that tests need.

    find("kubectl")                 # Returns a path or None.
    require("terraform", "tofu")    # Returns the path of either one, and installs one if both are missing.

The search order is the directory in `KUBEBUILDER_ASSETS`, the PATH, and the user's cache. Missing binaries are
downloaded from conda-forge and verified against the hashes in `programs.json`. On a platform that this file does not
list, the newest matching builds are used and verified against the channel's hashes.

`python -m captf_runtime.testing.programs` installs all missing binaries and prints their paths.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path

from captf_runtime.extras import install_command
from captf_runtime.testing.conda import CHANNEL as CHANNEL
from captf_runtime.testing.conda import Build as Build
from captf_runtime.testing.conda import PackageNotFoundError, install_binaries, run_in_child
from captf_runtime.testing.conda import newest as newest

ASSETS_VARIABLE = "KUBEBUILDER_ASSETS"
LOCK = Path(__file__).with_name("programs.json")
PACKAGES = {
    "etcd >=3.4": ("etcd",),
    "kubernetes-server 1.34.*": ("kube-apiserver", "kube-controller-manager"),
    "kubernetes-client 1.34.*": ("kubectl",),
    "opentofu >=1.11": ("tofu",),
}
"""Maps each conda package specification to the binaries that are extracted from the package."""

#: The binaries that conda-forge does not build for a platform in any supported version.
_NOT_BUILT = {
    "linux-aarch64": {"etcd", "kube-apiserver", "kube-controller-manager", "kubectl"},
    "osx-64": {"kube-apiserver", "kube-controller-manager", "kubectl"},
}
_ENVTEST_BINARIES = frozenset({"etcd", "kube-apiserver", "kubectl"})
_HOMEBREW_FORMULAS = {"etcd": "etcd", "kubectl": "kubernetes-cli", "tofu": "opentofu"}


class ProgramMissing(RuntimeError):
    """A binary is missing and cannot be installed. The message gives the reason and the next step."""


def find(*names: str) -> Path | None:
    """Return the first executable on the search path that has one of these names, or `None`."""
    places = [os.environ.get(ASSETS_VARIABLE, ""), *os.get_exec_path(), *map(str, caches())]
    for place in filter(None, places):
        for name in names:
            if found := shutil.which(name, path=place):
                return Path(found).absolute()
    return None


def require(*names: str) -> Path:
    """Return the same path as `find`, and install the binary first if it is missing.

    Raises:
        ProgramMissing: The binary cannot be installed.
    """
    found = find(*names)
    if found is None:
        install([name for programs in PACKAGES.values() for name in programs if name in names])
        found = find(*names)
    if found is None:
        raise ProgramMissing(f"{' or '.join(names)} was not found. {_advice(names)}")
    return found


def install(names: Iterable[str]) -> None:
    """Install the binaries that are not yet in the cache.

    Several processes may call this function concurrently. Each binary is installed atomically. If the channel lacks
    some of the binaries, the others are still installed, and the error names only the missing ones.

    Raises:
        ProgramMissing: The channel is unreachable or has no build, a download is corrupt, or the disk is full.
    """
    names = list(names)
    try:
        import rattler
    except ImportError:
        raise ProgramMissing(
            f"Downloading binaries requires the dev extra: run {install_command('dev')}\n{_advice(names)}"
        ) from None
    folder = None
    try:
        folder = _writable_cache()
        with (folder / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for left in folder.glob("download-*"):
                shutil.rmtree(left)
            if missing := _missing_in(folder, names):
                with tempfile.TemporaryDirectory(prefix="download-", dir=folder) as downloads:
                    _fetch(missing, str(rattler.Subdir.current()), folder, Path(downloads))
    except OSError as error:
        failed = (folder and _missing_in(folder, names)) or names
        raise ProgramMissing(f"cannot install {', '.join(failed)}: {error}. {_advice(failed)}") from error


def _missing_in(folder: Path, names: Sequence[str]) -> list[str]:
    return [name for name in names if not os.access(folder / name, os.X_OK)]


def _advice(names: Sequence[str]) -> str:
    """Return instructions for installing these binaries manually."""
    advice = f"Put {', '.join(names)} on the PATH or in the directory that {ASSETS_VARIABLE} names."
    if sys.platform == "darwin" and all(name in _HOMEBREW_FORMULAS for name in names):
        formulas = " ".join(_HOMEBREW_FORMULAS[name] for name in names)
        return f"{advice}\nWith Homebrew, run:\n  brew install {formulas}"
    if _ENVTEST_BINARIES.intersection(names):
        advice += (
            "\nsetup-envtest downloads etcd, kube-apiserver and kubectl for Linux and macOS:\n"
            "  go install sigs.k8s.io/controller-runtime/tools/setup-envtest@latest\n"
            f'  export {ASSETS_VARIABLE}="$(setup-envtest use 1.34.x -p path)"'
        )
    if "kube-controller-manager" in names:
        advice += (
            "\nsetup-envtest does not include kube-controller-manager. Build it in a checkout of Kubernetes 1.34:\n"
            "  make WHAT=cmd/kube-controller-manager  # writes to _output/bin\n"
            "Tests that use ApiServer(controllers=False) do not need it."
        )
    return advice


# The cache


def caches() -> Iterator[Path]:
    """Yield the cache directories in order of preference. Their name changes with the lock file."""
    name = f"programs-{sha256(LOCK.read_bytes()).hexdigest()[:12]}"
    if base := os.environ.get("XDG_CACHE_HOME"):
        yield Path(base, "captf", name)
    home = Path(os.path.expanduser("~"))
    if home.is_absolute():
        yield home / ("Library/Caches" if sys.platform == "darwin" else ".cache") / "captf" / name
    # The fallback for a user without a home directory. It is skipped if another user could put binaries there.
    shared = Path(tempfile.gettempdir(), f"captf-{os.getuid()}", name)
    try:
        found = shared.parent.lstat()
    except OSError:
        found = None
    if found is None or (found.st_uid == os.getuid() and not stat.S_IMODE(found.st_mode) & 0o022):
        yield shared


def _writable_cache() -> Path:
    problem = OSError("there is no writable cache directory")
    for folder in caches():
        try:
            folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            folder.mkdir(exist_ok=True)
            with tempfile.TemporaryFile(dir=folder):
                return folder
        except OSError as error:
            problem = error
    raise problem


# Downloads


def _fetch(names: Sequence[str], platform: str, folder: Path, downloads: Path) -> None:
    """Install the binaries that the channel has, and then raise `PackageNotFoundError` if it lacks any."""
    binaries = {}
    unavailable = []
    for spec, programs in PACKAGES.items():
        wanted = [name for name in programs if name in names]
        if not wanted:
            continue
        if build := _find_build(spec, platform, downloads):
            binaries[build] = wanted
        else:
            unavailable.append(spec)
    if binaries:
        available = ", ".join(name for wanted in binaries.values() for name in wanted)
        print(f"installing {available} into {folder} (the first time only)", file=sys.stderr)
        run_in_child(
            install_binaries, binaries, channel=CHANNEL, platform=platform, folder=folder, downloads=downloads
        )
    if unavailable:
        raise PackageNotFoundError(f"{CHANNEL} has no {' or '.join(unavailable)} for {platform}")


def _find_build(spec: str, platform: str, cache: Path) -> Build | None:
    """Return the locked build of a package, otherwise the channel's newest, or `None` if the channel has none."""
    if builds := locked().get(platform):
        return builds[spec]
    if _NOT_BUILT.get(platform, set()).intersection(PACKAGES[spec]):
        return None
    try:
        return run_in_child(newest, platform, [spec], cache, CHANNEL)[spec]
    except PackageNotFoundError:
        return None


def locked() -> dict[str, dict[str, Build]]:
    """Return the conda packages that `programs.json` pins, by platform and package specification."""
    return {
        platform: {spec: Build(**build) for spec, build in builds.items()}
        for platform, builds in json.loads(LOCK.read_text()).items()
    }


def _lock() -> None:
    """Rewrite the lock file with the newest builds, for each platform that has all packages."""
    builds = {}
    with tempfile.TemporaryDirectory() as cache:
        for platform in ("linux-64", "linux-aarch64", "osx-64", "osx-arm64"):
            try:
                found = run_in_child(newest, platform, list(PACKAGES), Path(cache), CHANNEL)
            except PackageNotFoundError as error:
                print(f"Skipping {platform}: {error}", file=sys.stderr)
            else:
                builds[platform] = {spec: asdict(build) for spec, build in found.items()}
    LOCK.write_text(json.dumps(builds, indent=1) + "\n")


def main() -> None:
    """Install the missing binaries and print the path of each binary."""
    if sys.argv[1:] == ["--lock"]:
        _lock()
        return
    wanted = [
        ("terraform", "tofu") if name == "tofu" else (name,) for names in PACKAGES.values() for name in names
    ]
    try:
        if missing := [names[-1] for names in wanted if find(*names) is None]:
            install(missing)
    except ProgramMissing as error:
        sys.exit(str(error))
    for names in wanted:
        print(require(*names))


if __name__ == "__main__":
    main()
