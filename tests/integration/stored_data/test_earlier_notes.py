"""A note of missing resources in its first format is read whole."""

from __future__ import annotations

from base64 import b64encode

from captf_controllers.state.not_found_notes import Note, NotedResource, read_note

STORED = b"""{
  "kind": "TerraformMachine",
  "name": "m1",
  "resources": {"module.role.libvirt_domain.main": {"id": "4711", "name": "vm"}}
}"""


def test_note_with_resources_by_address_is_read() -> None:
    note = read_note({"data": {"resources": b64encode(STORED).decode()}})
    vm = NotedResource("module.role.libvirt_domain.main", "vm", "4711")
    assert note == Note("TerraformMachine", "m1", (vm,))
