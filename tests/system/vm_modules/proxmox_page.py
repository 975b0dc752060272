"""The commands of docs/proxmox.md, and what their tests need from a Proxmox cluster."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Protocol

from tests.support.paths import REPOSITORY
from tests.support.runbooks import examples_of, runbooks_of

RUNBOOKS = runbooks_of(REPOSITORY / "docs/proxmox.md")


class Nodes(Protocol):
    """A Proxmox cluster with the nodes `pve1` and `pve2`.

    Attributes:
        settings: The commands of step 3.
        files: The files of step 2.
        mirror: The provider mirror, or None for the registry.
        runtime: The runtime that the provider needs, or None for the default one.
    """

    settings: str
    files: dict[str, str]
    mirror: Path | None
    runtime: Path | None

    def vms(self) -> dict[str, str]:
        """Return the node of each VM, by the VM's name."""

    def files_on_storage(self) -> list[str]:
        """Return the names of the snippets, and of any disk that has no VM."""

    def fail_over(self, source: str, target: str) -> None:
        """Move the only VM to another node, and turn its first node off."""


def write_command() -> str:
    """Return the command that writes the Cluster's file, as step 6 derives it from the tutorial.

    A comment replaces the download of the network plugin.
    """
    command = runbooks_of(REPOSITORY / "docs/tutorial-module.md")["write"]
    variables = examples_of(REPOSITORY / "docs/proxmox.md")["variables"]
    (replaced,) = re.findall(r"(?m)^    - name: clusterVariables\n(?: .*\n)+", command)
    command = command.replace(replaced, variables).replace("192.168.200.", "192.0.2.")
    return re.sub(r"(?m)^\$\(curl .*", "    # The plugin's manifest", command)
