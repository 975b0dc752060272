"""A Job writes the files of the state's `local_file` resources again, unless that could stop a destroy."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import FakeImage, change

from captf_controllers.runner.log import Log
from captf_controllers.runner.state.local_files import restore_files

BLOCK = 'resource "local_file" "a" {\n%s\n}\nresource "hv_vm" "b" {\nlifecycle { prevent_destroy = true }\n}'


def state(*attributes: dict[str, object]) -> dict[str, Any]:
    instances = [{"attributes": one} for one in attributes]
    resource = {"mode": "managed", "type": "local_file", "name": "a", "instances": instances}
    return {"version": 4, "serial": 1, "lineage": "x", "resources": [resource]}


def restored(folder: Path, *attributes: dict[str, object], body: str = "") -> dict[str, bytes]:
    """Return all files in the folder. The root module is in `root`, and has a file and a link to its parent."""
    root = folder / "root"
    root.mkdir()
    (root / "packed").write_text("packed")
    (root / "link").symlink_to(folder)
    restore_files(root, [BLOCK % body], lambda: state(*attributes), Log())
    (root / "link").unlink()
    assert (root / "packed").read_text() == "packed"
    files = (path for path in folder.rglob("*") if path.is_file() and path.name != "packed")
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in files}


def test_files_get_their_content_and_mode_despite_an_error_of_another(tmp_path: Path) -> None:
    assert restored(
        tmp_path,
        {"filename": "packed/below", "content": "x"},
        {"filename": "bad", "content_base64": "x"},
        {"filename": "./keys/admin", "content": None, "content_base64": "/wA=", "file_permission": "0400"},
        {"filename": str(tmp_path / "root/empty"), "content": ""},
        body="lifecycle { prevent_destroy = false }",
    ) == {"root/keys/admin": b"\xff\x00", "root/empty": b""}
    assert (tmp_path / "root/keys/admin").stat().st_mode & 0o777 == 0o400


@pytest.mark.parametrize(
    "filename",
    [
        *("packed", "../outside", "link/outside", ""),
        *("next.tf", "a/../x.auto.tfvars", "terraform.tfvars", ".terraform/a", "errored.tfstate/a"),
    ],
)
def test_path_must_be_new_and_below_the_root_and_not_terraforms_own(tmp_path: Path, filename: str) -> None:
    assert restored(tmp_path, {"filename": filename, "content": "x"}) == {}


def test_copy_of_a_source_is_not_restored(tmp_path: Path) -> None:
    assert restored(tmp_path, {"filename": "a", "content": None, "source": "packed"}) == {}


@pytest.mark.parametrize(
    "body", ['provisioner "local-exec" {\nwhen = destroy\n}', "lifecycle {\nprevent_destroy = true\n}"]
)
def test_file_that_could_stop_a_destroy_is_not_restored(tmp_path: Path, body: str) -> None:
    assert restored(tmp_path, {"filename": "a", "content": "x"}, body=body) == {}


def test_destroy_has_the_file_of_the_apply(tmp_path: Path) -> None:
    image = FakeImage(tmp_path)
    (tmp_path / "module/main.tf").write_text(BLOCK % "")
    image.state_file.write_text(json.dumps(state({"filename": "./leave.sh", "content": "exit 0"})))
    image.script("plan", "[ -x leave.sh ] || exit 1")
    assert image.run("destroy", image.existing_state()).exit == 0


def test_new_content_of_a_restored_file_needs_no_approval(tmp_path: Path) -> None:
    image = FakeImage(tmp_path)
    file = change("local_file.a", "delete", "create", before={"content": "a"}, after={"content": "b"})
    image.plan(file | {"type": "local_file", "provider_name": "registry.terraform.io/hashicorp/local"})
    assert image.run("apply", "--guard-deletes", "--inputs-hash=h").exit == 0
