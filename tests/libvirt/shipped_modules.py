"""Runs the modules in examples/modules/libvirt with provider 0.9 and a real libvirtd."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest
from tests.libvirt.checks import running_tenant
from tests.support.libvirt_host import Host, remote_uris
from tests.support.provider_mirror import provider_mirror
from tests.system.tenant import Tenant, Workload

from captf_controllers.api.kinds import MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES
from captf_controllers.localenv.manifests import CLUSTER_IMAGE, MACHINE_IMAGE

needs_provider = pytest.mark.skipif(
    bool(os.environ.get("CI")) and not provider_mirror(),
    reason="Provider 0.9 needs CAPTF_PROVIDER_MIRROR, or the registry if CI is unset. "
    "Each change is tested with a stand-in in tests/system/vm_modules.",
)


@pytest.fixture(scope="module")
def tenant(host: Host, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenant]:
    subprocess.run(["qemu-img", "create", "-qf", "qcow2", host.folder / "blank.qcow2", "1M"], check=True)
    modules = {CLUSTER_IMAGE: MODULES / "libvirt/cluster", MACHINE_IMAGE: MODULES / "libvirt/machine"}
    with running_tenant(modules, provider_mirror(), tmp_path_factory.mktemp("shipped")) as tenant:
        cluster = tenant.ready_cluster(
            image=CLUSTER_IMAGE,
            variables={"hosts": remote_uris("10.210.0.2", host.credentials)},
            controlPlaneEndpoint={"host": "192.0.2.2", "port": 6443},
        )
        assert [domain["name"] for domain in cluster.status["failureDomains"]] == ["ssh", "tls"]
        yield tenant


def create(
    tenant: Tenant, host: Host, name: str, domain: str, variables: dict[str, object], **spec: object
) -> Workload:
    owner = manifests.machine(name, namespace=tenant.namespace)
    owner["spec"] |= {"failureDomain": domain} if domain else {}
    tenant.ensure(MACHINE, owner)
    small = {"image": f"{host.folder}/blank.qcow2", "domain_type": "qemu", "cpus": 1, "memory_mib": 64}
    return tenant.machine(name, image=MACHINE_IMAGE, variables=small | variables, **spec)
