"""A restore does not depend on the state that it replaces, and accepts the state of the other runtime."""

from __future__ import annotations

import gzip
import json
import shutil
from pathlib import Path

import pytest
from tests.system.module_image import ModuleImage
from tests.system.places import write_mirror

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

REGISTRIES = {"terraform": "registry.terraform.io", "tofu": "registry.opentofu.org"}
OPENED_BY_BOTH = 'provider["registry.terraform.io/hashicorp/local"]'


def state_with(*providers: str, serial: int = 1) -> bytes:
    """Return a state that has one resource of each provider, named by its position."""
    resources = [
        {
            "module": "module.role",
            "mode": "managed",
            "type": "local_file",
            "name": f"r{index}",
            "provider": f'provider["{provider}"]',
            "instances": [{"schema_version": 0, "attributes": {"id": "x", "filename": "missing"}}],
        }
        for index, provider in enumerate(providers)
    ]
    document = {"version": 4, "terraform_version": "1.6.0", "lineage": "pushed", "serial": serial}
    return json.dumps(document | {"outputs": {}, "resources": resources}, indent=2).encode()


@pytest.fixture(params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def runtime(request: pytest.FixtureRequest) -> str:
    return find_runtime().name if request.param == "default" else request.param


@pytest.fixture
def image(runtime: str, tmp_path: Path) -> ModuleImage:
    """Return an image that has hashicorp/local only from the registry of its runtime."""
    image = ModuleImage(tmp_path, runtime=require(runtime))
    write_mirror(image.directory / "providers")
    [other] = {*REGISTRIES.values()} - {REGISTRIES[runtime]}
    shutil.rmtree(image.directory / "providers" / other)
    return image


def stored_providers(image: ModuleImage) -> list[str]:
    return [resource["provider"] for resource in json.loads(image.state_file.read_bytes())["resources"]]


def test_state_with_a_provider_that_the_image_lacks_can_be_replaced(image: ModuleImage, runtime: str) -> None:
    image.state_file.write_bytes(state_with("example.com/test/absent"))
    assert image.run("plan").error["step"] == "init"
    [other] = {*REGISTRIES.values()} - {REGISTRIES[runtime]}

    restored = image.run("restore", image.backup(gzip.compress(state_with(f"{other}/hashicorp/local"))))
    assert restored.exit == 0, restored.log
    assert stored_providers(image) == [OPENED_BY_BOTH]
    planned = image.run("plan")
    assert planned.exit == 0, planned.log


def test_state_of_the_other_runtime_can_be_the_first_state(image: ModuleImage, runtime: str) -> None:
    [other] = {*REGISTRIES.values()} - {REGISTRIES[runtime]}
    restored = image.run("restore", image.backup(gzip.compress(state_with(f"{other}/hashicorp/local"))))
    assert restored.exit == 0, restored.log
    assert stored_providers(image) == [OPENED_BY_BOTH]


def test_destroy_stores_an_edit_that_removes_the_resource_of_such_a_provider(
    image: ModuleImage, runtime: str
) -> None:
    local = f"{REGISTRIES[runtime]}/hashicorp/local"
    image.state_file.write_bytes(state_with(local, "example.com/test/absent"))
    edit = image.backup(gzip.compress(state_with(local, serial=2)))
    destroyed = image.run("destroy", edit, "--store-edit", image.existing_state())
    assert destroyed.exit == 0, destroyed.log
    assert stored_providers(image) == []
