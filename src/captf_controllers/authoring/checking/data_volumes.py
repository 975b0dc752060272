"""Finds the data volumes of a machine that CAPTF cannot see, and therefore does not protect from health checks."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.checking.provider_table import RESOURCE_TYPES, ResourceType
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.selection import origins_of
from captf_controllers.authoring.reading.syntax import Node
from captf_controllers.capi.health_checks import DATA_DISKS, DISK_VARIABLES

_PROTECTED = frozenset(f"var.{name}" for name in DISK_VARIABLES)
_VOLUME_TYPE = re.compile(r"_(disk|volume)(_v\d)?$")
_SIZE = re.compile(r"(^|_)(size|capacity)(_|$)")
#: An argument that fills a volume with an image, as a boot disk needs.
_CONTENT = re.compile(r"(^|_)(source|image|base|backing|snapshot|template|clone)(_|$)|^create$")


def data_volume_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report the empty volumes and the further disks of a VM that do not follow from one of `DISK_VARIABLES`."""
    for scope in scopes:
        for address, resource_type, block in scope.resources():
            if scope.is_disabled(block):
                continue
            disks = [(f"This disk of {address}", each) for each in _further_disks(resource_type, block)]
            if _is_empty_volume(resource_type, block):
                disks.append((address, block))
            for subject, disk in disks:
                if _PROTECTED.isdisjoint(origins_of(scope, disk, block)):
                    message = (
                        f"{subject} may hold data, and a health check that replaces the Machine would erase it. "
                        f"CAPTF prevents that only if an object sets the variable {DATA_DISKS} to a list of sizes. "
                        'Take the size from that variable, or make the workers stateful: see "Workers with data" '
                        "in the manual."
                    )
                    yield Finding(disk.place, Rule.DATA_VOLUME, message, "note")


def _is_empty_volume(resource_type: str, block: Node) -> bool:
    names = [each.name for each in block.find("*")]
    is_empty = any(map(_SIZE.search, names)) and not any(map(_CONTENT.search, names))
    return is_empty and _VOLUME_TYPE.search(resource_type) is not None


def _further_disks(resource_type: str, vm: Node) -> list[Node]:
    facts = RESOURCE_TYPES.get(resource_type, ResourceType())
    # The first static block is the boot disk. Without one, a dynamic block provides it.
    disks = [*vm.find(facts.disks), *vm.find("dynamic", facts.disks)]
    return [*disks[1:], *vm.find(facts.data_disks), *vm.find("dynamic", facts.data_disks)]
