"""Cluster API validates the tutorial's Cluster, and an edit of it changes only the affected templates.

The Cluster has no credentials and no workers, so no Job runs and no machine is created.
"""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from hack import release
from tests.e2e.cluster import Cluster, CommandFailed, status
from tests.e2e.conftest import make_namespace
from tests.e2e.tutorial import tutorial_objects
from tests.support.paths import REPOSITORY
from tests.unit.project.test_first_boot import APT, Machine

from captf_runtime.objects import Object, labels_of

NAMESPACE = "vms-class"
NAME = "tutorial"
KEY = f"ssh-ed25519 AAAA{'B' * 64} Jürgen's laptop: #1"
OTHER_KEY = f"ssh-ed25519 AAAA{'C' * 64}"
VERSION = "v1.35.10"
CLASS = release.template("clusterclass-terraform-vms.yaml")
MACHINE_TEMPLATES = {"control-plane machine", "workers machine", "large machine"}
BOOTSTRAP_CONFIGS = {"control-plane bootstrap", "workers bootstrap", "large bootstrap"}


class Topology:
    """The guide's Cluster with both of its worker groups, and the objects that Cluster API derives from it."""

    def __init__(self, management: Cluster, manifest: Object) -> None:
        self.management = management
        self.manifest = manifest

    def edited(self, **variables: object) -> Object:
        """Return the manifest with other values. The value None removes a variable."""
        manifest = copy.deepcopy(self.manifest)
        topology = manifest["spec"]["topology"]
        values = {each["name"]: each["value"] for each in topology["variables"]} | variables
        topology["variables"] = [{"name": k, "value": v} for k, v in values.items() if v is not None]
        return manifest

    def send(self, manifest: Object, *options: str) -> None:
        apply = ("apply", "--server-side", f"--namespace={NAMESPACE}", "--filename=-")
        self.management.kubectl(*apply, *options, stdin=json.dumps(manifest))

    def apply(self, manifest: Object) -> None:
        """Apply a manifest, and wait until Cluster API has updated all objects."""
        self.send(manifest)
        self.manifest = manifest

        def is_reconciled() -> bool:
            cluster = self.get("cluster", manifest["metadata"]["name"])
            return any(
                (each["type"], each["status"], each["observedGeneration"])
                == ("TopologyReconciled", "True", cluster["metadata"]["generation"])
                for each in status(cluster).get("conditions", ())
            )

        self.management.until("the topology is reconciled", is_reconciled)

    def changed_by(self, manifest: Object) -> set[str]:
        """Apply a manifest, and return the parts that differ afterwards."""
        before = self.parts()
        self.apply(manifest)
        return {name for name, part in self.parts().items() if part != before[name]}

    def get(self, kind: str, name: str) -> Object:
        found = self.management.get(kind, NAMESPACE, name)
        assert found is not None, f"{kind} {name} does not exist"
        return found

    def owned(self, kind: str) -> list[Object]:
        selector = f"cluster.x-k8s.io/cluster-name={self.manifest['metadata']['name']}"
        return self.management.list(kind, NAMESPACE, selector)

    def parts(self) -> dict[str, Object]:
        """Return the TerraformCluster's spec, and everything whose change replaces the machines of a group."""

        def template(reference: Object) -> Object:
            spec = self.get(reference["kind"].lower(), reference["name"])["spec"]["template"]
            return {"name": reference["name"], "metadata": spec.get("metadata"), **spec["spec"]}

        (cluster,) = self.owned("terraformcluster")
        (control_plane,) = (each["spec"] for each in self.owned("kubeadmcontrolplane"))
        parts = {
            "cluster": cluster["spec"],
            "control-plane machine": template(control_plane["machineTemplate"]["spec"]["infrastructureRef"]),
            "control-plane bootstrap": control_plane["kubeadmConfigSpec"],
        }
        for deployment in self.owned("machinedeployment"):
            group = labels_of(deployment)["topology.cluster.x-k8s.io/deployment-name"]
            machine = deployment["spec"]["template"]["spec"]
            parts[f"{group} machine"] = template(machine["infrastructureRef"])
            parts[f"{group} bootstrap"] = template(machine["bootstrap"]["configRef"])
        return parts


def guides_cluster(home: Path) -> Object:
    """Return the tutorial's Cluster, with the guide's second worker group."""
    _, manifest = tutorial_objects(home, KEY, VERSION)
    (large,) = re.findall(r"```yaml\n(.*?)```", (REPOSITORY / "docs/vms-class.md").read_text(), re.DOTALL)
    workers = manifest["spec"]["topology"]["workers"]
    groups = workers["machineDeployments"] + yaml.safe_load(large)
    workers["machineDeployments"] = [group | {"replicas": 0} for group in groups]
    return manifest


@pytest.fixture(scope="module")
def topology(management: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Topology]:
    make_namespace(management, NAMESPACE)
    namespace = f"--namespace={NAMESPACE}"
    try:
        management.kubectl("apply", "--server-side", namespace, "--filename=-", stdin=CLASS)
        management.kubectl(
            "wait", namespace, "clusterclass/terraform-vms", "--for=condition=VariablesReady", "--timeout=2m"
        )
        topology = Topology(management, guides_cluster(tmp_path_factory.mktemp("home")))
        topology.apply(topology.manifest)
        yield topology
    finally:
        management.kubectl("delete", "cluster", "--all", namespace, "--timeout=3m")
        management.kubectl("delete", "namespace", NAMESPACE, "--timeout=3m")


def test_guides_cluster_has_the_settings_of_the_flavor(topology: Topology) -> None:
    parts = topology.parts()
    assert parts["cluster"]["controlPlaneEndpoint"] == {"host": "192.168.200.10", "port": 6443}
    assert parts["cluster"]["identityRef"] == {"kind": "Secret", "name": f"{NAME}-credentials"}
    assert parts["control-plane bootstrap"]["preKubeadmCommands"] == [
        "sh /etc/captf/first-boot.sh keepalived curl || exit 1",
        "sh /etc/keepalived/configure.sh 192.168.200.10 auto || exit 1",
    ]
    pool = {"apiGroup": "ipam.cluster.x-k8s.io", "kind": "InClusterIPPool", "name": "nodes"}
    assert [parts[name]["addressesFromPools"] for name in MACHINE_TEMPLATES] == [[pool]] * 3
    assert [parts[f"{group} machine"]["variables"]["cpus"] for group in ("workers", "large")] == [2, 8]
    (control_plane,) = topology.owned("kubeadmcontrolplane")
    assert control_plane["spec"]["rollout"]["before"] == {"certificatesExpiryDays": 30}


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("virtualIP", {"address": "192.168.200.10/16"}, "without a prefix"),
        ("virtualIP", {"address": "192.168.200.9"}, "cannot change"),
        ("virtualIP", {"address": "192.168.200.0"}, "must have a routerID"),
        ("virtualIP", {"adress": "192.168.200.10"}, "adress"),
        ("virtualIP", None, "required variable"),
        ("sshAuthorizedKeys", ["~/.ssh/id_ed25519.pub"], "whole line of a .pub file"),
        ("sshAuthorizedKeys", [f"{OTHER_KEY} {{{{ name }}}}"], "without braces"),
        ("sshAuthorizedKeys", [f"{KEY}, {OTHER_KEY}"], "must be one key"),
        ("nameServers", ["10.0.0.1,10.0.0.2"], "must be one IP address"),
        ("proxy", {"url": "proxy.example.com:3128"}, "http or https URL"),
        ("imageRepository", "https://mirror.example.com", "without a scheme"),
        ("machineImage", "https://registry.example.com/machine", "image reference"),
        ("machineVariables", "cpus = 8", "must be of type object"),
        ("capacity", {"cpu": 4, "memory": "16GB"}, "memory"),
        ("sshAuthorizedKey", KEY, "variable is not defined"),
    ],
)
def test_wrong_value_is_rejected(topology: Topology, variable: str, value: object, message: str) -> None:
    with pytest.raises(CommandFailed, match=f"(?s)is invalid.*{re.escape(message)}"):
        topology.send(topology.edited(**{variable: value}), "--dry-run=server")


@pytest.mark.parametrize(
    ("variable", "value", "expected"),
    [
        ("machineVariables", {"image": "/new.qcow2", "cpus": 4}, MACHINE_TEMPLATES - {"large machine"}),
        ("sshAuthorizedKeys", [KEY, OTHER_KEY], BOOTSTRAP_CONFIGS),
        ("clusterVariables", {"hosts": {"kvm1": "qemu://a/system", "kvm2": "qemu://b/system"}}, {"cluster"}),
        ("imagePullSecrets", [{"name": "registry"}], {"cluster"}),
        ("machineVariablesFrom", [{"configMapRef": {"name": "vm"}, "format": "JSON"}], MACHINE_TEMPLATES),
        ("virtualIP", {"address": "192.168.200.10", "routerID": 7}, {"control-plane bootstrap"}),
    ],
)
def test_edit_changes_only_the_affected_templates(
    topology: Topology, variable: str, value: object, expected: set[str]
) -> None:
    assert topology.changed_by(topology.edited(**{variable: value})) == expected


def test_capacity_and_architecture_reach_only_the_workers(topology: Topology) -> None:
    (core,) = topology.management.list("providers.clusterctl.cluster.x-k8s.io", "capi-system")
    if core["version"].startswith("v1.13."):
        pytest.skip("before 1.14, Cluster API discards a patch of a template's annotations")
    capacity = topology.parts()["large machine"]["metadata"]["annotations"]["io.captf.capacity"]
    assert json.loads(capacity) == {"cpu": 8, "memory": "16Gi"}
    changed = topology.changed_by(topology.edited(architecture="arm64"))
    assert changed == MACHINE_TEMPLATES - {"control-plane machine"}


def test_edit_of_an_override_changes_only_its_group(topology: Topology) -> None:
    manifest = topology.edited()
    large = manifest["spec"]["topology"]["workers"]["machineDeployments"][1]
    large["variables"]["overrides"][0]["value"]["cpus"] = 16
    assert topology.changed_by(manifest) == {"large machine"}


def test_first_boot_applies_every_setting(topology: Topology, tmp_path: Path) -> None:
    topology.apply(
        topology.edited(
            sshAuthorizedKeys=[KEY, OTHER_KEY],
            packageRepository="http://mirror.test/k8s",
            packageKeyURL="http://mirror.test/key.asc",
            proxy={"url": "http://proxy.test:3128", "noProxy": ["mirror.test", "10.0.0.0/24"]},
            imageRepository="mirror.test/images",
            registryMirrors={"docker.io": "https://mirror.test/v2/hub"},
        )
    )
    parts = topology.parts()
    assert parts["control-plane bootstrap"]["clusterConfiguration"]["imageRepository"] == "mirror.test/images"
    for group in ("control-plane", "workers"):
        # The metadata names no version, as on Hetzner and OpenStack.
        machine = Machine(tmp_path / group, APT | {"cloud-init": "exit 1"})
        assert machine.run(parts[f"{group} bootstrap"], list(yaml.safe_load_all(CLASS))) == "joined"
        assert f"kubelet={VERSION[1:]}-*" in machine.installed()
        assert machine.read("home/captf/.ssh/authorized_keys").splitlines() == [KEY, OTHER_KEY]
        assert machine.read("etc/resolv.conf") == "nameserver 192.168.200.1\n"
        assert " http://mirror.test/key.asc " in machine.calls("apt-helper")[0]
        assert "http://mirror.test/k8s/core:" in machine.read("etc/apt/sources.list.d/kubernetes.list")
        assert '"mirror.test/images/pause:' in machine.read("etc/containerd/config.toml")
        assert "https://mirror.test/v2/hub" in machine.read("etc/containerd/certs.d/docker.io/hosts.toml")
        assert machine.read("etc/systemd/system/containerd.service.d/captf-proxy.conf").endswith(
            " NO_PROXY=localhost,127.0.0.1,.svc,192.168.200.10,mirror.test,10.0.0.0/24,10.128.0.0/12,10.244.0.0/16\n"
        )


def test_cluster_with_a_load_balancer_and_dhcp_has_no_virtual_ip_or_claims(topology: Topology) -> None:
    manifest = topology.edited(virtualIP={"enabled": False}, addressesFromPools=[])
    manifest["metadata"]["name"] = "balanced"
    balanced = Topology(topology.management, manifest)
    balanced.apply(manifest)
    parts = balanced.parts()
    assert "controlPlaneEndpoint" not in parts["cluster"]
    assert "keepalived" not in json.dumps(parts)
    assert "addressesFromPools" not in json.dumps(parts)
