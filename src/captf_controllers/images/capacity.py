"""Parses the image labels that describe the machines of a module. `captf module build` validates them the same way.

The labels of an image are read once for each change of the template.
"""

from __future__ import annotations

import re
from typing import Final, get_args

import msgspec

from captf_controllers.api.templates import Architecture
from captf_runtime.objects import Object, is_label_key

#: The maximum length of each label.
MAX_LENGTH: Final = 4096
_QUANTITY: Final = re.compile(r"([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][+-]?[0-9]{1,2})?")


def parse_capacity(label: str) -> Object:
    """Return the resource quantities in an `io.captf.capacity` label.

    Raises:
        ValueError: The label is invalid. The message continues a sentence whose subject is the label.
    """
    capacity = _json_object(label, '{"cpu":"4","memory":"16Gi"}')
    for name, quantity in capacity.items():
        if not is_label_key(name):
            raise ValueError("must have resource names such as cpu or nvidia.com/gpu")
        if not isinstance(quantity, (str, int)) or not _QUANTITY.fullmatch(str(quantity)):
            raise ValueError(f"must have a quantity such as 4, 500m or 16Gi for {name}")
    return {name: str(quantity) for name, quantity in capacity.items()}


def parse_node_info(label: str) -> Object:
    """Return the platform in an `io.captf.node-info` label.

    Raises:
        ValueError: The label is invalid. The message continues a sentence whose subject is the label.
    """
    info = _json_object(label, '{"architecture":"arm64","operatingSystem":"linux"}')
    if info.keys() - {"architecture", "operatingSystem"}:
        raise ValueError("may have only the keys architecture and operatingSystem")
    if "architecture" in info and info["architecture"] not in get_args(Architecture):
        raise ValueError(f"must have one of the architectures {', '.join(get_args(Architecture))}")
    system = info.get("operatingSystem", "linux")
    if not isinstance(system, str) or not 1 <= len(system) <= 64:
        raise ValueError("must have an operating system of 1 to 64 characters")
    return info


def _json_object(label: str, example: str) -> Object:
    if len(label) > MAX_LENGTH:
        raise ValueError(f"must have at most {MAX_LENGTH} characters")
    try:
        parsed = msgspec.json.decode(label)
    except (msgspec.DecodeError, RecursionError):
        parsed = None
    if not parsed or not isinstance(parsed, dict):
        raise ValueError(f"must be a JSON object such as {example}")
    return parsed
