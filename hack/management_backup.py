"""The module images in a backup of the tutorial's management cluster. They are in no registry.

`captf backup` writes its files into a folder. The subfolder `images` has one archive for each image, which all of these
files share, because the tag of an image is its digest.
"""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_controllers.backup import folder as backup_folder
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.images import module_images
from captf_controllers.backup.lock import exclusive
from hack.commands import run
from hack.quickstart import QuickstartError

#: An image that `make management` has built.
_LOCAL_IMAGE = re.compile(r"captf\.local/(?P<name>[a-z0-9-]+):(?P<tag>[a-z0-9]+)")


class SavedBackup:
    """One file of `captf backup`, and the archives of the local images that it needs.

    Args:
        path: The file, or a folder, of which the newest file is used.

    Raises:
        QuickstartError: There is no backup, or it is damaged.
    """

    def __init__(self, path: Path) -> None:
        try:
            self.file = backup_folder.choose_file(path)
            objects = backup_folder.read_file(self.file).objects
        except BackupError as error:
            raise QuickstartError(str(error)) from None
        local = filter(None, map(_LOCAL_IMAGE.fullmatch, module_images(objects)))
        self._archives = {
            found[0]: self.file.parent / "images" / f"{found['name']}-{found['tag']}.tar" for found in local
        }

    def save_images(self, node: str) -> None:
        """Write the missing archives from Docker's images.

        Args:
            node: The container of the kind node, for the error message.

        Raises:
            QuickstartError: Docker lacks an image. The others are saved first. Or another run is still saving images.
        """
        if all(archive.exists() for archive in self._archives.values()):
            return
        try:
            with exclusive(self.file.parent / ".images.lock"):
                self._save_missing_images(node)
        except BackupError as error:
            raise QuickstartError(str(error)) from None

    def _save_missing_images(self, node: str) -> None:
        commands = []
        for image, archive in self._archives.items():
            archive.parent.mkdir(mode=0o700, exist_ok=True)
            if archive.exists():
                continue
            if _is_in_docker(image):
                _save(image, archive)
            else:
                export = f"docker exec {node} ctr --namespace k8s.io images export - {image}"
                commands.append(f"  {export} | docker load")
        if commands:
            problem = (
                f"The objects are saved in {shlex.quote(str(self.file))}, but Docker lacks module images that a "
                "destroy needs. Copy them back from the kind node, and repeat the backup:"
            )
            raise QuickstartError("\n".join([problem, *commands]))

    def load_images(self) -> tuple[list[str], list[str]]:
        """Load the images that Docker lacks. Return the images that Docker now has, and those that are lost."""
        present: list[str] = []
        lost: list[str] = []
        for image, archive in self._archives.items():
            if archive.exists() and not _is_in_docker(image):
                run("docker", "load", "--quiet", "--input", archive)
            (present if _is_in_docker(image) else lost).append(image)
        return present, lost


def _is_in_docker(image: str) -> bool:
    return bool(run("docker", "images", "--quiet", image).strip())


def _save(image: str, archive: Path) -> None:
    """Write an archive that appears only when it is complete, because later backups rely on it."""
    with TemporaryDirectory(prefix=".partial-", dir=archive.parent) as scratch:
        partial = Path(scratch, archive.name)
        run("docker", "save", "--output", partial, image)
        with partial.open("rb") as file:
            os.fsync(file.fileno())
        partial.replace(archive)
