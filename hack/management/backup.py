"""The module images in a backup of the tutorial's management cluster. They are in no registry.

`captf backup` writes its files into a folder. The subfolder `images` has one archive for each image, which all of these
files share, because the tag of an image is its digest.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_controllers.backup import folder as backup_folder
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.lock import exclusive
from hack.commands import run
from hack.management.images import LOCAL_IMAGE, Images, is_in_docker, local_images
from hack.quickstart import QuickstartError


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
        self._images = local_images(objects)
        local = filter(None, map(LOCAL_IMAGE.fullmatch, self._images))
        self._archives = {
            found[0]: self.file.parent / "images" / f"{found['name']}-{found['tag']}.tar" for found in local
        }

    def save_images(self, copy_command: Callable[[str], str]) -> None:
        """Write the missing archives from Docker's images.

        Args:
            copy_command: Returns the command that copies an image back into Docker, for the error message.

        Raises:
            QuickstartError: Docker lacks an image. The others are saved first. Or another run is still saving images.
        """
        if all(archive.exists() for archive in self._archives.values()):
            return
        try:
            with exclusive(self.file.parent / ".images.lock"):
                self._save_missing_images(copy_command)
        except BackupError as error:
            raise QuickstartError(str(error)) from None

    def _save_missing_images(self, copy_command: Callable[[str], str]) -> None:
        commands = []
        for image, archive in self._archives.items():
            archive.parent.mkdir(mode=0o700, exist_ok=True)
            if archive.exists():
                continue
            if is_in_docker(image):
                _save(image, archive)
            else:
                commands.append(f"  {copy_command(image)}")
        if commands:
            problem = (
                f"The objects are saved in {shlex.quote(str(self.file))}, but Docker lacks module images that a "
                "destroy needs. Copy them back, and repeat the backup:"
            )
            raise QuickstartError("\n".join([problem, *commands]))

    def load_images(self) -> tuple[Images, list[str]]:
        """Load the images that Docker lacks. Return the images that Docker now has, and those that are lost."""
        lost: list[str] = []
        for image, archive in self._archives.items():
            if archive.exists() and not is_in_docker(image):
                run("docker", "load", "--quiet", "--input", archive)
            if not is_in_docker(image):
                lost.append(image)
        return {image: digests for image, digests in self._images.items() if image not in lost}, lost


def _save(image: str, archive: Path) -> None:
    """Write an archive that appears only when it is complete, because later backups rely on it."""
    with TemporaryDirectory(prefix=".partial-", dir=archive.parent) as scratch:
        partial = Path(scratch, archive.name)
        run("docker", "save", "--output", partial, image)
        with partial.open("rb") as file:
            os.fsync(file.fileno())
        partial.replace(archive)
