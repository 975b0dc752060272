"""The providers that the root module declares for its `import` blocks."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from captf_controllers.runner.terraform.import_blocks import prepare_import_blocks

BACKEND = {"backend": {"http": {}}}
IMPORTS = [
    {"to": "module.role.libvirt_domain.vm[0]", "id": "a"},
    {"to": 'module.role.module.disk["a_b.c"].libvirt_volume.root', "id": "b"},
    {"to": "module.role.google_compute_network.main", "id": "c"},
]


def prepared(directory: Path, operation: str) -> dict[str, object]:
    for address in ("dmacvicar/libvirt", "hashicorp/google-beta"):
        (directory / "providers/registry.opentofu.org" / address).mkdir(parents=True)
    main = directory / "main.tf.json"
    main.write_text(json.dumps({"terraform": BACKEND, "import": IMPORTS}))
    prepare_import_blocks(main, operation, directory / "providers")
    return json.loads(main.read_text())


@pytest.mark.parametrize("operation", ["apply", "plan"])
def test_root_module_requires_only_providers_that_the_image_has(tmp_path: Path, operation: str) -> None:
    required = {
        "libvirt": {"source": "registry.opentofu.org/dmacvicar/libvirt"},
        "google": {"source": "terraform.io/builtin/terraform"},
    }
    expected = {"terraform": BACKEND | {"required_providers": required}, "import": IMPORTS}
    assert prepared(tmp_path, operation) == expected


@pytest.mark.parametrize("operation", ["destroy", "refresh", "drift"])
def test_other_operations_import_nothing(tmp_path: Path, operation: str) -> None:
    assert prepared(tmp_path, operation) == {"terraform": BACKEND}
