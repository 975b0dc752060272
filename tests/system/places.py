"""A cloud with accounts and regions for real Terraform, whose provider reads its resources.

A server is a file in the folder `<account>.<region>`. The provider is hashicorp/local under another address. A wrapper
around the runtime links the folder of the Job's account and region into the working directory, so a Job in another
place finds no server. The account is the part of the variable `DEMO_TOKEN` before the colon.
"""

from __future__ import annotations

import platform
import sys
from pathlib import Path

import pytest
from hack import local_provider

from captf_controllers.localenv.environment import write_runtime

SERVERS = """
terraform {
  required_providers {
    cloud = { source = "example.com/test/cloud" }
  }
}
variable "region" { default = "east" }
variable "servers" { default = ["a"] }
resource "local_file" "server" {
  provider = cloud
  for_each = toset(var.servers)
  filename = "here/${each.key}"
  content  = "server"
}
"""
_WRAPPER = """#!/bin/sh
region=$(sed -n 's/.*"region": *"\\([a-z]*\\)".*/\\1/p' terraform.tfvars.json)
place={folder}/${{DEMO_TOKEN%%:*}}.${{region:-east}}
mkdir -p "$place" && ln -sfn "$place" here
exec {runtime} "$@"
"""


class Places:
    """The accounts and regions in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def servers(self) -> list[str]:
        """Return each server as `<account>.<region>/<name>`."""
        return sorted(str(path.relative_to(self.folder)) for path in self.folder.glob("*/*"))

    def delete(self, server: str) -> None:
        """Delete a server without Terraform."""
        (self.folder / server).unlink()

    def write_runtime(self, path: Path, binary: Path) -> None:
        """Write a runtime that runs `binary` in the account and region of its Job."""
        inner = path.with_name(f"{path.name}-inner")
        write_runtime(inner, binary)
        path.write_text(_WRAPPER.format(folder=self.folder, runtime=inner))
        path.chmod(0o755)


def write_mirror(mirror: Path) -> None:
    """Create a provider mirror with the cloud's provider, and with hashicorp/local under its own address."""
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        pytest.skip("the provider hashicorp/local is pinned only for Linux on x86-64")
    local_provider.write_mirror(mirror, "example.com/test/cloud")
