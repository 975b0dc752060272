"""The commands of docs/vms.md, with clusterctl, the real manager and a stand-in provider.

The tests act as Cluster API, and only store the objects of k3s and Talos. `tests/proxmox` runs their controllers.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest
import yaml
from tests.support.ipam import Allocator
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of
from tests.system.tenant import Tenant, Workload
from tests.system.vm_modules.platforms import StandIn
from tests.system.vm_modules.user import User

from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_TEMPLATE,
)
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import load_crds
from captf_runtime.objects import SECRET, Object

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(
        not (shutil.which("clusterctl") or os.environ.get("CI")), reason="clusterctl is not on the PATH"
    ),
]

RUNBOOKS = runbooks_of(REPOSITORY / "docs/vms.md")
SETTINGS = dict(re.findall(r"(\w+)=(\S+)", RUNBOOKS["settings"]))
NAME = SETTINGS["CLUSTER_NAME"]
#: Talos's bootstrap data is no cloud-config, so the module must pass any text unchanged.
BOOTSTRAP = "version: v1alpha1\nmachine: {type: worker}\n"
VARIABLES = {
    "k3s": "KUBERNETES_VERSION=v1.34.1+k3s1",
    "talos": "KUBERNETES_VERSION=v1.34.1 TALOS_VERSION=v1.12 TALOS_CCM_MANIFEST=https://example.com/ccm.yaml",
}


@pytest.mark.parametrize(("example", "provider_id"), [("k3s", "k3s://web"), ("talos", "captf://web")])
def test_example_is_applied_and_its_template_provisions_a_machine(
    tmp_path: Path, example: str, provider_id: str
) -> None:
    user = User(tmp_path / "checkout")
    proxmox = StandIn("proxmox", tmp_path / "platform")
    images = SETTINGS["CLUSTER_MODULE_IMAGE"], SETTINGS["MACHINE_MODULE_IMAGE"]
    with (
        user.installation("proxmox", proxmox.mirror, proxmox.runtime, images) as tenant,
        Allocator(tenant.client, "default", SETTINGS["IP_POOL_NAME"], ["192.0.2.11"]),
    ):
        tenant.local_env.server.apply_definition(*missing_crds(example))
        credentials = {"known_hosts": "pve1.example.com ssh-ed25519 AAAA\n"}
        tenant.ensure(SECRET, manifests.secret(f"{NAME}-credentials", "default", credentials))
        generate = RUNBOOKS["generate"].replace("k3s.yaml", f"{example}.yaml")
        user.run(f"{RUNBOOKS['settings']}export HOME=$PWD {VARIABLES[example]}\n{generate}")

        provision_cluster(tenant)
        machine = create_machine(tenant, "web")
        machine.wait_ready()
        assert machine.object["spec"]["providerID"] == provider_id
        addresses = {each["type"]: each["address"] for each in machine.status["addresses"]}
        assert addresses == {"InternalIP": "192.0.2.11", "Hostname": "web"}

    def snippet(part: str) -> str:
        return proxmox.read(f"captf_default_web_{part}.yaml")["source_raw"][0]["data"]

    assert snippet("user") == BOOTSTRAP
    assert yaml.safe_load(snippet("meta"))["provider-id"] == provider_id
    network = yaml.safe_load(snippet("network"))["ethernets"]["eth0"]
    assert network["nameservers"]["addresses"] == [SETTINGS["NAME_SERVERS"]]


def missing_crds(example: str) -> list[Object]:
    """Return a CRD without a schema for each kind of the example that the local environment lacks."""
    text = (REPOSITORY / f"examples/control-planes/{example}.yaml").read_text()
    installed = {crd["spec"]["names"]["kind"] for crd in load_crds()}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return [
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{kind.lower()}s.{group}"},
            "spec": {
                "group": group,
                "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                "scope": "Namespaced",
                "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
            },
        }
        for group, version, kind in re.findall(r"(?m)^apiVersion: (.+)/(.+)\nkind: (.+)", text)
        if kind not in installed
    ]


def provision_cluster(tenant: Tenant) -> None:
    """Give the TerraformCluster its owner, and report the end of its apply on the Cluster."""
    cluster = Workload(tenant, TERRAFORM_CLUSTER, NAME)
    owned = manifests.terraform_cluster(tenant.client.get(CLUSTER, NAME, "default"), "default")
    cluster.patch({"metadata": owned["metadata"]})
    cluster.wait_ready()
    assert cluster.object["spec"]["controlPlaneEndpoint"]["host"] == SETTINGS["CONTROL_PLANE_ENDPOINT_IP"]
    status = {"initialization": {"infrastructureProvisioned": True}}
    tenant.client.patch(CLUSTER, NAME, {"status": status}, "default", subresource="status")


def create_machine(tenant: Tenant, name: str) -> Workload:
    """Create a Machine, and its TerraformMachine from the example's template."""
    tenant.ensure(SECRET, manifests.secret(f"{name}-bootstrap", "default", {"value": BOOTSTRAP}))
    owner = tenant.ensure(MACHINE, manifests.machine(name, cluster_name=NAME, namespace="default"))
    spec = tenant.client.get(TERRAFORM_MACHINE_TEMPLATE, NAME, "default")["spec"]["template"]["spec"]
    tenant.ensure(TERRAFORM_MACHINE, manifests.terraform_machine(owner, "default", **spec))
    return Workload(tenant, TERRAFORM_MACHINE, name)
