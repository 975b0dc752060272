"""Checking that a Terraform, OpenTofu or provider binary can start in an image."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from elftools.common.exceptions import ELFError
from elftools.elf.elffile import ELFFile

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.oci.base_image import BaseImage

_ARCHITECTURES = {"EM_X86_64": "amd64", "EM_AARCH64": "arm64"}


class Binary(NamedTuple):
    """A Linux executable. `loader` is the path of its dynamic loader, or empty if it is statically linked."""

    path: Path
    architecture: str
    loader: str

    @classmethod
    def inspect(cls, path: Path) -> Binary:
        """Read the ELF header of a file.

        Raises:
            AuthoringError: The file is not a Linux executable for a supported architecture.
        """
        with suppress(ELFError), path.open("rb") as file:
            elf = ELFFile(file)
            if elf["e_machine"] in _ARCHITECTURES:
                loaders = (segment.data() for segment in elf.iter_segments("PT_INTERP"))
                loader = next(loaders, b"").partition(b"\0")[0].decode()
                return cls(path, _ARCHITECTURES[elf["e_machine"]], loader)
        raise AuthoringError(
            f"{path.name} is not a Linux binary for amd64 or arm64. Use its release for Linux."
        )

    def require_loader(self, base: BaseImage | None) -> None:
        """Raise `AuthoringError` if the binary is dynamically linked and the base image lacks its loader."""
        if self.loader and base is None:
            raise AuthoringError(
                f"{self.path.name} is dynamically linked and needs a libc. Use its statically linked release, "
                "or build with --base IMAGE, for example --base debian:bookworm-slim."
            )
        if self.loader and base is not None and not base.may_contain(self.loader):
            raise AuthoringError(
                f"{self.path.name} needs {self.loader}, which {base.reference} does not contain. "
                "Choose a --base image with the same libc, or use a statically linked release."
            )
