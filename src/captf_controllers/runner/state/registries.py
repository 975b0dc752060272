"""Lets Terraform open a state of OpenTofu.

Both registries publish the same providers, and each runtime writes the name of its own into the state. OpenTofu
translates the name of Terraform's registry itself. Source: `MigrateStateProviderAddresses` in internal/tofumigrate.
"""

from __future__ import annotations

import re
from pathlib import Path

TERRAFORM_REGISTRY = "registry.terraform.io"
OPENTOFU_REGISTRY = "registry.opentofu.org"
#: The address of a resource's provider. The state is edited as text, so that its numbers keep their precision.
_PROVIDER = re.compile(
    rb'(?P<before>"provider":\s*"[\w.-]*provider\[\\")registry\.opentofu\.org(?P<name>/[\w-]+/[\w-]+)(?=\\"\])'
)


def with_image_registries(state: bytes, mirror: Path) -> bytes:
    """Rename each provider in the JSON of a state that the mirror has only from Terraform's registry.

    The other direction would undo `captf state replace-provider` for a return to Terraform, because the Job that
    stores an edit still has the image with OpenTofu.
    """

    def translate(match: re.Match[bytes]) -> bytes:
        name = match["name"].decode()
        if (mirror / (OPENTOFU_REGISTRY + name)).is_dir() or not (
            mirror / (TERRAFORM_REGISTRY + name)
        ).is_dir():
            return match[0]
        return match["before"] + (TERRAFORM_REGISTRY + name).encode()

    return _PROVIDER.sub(translate, state)
