"""Translates the providers of a state between the registries of Terraform and OpenTofu.

Both registries publish the same providers, and each runtime writes the name of its own into the state.
"""

from __future__ import annotations

import re
from pathlib import Path

_REGISTRIES = (b"registry.terraform.io", b"registry.opentofu.org")
#: The address of a resource's provider. The state is edited as text, so that its numbers keep their precision.
_PROVIDER = re.compile(
    rb'(?P<before>"provider":\s*"[\w.-]*provider\[\\")(?P<registry>[a-z.]+)(?P<name>/[\w-]+/[\w-]+)(?=\\"\])'
)


def with_image_registries(state: bytes, mirror: Path) -> bytes:
    """Rename each provider in the JSON of a state that the mirror has only from the other registry."""

    def translate(match: re.Match[bytes]) -> bytes:
        if match["registry"] not in _REGISTRIES:
            return match[0]
        for registry in (match["registry"], *_REGISTRIES):
            if (mirror / (registry + match["name"]).decode()).is_dir():
                return match["before"] + registry + match["name"]
        return match[0]

    return _PROVIDER.sub(translate, state)
