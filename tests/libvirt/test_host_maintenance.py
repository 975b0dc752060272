"""The host maintenance of docs/machine-health.md, with the shipped modules and a real libvirtd. No guest boots.

The two failure domains are two transports to one libvirtd, so the host "ssh" is turned off by closing its transport.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.libvirt.checks import check_drift
from tests.libvirt.shipped_modules import create, needs_provider, tenant
from tests.support.libvirt_host import Host, remote_uris
from tests.system.tenant import Tenant, Workload

from captf_controllers.api.annotations import REFRESH_REQUESTED_AT, USE_CURRENT
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_runtime.objects import name_of

__all__ = ["tenant"]
pytestmark = needs_provider


@pytest.fixture
def uris(tenant: Tenant, host: Host) -> dict[str, str]:
    """Give the cluster both hosts, and return their URIs."""
    both = remote_uris("10.210.0.2", host.credentials)
    set_hosts(tenant, both)
    return both


def set_hosts(tenant: Tenant, hosts: dict[str, str]) -> None:
    (found,) = tenant.client.list(TERRAFORM_CLUSTER, tenant.namespace)
    cluster = Workload(tenant, TERRAFORM_CLUSTER, name_of(found))
    cluster.set_variables(hosts=dict.fromkeys(found["spec"]["variables"]["hosts"]) | hosts)
    cluster.wait(lambda obj: obj["status"]["exports"] == {"hosts": hosts}, "exports the hosts")


@contextmanager
def ssh_closed(host: Host) -> Iterator[None]:
    keys = host.folder / "authorized_keys"
    content = keys.read_text()
    keys.write_text("")
    try:
        yield
    finally:
        keys.write_text(content)


def retry_destroy(machine: Workload) -> None:
    machine.tenant.captf("retry", "terraformmachine", machine.name)
    machine.wait_deleted()


def test_evacuated_host_destroys_its_machine_and_gets_no_new_one(
    tenant: Tenant, host: Host, uris: dict[str, str]
) -> None:
    old = create(tenant, host, "old", "ssh", {})
    old.wait_ready()
    set_hosts(tenant, {"tls": uris["tls"]})
    with ssh_closed(host):
        old.delete()
        new = create(tenant, host, "new", "", {})
        old.wait_condition("ApplyJobSucceeded", "False/DestroyFailed")
        new.wait_ready()
    assert new.status["failureDomain"] == "tls"
    assert sorted(host.domains()) == ["team_new", "team_old"]
    retry_destroy(old)
    assert (host.domains(), host.volumes()) == (["team_new"], ["team_new-seed.iso", "team_new.qcow2"])
    new.delete()
    new.wait_deleted()


def test_machine_follows_its_host_from_ssh_to_tls(tenant: Tenant, host: Host, uris: dict[str, str]) -> None:
    machine = create(tenant, host, "moved", "ssh", {})
    machine.wait_ready()
    with ssh_closed(host):
        set_hosts(tenant, uris | {"ssh": uris["tls"]})
        machine.annotate(REFRESH_REQUESTED_AT, "now")
        machine.wait_condition("DriftJobSucceeded", "False/DriftJobFailed")
        assert f"{USE_CURRENT}=exports" in tenant.captf("why", "terraformmachine", machine.name)
        machine.annotate(USE_CURRENT, "exports")
        check_drift(machine)
        machine.wait_condition("DriftDetected", "False/NoDrift")
        machine.delete()
        machine.wait_deleted()
    assert (host.domains(), host.volumes()) == ([], [])


def test_vm_with_a_snapshot_keeps_its_volumes_until_the_snapshot_is_removed(
    tenant: Tenant, host: Host, uris: dict[str, str]
) -> None:
    machine = create(tenant, host, "saved", "tls", {})
    machine.wait_ready()
    host.virsh("snapshot-create-as", "team_saved", "monday", "--disk-only", "--diskspec", "vdb,snapshot=no")
    volumes = host.volumes()
    machine.delete()
    error = "cannot delete inactive domain with 1 snapshots"
    machine.wait_condition("ApplyJobSucceeded", "False/DestroyFailed", containing=error)
    assert (host.virsh("domstate", "team_saved"), host.volumes()) == ("shut off", volumes)
    host.virsh("snapshot-delete", "--metadata", "team_saved", "monday")
    retry_destroy(machine)
    assert (host.domains(), host.volumes()) == ([], ["team_saved.monday"])
    (host.folder / "pool/team_saved.monday").unlink()


@pytest.mark.parametrize(
    ("variable", "value"), [("image", "/absent.qcow2"), ("bridges", ["absent"]), ("pool", "absent")]
)
def test_wrong_variable_leaves_nothing_and_warns_of_nothing(
    tenant: Tenant, host: Host, uris: dict[str, str], variable: str, value: object
) -> None:
    machine = create(tenant, host, f"wrong-{variable}", "tls", {variable: value})
    message = machine.wait_condition("ApplyJobSucceeded", "False/ApplyFailed", containing="absent")
    assert "untracked" not in message
    machine.delete()
    machine.wait_deleted()
    assert (host.domains(), host.volumes()) == ([], [])
