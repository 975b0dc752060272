"""The tests that each real provider must pass: the stand-in's tests, and a comparison of their schemas.

A folder of a real provider imports all of them, and defines the fixture `platform`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.system.module_image import EXAMPLES
from tests.system.vm_modules.lifecycle import (
    test_vm_gets_its_data_disks_has_no_drift_and_leaves_nothing,
    test_vm_of_the_last_release_has_no_drift_and_is_terminated_once_it_is_deleted,
)
from tests.system.vm_modules.platforms import SCHEMAS, Platform, required_provider
from tests.system.vm_modules.provider import plain_type

from captf_controllers.localenv.environment import find_runtime

__all__ = [
    "test_stand_in_has_the_schema_of_the_real_provider",
    "test_vm_gets_its_data_disks_has_no_drift_and_leaves_nothing",
    "test_vm_of_the_last_release_has_no_drift_and_is_terminated_once_it_is_deleted",
]


def test_stand_in_has_the_schema_of_the_real_provider(platform: Platform, tmp_path: Path) -> None:
    module = shutil.copytree(EXAMPLES / platform.name / "machine", tmp_path / "module")
    mirror = [f"-plugin-dir={platform.mirror}"] if platform.mirror else []
    subprocess.run([find_runtime(), "init", *mirror], cwd=module, check=True)
    # A provider's argument is required unless its environment variable is set.
    command = [find_runtime(), "providers", "schema", "-json"]
    printed = subprocess.check_output(command, cwd=module, env=os.environ | dict(platform.credentials))
    schemas = json.loads(printed)["provider_schemas"]
    [real] = [
        schema for source, schema in schemas.items() if source.endswith(required_provider(platform.name)[0])
    ]

    ours = SCHEMAS[platform.name]
    found = list(differences("provider", ours["provider"], real["provider"]["block"]))
    for section, real_section in (("resources", "resource_schemas"), ("data", "data_source_schemas")):
        for name, members in ours[section].items():
            found += differences(name, members, real[real_section][name]["block"])
    assert not found, "\n".join(found)


def differences(path: str, members: dict[str, Any], real: dict[str, Any]) -> Iterator[str]:
    """Describe where the stand-in's object has something that the real one lacks, or lacks a required attribute."""
    attributes = real.get("attributes", {})
    blocks = real.get("block_types", {})
    names = {key.rpartition(" ")[2] for key in members}
    yield from (
        f"{path}.{name} is required" for name in attributes.keys() - names if attributes[name].get("required")
    )
    for key, shape in members.items():
        modifier, _, name = key.rpartition(" ")
        if modifier == "block" and blocks.get(name, {}).get("nesting_mode") == "list":
            yield from differences(f"{path}.{name}", shape[0], blocks[name]["block"])
        elif name not in attributes:
            yield f"{path}.{name} does not exist"
        elif modifier == "block" and "type" in attributes[name]:
            # Terraform also accepts blocks for a list of objects.
            yield from type_differences(f"{path}.{name}", shape, attributes[name])
        elif not attributes[name].get(modifier or "optional"):
            yield f"{path}.{name} is not {modifier or 'optional'}"
        else:
            yield from type_differences(f"{path}.{name}", shape, attributes[name])


def type_differences(path: str, shape: Any, real: dict[str, Any]) -> Iterator[str]:
    match shape, real:
        case ([dict(members)], {"nested_type": {"nesting_mode": "list"} as nested}) | (
            dict(members),
            {"nested_type": {"nesting_mode": "single"} as nested},
        ):
            yield from differences(path, members, nested)
        case [dict(members)], {"type": ["list", ["object", types]]}:
            # The older SDK does not describe the members of such a list, apart from their types.
            anything = {"required": False, "optional": True, "computed": True}
            attributes = {name: anything | {"type": type_} for name, type_ in types.items()}
            yield from differences(path, members, {"attributes": attributes})
        case _ if "type" not in real or plain_type(shape) != real["type"]:
            yield f"{path} has the type {real.get('type', 'object')}"
