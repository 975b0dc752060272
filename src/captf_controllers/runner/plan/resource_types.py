"""Decides whether creating a Terraform resource has real effects, or only adds an entry to the state."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from captf_controllers.runner.plan.provider_table import STATE_ONLY_PROVIDERS

_INDEX = re.compile(r'\[(?:"(?:[^"\\]|\\.)*"|\d+)\]')
_MODULES = re.compile(r"^(?:module\.[^.]+\.)*")
_RESOURCE_HEADER = re.compile(r'^\s*resource\s+"?([\w-]+)"?\s+"?([\w-]+)"?', re.MULTILINE)
_PROVISIONER = re.compile(r'\bprovisioner\s+"?[\w-]+"?\s*\{|"provisioner"\s*:')
_ANY_RESOURCE = "*"


def without_keys(address: str) -> str:
    """Return the address of an instance's block in the configuration, such as `module.a.aws_instance.b`."""
    return _INDEX.sub("", address)


def block_of(address: str) -> list[str]:
    """Return the parts of an address without its modules and keys, such as `["data", "aws_ami", "base"]`."""
    return _MODULES.sub("", without_keys(address)).split(".")


def is_data_source(address: str) -> bool:
    return block_of(address)[0] == "data"


class SideEffects:
    """Knows which resources of a configuration have provisioners. The files are read on first use."""

    def __init__(self, directories: Iterable[Path]) -> None:
        self._directories = list(directories)
        self._provisioned: set[str] | None = None

    def outside_state(self, address: str) -> bool:
        """Return whether creating the resource at `address` may change something outside the state."""
        block = ".".join(block_of(address)[-2:])
        if block.partition("_")[0] not in STATE_ONLY_PROVIDERS:
            return True
        if self._provisioned is None:
            self._provisioned = {name for folder in self._directories for name in _provisioned(folder)}
        return not self._provisioned.isdisjoint((block, _ANY_RESOURCE))


def _provisioned(directory: Path) -> Iterator[str]:
    """Yield `<type>.<name>` of each resource with a provisioner, or `*` where a file does not show which one has it."""
    for path in directory.rglob("*"):
        if not path.name.endswith((".tf", ".tofu", ".tf.json", ".tofu.json")):
            continue
        try:
            text = path.read_text("utf-8", "replace")
        except OSError:
            continue  # The runtime cannot read the file either.
        before_first, *parts = _RESOURCE_HEADER.split(text)
        if _PROVISIONER.search(before_first):
            yield _ANY_RESOURCE
        for type_, name, body in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            if _PROVISIONER.search(body):
                yield f"{type_}.{name}"
