"""The shipped machine modules contain the `cloud-init.tf` of the scaffold."""

from __future__ import annotations

from tests.support.paths import REPOSITORY

from captf_controllers.authoring.scaffolding.cloud_init import CLOUD_INIT_FILE, cloud_init_file


def test_shipped_modules_have_the_text_of_the_scaffold() -> None:
    copies = REPOSITORY.glob(f"examples/modules/*/machine/{CLOUD_INIT_FILE}")
    assert {copy.read_text() for copy in copies} == {cloud_init_file(interfaces="local.interface_count")}


def test_shipped_modules_share_their_user_data_file() -> None:
    libvirt, proxmox = REPOSITORY.glob("examples/modules/*/machine/user-data.tf")
    assert libvirt.read_text() == proxmox.read_text()
