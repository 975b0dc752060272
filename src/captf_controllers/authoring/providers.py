"""Collecting a module's providers as an unpacked filesystem mirror."""

from __future__ import annotations

import re
import shutil
import zipfile
from collections.abc import Collection
from pathlib import Path

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.binaries import Binary
from captf_controllers.authoring.contents import LOCK_FILE, temporary_root
from captf_controllers.authoring.runtime import Runtime


def fetch_providers(runtime: Runtime, module: Path, data: Path) -> None:
    """Download the providers for this machine to `data/providers`, using the lock file and the CLI configuration."""
    with temporary_root(module) as root:
        runtime.run(root, data, "init", "-input=false")


def required_providers(runtime: Runtime, module: Path) -> set[str] | None:
    """Return the addresses of the providers that a module and its called modules need, as `host/namespace/type`.

    Return None if the runtime cannot load the module.
    """
    with temporary_root(module) as root:
        # With a lock file, `providers` fails until the locked providers are installed.
        (root / LOCK_FILE).unlink(missing_ok=True)
        environment = {"TF_DATA_DIR": str(root / "data")}
        runtime.attempt(root, "get", environment=environment)
        done = runtime.attempt(root, "providers", environment=environment)
    return None if done.returncode else set(re.findall(r"provider\[([^]]+)]", done.stdout.lower()))


def install_providers(runtime: Runtime, module: Path, target: Path, architecture: str) -> list[Binary]:
    """Download and unpack the providers for one architecture, and return their binaries.

    Raises:
        AuthoringError: The download failed.
    """
    with temporary_root(module) as root:
        data = root / "data"
        mirror = data / "providers"
        if runtime.runs_here:
            fetch_providers(runtime, module, data)
        elif runtime.local:  # It must be the same product, because each has its own default registry.
            runtime.local.run(root, data, "get")
            runtime.local.run(
                root, data, "providers", "mirror", f"-platform=linux_{architecture}", str(mirror)
            )
        else:
            raise AuthoringError(
                f"{runtime.path} does not run on this machine. Install {runtime.command} to download the "
                f"providers, or specify a mirror for linux_{architecture} with --providers."
            )
        return copy_providers(mirror, target, architecture)


def copy_providers(
    mirror: Path, target: Path, architecture: str, only: Collection[str] | None = None
) -> list[Binary]:
    """Copy the providers for one architecture from a packed or unpacked mirror, and return their binaries.

    Args:
        only: The addresses of the providers to copy. None copies all.

    Raises:
        AuthoringError: The directory is not a mirror, or a provider is damaged or missing for the architecture.
    """
    platform = f"linux_{architecture}"
    target.mkdir(parents=True)
    providers = sorted(path for path in mirror.glob("*/*/*") if path.is_dir())
    if not providers and any(mirror.glob("[!.]*")):
        raise AuthoringError(
            f"{mirror} is not a provider mirror. Specify the directory that contains HOST/NAMESPACE/TYPE."
        )
    binaries = []
    for provider in providers:
        address = provider.relative_to(mirror)
        if only is not None and address.as_posix().lower() not in only:
            continue
        for directory in provider.glob(f"*/{platform}"):
            shutil.copytree(directory, target / directory.relative_to(mirror))
        for packed in provider.glob(f"terraform-provider-*_*_{platform}.zip"):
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
            raise AuthoringError(
                f"The mirror has no {address} for {platform}. "
                f"Run: terraform providers mirror -platform={platform} DIR"
            )
        for binary in found:
            binary.path.chmod(0o755)
        binaries += found
    return binaries
