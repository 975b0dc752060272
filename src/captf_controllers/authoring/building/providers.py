"""Collecting a module's providers as an unpacked filesystem mirror."""

from __future__ import annotations

import glob
import re
import shutil
import zipfile
from collections.abc import Collection, Mapping
from pathlib import Path

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.binaries import Binary
from captf_controllers.authoring.building.download_root import download_root
from captf_controllers.authoring.checking.lock_file import LOCK_FILE
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.runner.state.registries import OPENTOFU_REGISTRY, TERRAFORM_REGISTRY


def fetch_providers(
    runtime: Runtime, module: Path, data: Path, mirror: Path | None = None, values: Mapping[str, object] = {}
) -> None:
    """Install the providers for this machine in `data/providers`, in the versions of the lock file.

    They come from `mirror`, or else from the sources in the user's CLI configuration. `values` has the variables
    that select called modules.
    """
    with download_root(runtime, module, data, values) as root:
        root.run("init", "-input=false", *([f"-plugin-dir={mirror.absolute()}"] if mirror else []))


def required_providers(runtime: Runtime, module: Path) -> set[str]:
    """Return the addresses of the providers that a module and its called modules need, as `host/namespace/type`.

    Raises:
        AuthoringError: The runtime is not installed or cannot load the module.
    """
    if runtime.local is None:
        raise AuthoringError(f"{runtime.command} is not installed on this machine.")
    with download_root(runtime.local, module) as root:
        # With a lock file, `providers` fails until the locked providers are installed.
        (root.directory / LOCK_FILE).unlink(missing_ok=True)
        root.run("get")
        return set(re.findall(r"provider\[([^]]+)]", root.run("providers").lower()))


def install_providers(runtime: Runtime, module: Path, target: Path, architecture: str) -> list[Binary]:
    """Download and unpack the providers for one architecture, and return their binaries.

    Raises:
        AuthoringError: The download failed.
    """
    if runtime.local is None:  # It must be the same product, because each has its own default registry.
        raise AuthoringError(
            f"{runtime.path} does not run on this machine. Install {runtime.command} to download the "
            f"providers, or specify a mirror for linux_{architecture} with --providers."
        )
    with download_root(runtime.local, module) as root:
        mirror = root.data / "providers"
        if runtime.runs_here:
            root.run("init", "-input=false")
        else:
            root.run("get")
            root.run("providers", "mirror", f"-platform=linux_{architecture}", str(mirror))
        return copy_providers(mirror, target, architecture)


def copy_providers(
    mirror: Path,
    target: Path,
    architecture: str,
    only: Collection[str] | None = None,
    versions: Mapping[str, str] = {},
    *,
    tofu: bool = False,
) -> list[Binary]:
    """Copy the providers for one architecture from a packed or unpacked mirror, and return their binaries.

    A module gets the versions of the mirror, but a wrapper with `captf-workdir` keeps its lock file's versions.

    Args:
        only: The addresses of the providers to copy. None copies all.
        versions: The locked version by address. All versions of the other providers are copied.
        tofu: Whether the copy is for OpenTofu.

    Raises:
        AuthoringError: The directory is not a mirror, or a provider is damaged or missing for the architecture.
    """
    target.mkdir(parents=True)
    providers = sorted(path for path in mirror.glob("*/*/*") if path.is_dir())
    if not providers and any(mirror.glob("[!.]*")):
        raise AuthoringError(
            f"{mirror} is not a provider mirror. Specify the directory that contains HOST/NAMESPACE/TYPE."
        )
    binaries = []
    for provider in providers:
        for address in _addresses_served_by(provider, mirror, tofu=tofu):
            if only is None or address.as_posix().lower() in only:
                binaries += _copy_provider(provider, target, address, architecture, versions)
    return binaries


def link_for_opentofu(mirror: Path, target: Path) -> Path:
    """Create a mirror in `target` that links to each package of `mirror` under every address that it serves.

    The runtimes follow a link to a package, but not to a folder above it.
    """
    target.mkdir()
    for provider in mirror.glob("*/*/*/"):
        for address in _addresses_served_by(provider, mirror, tofu=True):
            for package in (*provider.glob("*.zip"), *provider.glob("*/*")):
                link = target / address / package.relative_to(provider)
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(package.absolute())
    return target


def _addresses_served_by(provider: Path, mirror: Path, *, tofu: bool) -> list[Path]:
    """Return the addresses under which a runtime gets one folder of a mirror.

    A provider from Terraform's registry also serves OpenTofu if the mirror has no other copy. A mirror therefore keeps
    working after a module has omitted the registry's host.
    """
    address = provider.relative_to(mirror)
    host, *name = address.parts
    for_tofu = Path(OPENTOFU_REGISTRY, *name)
    if tofu and host == TERRAFORM_REGISTRY and not (mirror / for_tofu).is_dir():
        return [address, for_tofu]
    return [address]


def _copy_provider(
    provider: Path, target: Path, address: Path, architecture: str, versions: Mapping[str, str]
) -> list[Binary]:
    """Copy one folder of a mirror to `address` in the target mirror, and return its binaries."""
    platform = f"linux_{architecture}"
    locked = versions.get(address.as_posix().lower())
    version = glob.escape(locked) if locked else "*"
    for directory in provider.glob(f"{version}/{platform}"):
        shutil.copytree(directory, target / address / directory.relative_to(provider))
    for packed in provider.glob(f"terraform-provider-*_{version}_{platform}.zip"):
        try:
            with zipfile.ZipFile(packed) as archive:
                archive.extractall(target / address / packed.name.split("_")[-3] / platform)
        except zipfile.BadZipFile:
            raise AuthoringError(f"{packed} is damaged. Mirror the provider again.") from None
    # If several files have this prefix, the runtime executes the first.
    found = [
        Binary.inspect(path)
        for directory in (target / address).glob("*/*")
        for path in sorted(directory.glob("terraform-provider-*"))[:1]
    ]
    if {binary.architecture for binary in found} != {architecture}:
        wanted = f" in version {locked}, which {LOCK_FILE} selects" if locked else ""
        raise AuthoringError(
            f"The mirror has no {address} for {platform}{wanted}. "
            f"Run: terraform providers mirror -platform={platform} DIR"
        )
    for binary in found:
        binary.path.chmod(0o755)
    return found
