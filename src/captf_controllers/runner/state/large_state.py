"""Runs OpenTofu on a state that may not fit into one Secret.

OpenTofu's `kubernetes` backend stores the state in a single Secret, which holds 1 MiB. Terraform splits the state into
chunks. For a large state the runner does the work of the backend: it takes the lock, downloads the chunks to a file,
runs OpenTofu with the `local` backend, and uploads the file in Terraform's chunk format. The manager, backups and
`captf state` therefore see the same Secrets for both runtimes.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from captf_controllers.runner.state.restoration import MAX_STORED_BYTES, decompress
from captf_controllers.runner.terraform.workspace import write_private
from captf_controllers.runner.text import json_object

#: The compressed size from which the runner stores the state. It leaves room for the growth during one run.
THRESHOLD_BYTES = 900 << 10


def is_large(chunks: Sequence[bytes]) -> bool:
    """Return whether a state with these compressed chunks is too large for OpenTofu's backend."""
    return len(chunks) > 1 or sum(map(len, chunks)) >= THRESHOLD_BYTES


@dataclass(slots=True)
class LocalState:
    """A local copy of a state that is too large for OpenTofu's `kubernetes` backend.

    It also remembers the content of the state Secrets, to detect whether the copy has changed.
    """

    path: Path
    stored: bytes

    @classmethod
    def set_up(cls, root: Path, chunks: Sequence[bytes]) -> LocalState:
        """Write the state to a file, and switch the root module to the `local` backend with that file."""
        local = cls(root.parent / "local.tfstate", decompress(chunks, MAX_STORED_BYTES))
        write_private(local.path, local.stored)
        main = json.loads((root / "main.tf.json").read_bytes())
        main.setdefault("terraform", {})["backend"] = {"local": {"path": str(local.path)}}
        write_private(root / "main.tf.json", json.dumps(main).encode())
        return local

    def needs_upload(self) -> bool:
        """Return whether OpenTofu changed the local state file, so that it must be copied to the state Secrets.

        A file that a crash truncated is never uploaded.
        """
        content = self.path.read_bytes()
        return content != self.stored and json_object(content) is not None
