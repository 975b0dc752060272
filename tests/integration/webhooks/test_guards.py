"""The guards behind a real API server: what each denies, and what it must not stop.

`tests/chaos/test_guards.py` has the guard of namespaces, which needs states.
"""

from __future__ import annotations

import io
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from typing import Any

import pytest
from click.testing import CliRunner
from tests.integration.webhooks.environment import (
    CLUSTER_API,
    OTHER_CONTROL_PLANE,
    AdmissionEnvironment,
    delete_as_cluster_api,
    delete_without_options,
    denied,
)
from tests.support.admission_reviews import spec
from tests.support.class_clusters import DISKS, autoscaled
from tests.support.environment import FOREIGN_FINALIZER as KEEP
from tests.support.fake_server import documents

from captf_controllers.api.annotations import (
    ALLOW_DELETION,
    DELETE_FOR_MOVE,
    DELETION_PROTECTION,
    HAD_NODE,
    KEEP_DATA,
    SKIP_REMEDIATION,
)
from captf_controllers.api.kinds import (
    CLUSTER,
    GROUP,
    KUBEADM_CONTROL_PLANE,
    MACHINE,
    MACHINE_DEPLOYMENT,
    MACHINE_POOL,
    MACHINE_SET,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    TERRAFORM_MACHINE_POOL_MACHINE,
    TERRAFORM_MACHINE_TEMPLATE,
)
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE, DEPLOYMENT_NAME
from captf_controllers.cli.captf import main
from captf_controllers.jobs.own_cluster import CONTROL_PLANE_ROLE
from captf_controllers.observe.exemptions import HAS_DATA
from captf_controllers.webhooks import validators
from captf_controllers.webhooks.deletion import GARBAGE_COLLECTOR
from captf_controllers.webhooks.guards import guard_deletion, guard_namespace
from captf_runtime import log
from captf_runtime.client import ApiError, Client
from captf_runtime.client.config import ClientConfig
from captf_runtime.controller import ReconcileTimeout
from captf_runtime.objects import NAMESPACE, NODE, Kind, Object, name_of, namespace_of, uid_of
from captf_runtime.testing.waiting import eventually
from captf_runtime.webhook import AdmissionRequest, UserInfo

pytestmark = pytest.mark.real_apiserver
_NUMBERS = count()
ONLY_ETCD = "only copy of etcd"
PROTECTED = "Cluster demo is protected"
AUTOSCALER = "size annotations of the cluster autoscaler"


def reference(kind: Kind | str, name: str = "demo") -> Object:
    return {"apiGroup": GROUP, "kind": kind if isinstance(kind, str) else kind.kind, "name": name}


class Site:
    """A namespace with the Cluster `demo` and its TerraformCluster. A finalizer keeps each deleted object."""

    def __init__(
        self, admission: AdmissionEnvironment, infrastructure: Kind | str = TERRAFORM_CLUSTER
    ) -> None:
        self.admission = admission
        self.client = admission.admin
        self.namespace = self.client.create(NAMESPACE, {"metadata": {"name": f"guards-{next(_NUMBERS)}"}})
        self.cluster = self.add(CLUSTER, "demo", {"infrastructureRef": reference(infrastructure)})
        self.terraform_cluster = self.add(TERRAFORM_CLUSTER, "demo", spec(), self.cluster)

    def add(
        self, kind: Kind, name: str, body: Object, owner: Object | None = None, **metadata: Any
    ) -> Object:
        metadata["labels"] = {CLUSTER_NAME: "demo"} | metadata.get("labels", {})
        if owner:
            identity = {"name": name_of(owner), "uid": uid_of(owner)}
            metadata["ownerReferences"] = [{key: owner[key] for key in ("apiVersion", "kind")} | identity]
        obj = {"metadata": {"name": name, "finalizers": [KEEP], **metadata}, "spec": body}
        return self.client.create(kind, obj, name_of(self.namespace))

    def machine(
        self, name: str, owner: Object | None = None, labels: Object | None = None, *, has_node: bool = True
    ) -> Object:
        body = {"clusterName": "demo", "infrastructureRef": reference(TERRAFORM_MACHINE, name)}
        machine = self.add(MACHINE, name, body, owner, labels=labels or {})
        self.add(TERRAFORM_MACHINE, name, spec(), machine, labels=labels or {})
        if has_node:
            self.admission.patch(machine, status={"nodeRef": {"name": name}})
        return machine

    def control_plane(self, kind: Kind = KUBEADM_CONTROL_PLANE) -> Object:
        template = reference(TERRAFORM_MACHINE_TEMPLATE)
        if kind == OTHER_CONTROL_PLANE:
            return self.add(kind, "demo", {"infrastructureTemplate": template}, self.cluster)
        return self.add(
            kind, "demo", {"machineTemplate": {"spec": {"infrastructureRef": template}}}, self.cluster
        )

    def group(self, kind: Kind, name: str = "demo", owner: Object | None = None, **metadata: Any) -> Object:
        infrastructure = TERRAFORM_MACHINE_POOL if kind == MACHINE_POOL else TERRAFORM_MACHINE_TEMPLATE
        template = {"spec": {"infrastructureRef": reference(infrastructure, name)}}
        return self.add(
            kind, name, {"clusterName": "demo", "template": template}, owner or self.cluster, **metadata
        )

    def annotate(self, obj: Object, key: str, value: str | None = "true") -> None:
        self.admission.patch(obj, metadata={"annotations": {key: value}})

    def delete(self, obj: Object, policy: Any = "Background", *, dry_run: bool = True) -> None:
        self.client.delete(*self.admission.address(obj), propagation_policy=policy, dry_run=dry_run)

    def request(self, obj: Object) -> AdmissionRequest:
        """Return kubectl's request to delete the object."""
        kind, name, namespace = self.admission.address(obj)
        what = (kind.group, kind.version, kind.kind, kind.plural, "", namespace, name)
        stored = self.client.get(kind, name, namespace)
        options = {"propagationPolicy": "Background"}
        return AdmissionRequest("1", "DELETE", *what, None, stored, UserInfo("alice"), False, options)


@pytest.fixture
def site(admission: AdmissionEnvironment) -> Site:
    return Site(admission)


@contextmanager
def no_manager(site: Site) -> Iterator[None]:
    site.admission.stop()
    try:
        yield
    finally:
        site.admission.start()


# The only control plane Machine


IN_CONTROL_PLANE = {CONTROL_PLANE: ""}


def test_control_plane_machine_stays_until_another_one_has_a_node(site: Site) -> None:
    owner = site.control_plane()
    old = site.machine("old", owner, IN_CONTROL_PLANE)
    new = site.machine("new", owner, IN_CONTROL_PLANE, has_node=False)
    site.delete(site.machine("worker"))
    site.delete(new)
    with denied("metadata", message=ONLY_ETCD):
        site.delete(old)
    assert ONLY_ETCD in delete_without_options(site.admission, old)
    site.annotate(new, HAD_NODE)
    site.delete(old, dry_run=False)
    with denied("metadata", message=ONLY_ETCD):
        site.delete(new)


@pytest.mark.parametrize("event", ["override", "retain", "move", "owner", "cluster", "namespace"])
def test_last_control_plane_machine_can_be_deleted_after(site: Site, event: str) -> None:
    owner = site.control_plane()
    machine = site.machine("only", owner, IN_CONTROL_PLANE)
    if event == "override":
        site.annotate(machine, ALLOW_DELETION)
    elif event == "retain":
        site.admission.patch(site.terraform_cluster, spec={"deletionPolicy": "Retain"})
    elif event == "move":
        site.annotate(machine, DELETE_FOR_MOVE, "")
        with denied("metadata", message=ONLY_ETCD):
            site.delete(machine)
        site.admission.patch(site.cluster, spec={"paused": True})
    else:
        site.delete(
            {"owner": owner, "cluster": site.cluster, "namespace": site.namespace}[event], dry_run=False
        )
    site.delete(machine)
    site.delete(machine, "Orphan")


def test_provider_and_garbage_collector_can_delete_the_last_machine_of_any_control_plane(site: Site) -> None:
    machine = site.machine("only", site.control_plane(OTHER_CONTROL_PLANE), IN_CONTROL_PLANE)
    request = site.request(machine)
    assert guard_deletion(site.client, request)
    for user in GARBAGE_COLLECTOR:
        assert not guard_deletion(site.client, replace(request, user=UserInfo(user)))
    assert not guard_deletion(site.client, replace(request, options={"kind": "DeleteOptions"}))


def test_kubeadm_provider_can_replace_a_first_machine_that_has_failed(site: Site) -> None:
    request = site.request(site.machine("only", site.control_plane(), IN_CONTROL_PLANE))
    provider = UserInfo("system:serviceaccount:any-namespace:capi-kubeadm-control-plane-manager")
    assert not guard_deletion(site.client, replace(request, user=provider))
    dashboard = UserInfo("system:serviceaccount:dashboard:admin-user")
    assert guard_deletion(site.client, replace(request, user=dashboard, options=None))


# A Cluster that manages itself


def test_own_cluster_keeps_its_control_plane_but_can_lose_a_group(site: Site) -> None:
    control_plane = site.control_plane()
    site.machine("only", control_plane, IN_CONTROL_PLANE)
    site.delete(control_plane)
    owner = {"cluster-namespace": name_of(site.namespace), "cluster-name": "demo", "machine": "only"}
    annotations = {f"cluster.x-k8s.io/{key}": value for key, value in owner.items()}
    node = {"name": name_of(site.namespace), "labels": {CONTROL_PLANE_ROLE: ""}, "annotations": annotations}
    site.client.create(NODE, {"metadata": node})
    with denied("metadata", message="Cluster demo manages itself"):
        site.delete(control_plane)
    site.delete(site.group(MACHINE_DEPLOYMENT))
    site.annotate(site.cluster, ALLOW_DELETION)
    site.delete(site.cluster, dry_run=False)
    site.delete(control_plane)


# --cascade=orphan


def test_orphaning_is_denied_until_the_infrastructure_is_retained(site: Site) -> None:
    machine = site.machine("worker", labels={DEPLOYMENT_NAME: "demo", "cluster.x-k8s.io/set-name": "demo"})
    site.machine("first", labels=IN_CONTROL_PLANE)
    site.add(TERRAFORM_MACHINE_POOL, "demo", spec())
    groups = map(site.group, (MACHINE_DEPLOYMENT, MACHINE_SET, MACHINE_POOL))
    owners = [site.cluster, site.control_plane(), machine, *groups]
    for owner in owners:
        with denied("metadata", message="spec.deletionPolicy: Retain"):
            site.delete(owner, "Orphan")
    site.admission.patch(site.terraform_cluster, spec={"deletionPolicy": "Retain"})
    for owner in owners:
        site.delete(owner, "Orphan")
    body = {"clusterName": "demo", "infrastructureRef": reference(TERRAFORM_MACHINE_POOL_MACHINE)}
    with denied("metadata", message="Retain keeps only a whole pool"):
        site.delete(site.add(MACHINE, "member", body), "Orphan")


# Protection


def add_manifest(site: Site) -> list[Object]:
    """Return the Cluster and one part of each kind that its protection covers."""
    pool = site.group(MACHINE_POOL)
    return [
        site.cluster,
        site.terraform_cluster,
        site.control_plane(),
        site.control_plane(OTHER_CONTROL_PLANE),
        site.group(MACHINE_DEPLOYMENT),
        site.group(MACHINE_SET),
        pool,
        site.add(TERRAFORM_MACHINE_POOL, "demo", spec(), pool),
    ]


def test_protection_covers_the_manifest_with_and_without_a_manager(site: Site) -> None:
    manifest = add_manifest(site)
    for value in ("true", "yes"):
        site.annotate(site.cluster, DELETION_PROTECTION, value)
        for obj in manifest:
            with denied("metadata", message=PROTECTED):
                site.delete(obj)
            assert PROTECTED in delete_without_options(site.admission, obj)
    with denied("metadata", message=PROTECTED):
        site.client.delete_collection(CLUSTER, name_of(site.namespace), propagation_policy="Background")
    with no_manager(site):
        for obj in manifest:
            with pytest.raises(ApiError, match='failed calling webhook "protect'):
                site.delete(obj)
            assert "failed calling webhook" in delete_without_options(site.admission, obj)
    site.annotate(site.cluster, DELETION_PROTECTION, "false")
    for obj in manifest:
        site.delete(obj)


@pytest.mark.parametrize("way", [ALLOW_DELETION, DELETE_FOR_MOVE])
def test_override_and_move_pass_the_protection_with_and_without_a_manager(site: Site, way: str) -> None:
    manifest = add_manifest(site)
    if way == ALLOW_DELETION:
        manifest.remove(site.cluster)
    site.annotate(site.cluster, DELETION_PROTECTION)
    site.admission.patch(site.cluster, spec={"paused": way == DELETE_FOR_MOVE})
    for obj in manifest:
        site.annotate(obj, way)
        site.delete(obj)
    with no_manager(site):
        for obj in manifest:
            site.delete(obj)


def test_protected_cluster_ignores_the_override_with_and_without_a_manager(site: Site) -> None:
    for key in (ALLOW_DELETION, DELETION_PROTECTION):
        site.annotate(site.cluster, key)
    with denied("metadata", message=PROTECTED):
        site.delete(site.cluster)
    with no_manager(site):
        with pytest.raises(ApiError, match='failed calling webhook "protect'):
            site.delete(site.cluster)
        site.annotate(site.cluster, DELETION_PROTECTION, "false")
        site.delete(site.cluster)


def test_protection_ends_with_the_deletion_of_the_cluster(site: Site) -> None:
    manifest = add_manifest(site)
    site.delete(site.cluster, dry_run=False)
    site.annotate(site.cluster, DELETION_PROTECTION)
    for obj in manifest:
        site.delete(obj, dry_run=False)


def in_topology(label: str) -> Object:
    return {"topology.cluster.x-k8s.io/owned": "", f"topology.cluster.x-k8s.io/{label}": "workers"}


def test_protection_stops_no_rollout_repair_or_removal_of_a_group(site: Site) -> None:
    site.annotate(site.cluster, DELETION_PROTECTION)
    old_set = site.group(MACHINE_SET, owner=site.group(MACHINE_DEPLOYMENT))
    site.delete(site.machine("broken", old_set))
    site.delete(site.add(TERRAFORM_MACHINE_TEMPLATE, "old", {"template": {"spec": spec()}}, site.cluster))
    for kind in (TERRAFORM_CLUSTER, TERRAFORM_MACHINE_POOL):
        site.delete(site.add(kind, "retained", spec()))
    pool = site.group(MACHINE_POOL, labels=in_topology("pool-name"))
    deployment = site.group(MACHINE_DEPLOYMENT, "generated", labels=in_topology("deployment-name"))
    workers = {"machinePools": [{"name": "workers"}], "machineDeployments": [{"name": "workers"}]}
    site.admission.patch(site.cluster, spec={"topology": {"workers": workers}})
    for obj in (old_set, pool, deployment):
        assert PROTECTED in delete_without_options(site.admission, obj)
    site.admission.patch(old_set, spec={"replicas": 0})
    site.admission.patch(site.cluster, spec={"topology": {"workers": None}})
    for obj in (old_set, pool, deployment, site.add(TERRAFORM_MACHINE_POOL, "demo", spec(), pool)):
        delete_without_options(site.admission, obj)  # Cluster API may have any user name.
        assert "deletionTimestamp" in site.client.get(*site.admission.address(obj))["metadata"]


def test_policy_protects_the_namespace_single_machines_and_collections_without_a_manager(site: Site) -> None:
    def denial(obj: Object) -> str:
        try:
            site.delete(obj)
        except ApiError as error:
            return error.message
        return ""

    def delete_collection(obj: Object) -> None:
        kind, _, namespace = site.admission.address(obj)
        site.client.delete_collection(kind, namespace, propagation_policy="Background")

    manifest = add_manifest(site)
    neighbour, foreign = Site(site.admission), Site(site.admission, "DockerCluster")
    single, moved = site.machine("single"), site.machine("moved")
    allowed = [site.machine("replica", manifest[2]), neighbour.namespace, foreign.namespace]
    allowed += [neighbour.machine("single"), foreign.machine("single")]
    for one in (foreign, site):
        one.annotate(one.cluster, DELETION_PROTECTION)
    site.annotate(site.cluster, ALLOW_DELETION)  # A protected Cluster ignores it.
    for obj in documents("config/admission-policy/deletion_protection.yaml"):
        site.client.create(site.client.kind(obj["apiVersion"], obj["kind"]), obj)
    try:
        with no_manager(site):
            eventually(lambda: PROTECTED in denial(single), "the policy is loaded", timeout=120)
            assert PROTECTED in denial(site.namespace)
            assert [denial(obj) for obj in allowed] == [""] * len(allowed)
            for obj in manifest:
                with pytest.raises(ApiError, match=PROTECTED):
                    delete_collection(obj)
            delete_collection(neighbour.cluster)
            site.annotate(moved, DELETE_FOR_MOVE, "")
            assert PROTECTED in denial(moved)
            site.admission.patch(site.cluster, spec={"paused": True})
            eventually(lambda: not denial(moved), "a move passes")
            site.annotate(site.namespace, ALLOW_DELETION)
            site.delete(site.namespace, dry_run=False)
            eventually(lambda: not denial(single), "a terminating namespace passes")
            for obj in reversed(manifest):
                delete_collection(obj)
    finally:
        for obj in documents("config/admission-policy/deletion_protection.yaml"):
            kind = site.client.kind(obj["apiVersion"], obj["kind"])
            site.client.delete(kind, name_of(obj), propagation_policy="Background")


def test_preview_of_a_deletion_shows_the_denial(site: Site) -> None:
    def error_of(*target: str) -> str:
        where = ["-n", name_of(site.namespace), f"--kubeconfig={site.admission.kubeconfig}"]
        result = CliRunner().invoke(main, ["delete", *target, "--dry-run", *where], catch_exceptions=False)
        assert result.exit_code == 1, result.output
        return result.output.partition("nothing was deleted: ")[2]

    site.machine("only", site.control_plane(), IN_CONTROL_PLANE)
    site.annotate(site.cluster, DELETION_PROTECTION)
    assert ONLY_ETCD in error_of("machine", "only")
    assert PROTECTED in error_of("cluster", "demo")
    with no_manager(site):
        assert "the CAPTF manager is not running" in error_of("cluster", "demo")


# Outages


def test_other_deletions_need_no_manager(site: Site) -> None:
    foreign = Site(site.admission, "DockerCluster")
    template = {"spec": {"infrastructureRef": reference("DockerMachineTemplate")}}
    _, *parts = add_manifest(site)
    by_user = [
        foreign.cluster,
        foreign.add(MACHINE_DEPLOYMENT, "demo", {"template": template}),
        foreign.add(KUBEADM_CONTROL_PLANE, "demo", {"machineTemplate": template}),
        site.machine("only", labels=IN_CONTROL_PLANE),
        site.namespace,
    ]
    with no_manager(site):
        for obj in by_user:
            site.delete(obj, "Orphan")
        for obj in parts:
            delete_as_cluster_api(site.admission, obj)
            assert "deletionTimestamp" in site.client.get(*site.admission.address(obj))["metadata"]
        site.client.delete_collection(CLUSTER, namespace_of(site.cluster), propagation_policy="Background")


def test_failed_lookup_stops_only_a_deletion_that_fails_closed(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, group = site.request(site.cluster), site.request(site.group(MACHINE_DEPLOYMENT))
    machine = site.request(site.machine("only", labels=IN_CONTROL_PLANE))
    monkeypatch.setattr(validators, "LOOKUP_SECONDS", 0.1)
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        Client(ClientConfig(f"http://127.0.0.1:{silent.getsockname()[1]}")) as client,
    ):
        for request in (cluster, group):
            with pytest.raises((ApiError, ReconcileTimeout)):
                guard_deletion(validators._with_timeout(client), request)
        for request in (machine, replace(cluster, name=""), replace(group, user=UserInfo(CLUSTER_API))):
            assert not guard_deletion(validators._with_timeout(client), request)
        assert not guard_namespace(validators._with_timeout(client), site.request(site.namespace))


def test_deletion_of_a_cluster_is_logged_once_with_its_user(site: Site) -> None:
    log.configure("info", "json", written := io.StringIO())
    try:
        for dry_run in (True, False, False):
            site.delete(site.cluster, dry_run=dry_run)
    finally:
        log.configure("warning", "text")
    (line,) = [line for line in written.getvalue().splitlines() if "deletion of a Cluster" in line]
    assert '"admin"' in line
    assert f"{name_of(site.namespace)}/demo" in line


# The cluster autoscaler


each_group = pytest.mark.parametrize("kind", [MACHINE_DEPLOYMENT, MACHINE_POOL], ids=lambda kind: kind.kind)
SIZES = autoscaled()["metadata"]


def add_disks(site: Site, group: Kind, name: str = "demo") -> Object:
    if group == MACHINE_POOL:
        return site.add(TERRAFORM_MACHINE_POOL, name, spec(variables=DISKS, machinePoolMachines=True))
    return site.add(TERRAFORM_MACHINE_TEMPLATE, name, {"template": {"spec": spec(variables=DISKS)}})


@each_group
def test_group_with_data_disks_cannot_be_autoscaled_until_it_opts_out(site: Site, kind: Kind) -> None:
    add_disks(site, kind)
    with denied("metadata.annotations", message=AUTOSCALER):
        site.group(kind, **SIZES)
    group = site.group(kind)
    with denied("metadata.annotations", message=AUTOSCALER):
        site.admission.patch(group, metadata=SIZES)
    site.admission.patch(
        group, metadata=SIZES, spec={"template": {"metadata": {"annotations": {KEEP_DATA: "false"}}}}
    )
    with denied("metadata.annotations", message=AUTOSCALER):
        site.admission.patch(group, spec={"template": {"metadata": None}})


@each_group
def test_autoscaled_group_cannot_get_data_disks(site: Site, kind: Kind) -> None:
    group = site.group(kind, **SIZES)
    with denied("spec", message=AUTOSCALER):
        add_disks(site, kind)
    add_disks(site, kind, "next")
    with denied("metadata.annotations", message=AUTOSCALER):
        site.admission.patch(group, spec={"template": {"spec": {"infrastructureRef": {"name": "next"}}}})


def test_existing_autoscaled_group_with_data_disks_can_be_moved_and_rolled_out(site: Site) -> None:
    site.admission.patch(site.cluster, spec={"paused": True})
    group = site.group(MACHINE_DEPLOYMENT, **SIZES)
    add_disks(site, MACHINE_DEPLOYMENT)
    site.group(MACHINE_POOL, name=name_of(add_disks(site, MACHINE_POOL)), **SIZES)
    site.annotate(site.machine("worker", labels={DEPLOYMENT_NAME: "demo"}), SKIP_REMEDIATION, HAS_DATA)
    site.admission.patch(site.cluster, spec={"paused": False})
    site.admission.patch(group, metadata=autoscaled("2", "9")["metadata"])
    site.admission.patch(group, spec={"template": {"spec": {"infrastructureRef": {"name": "next"}}}})
    add_disks(site, MACHINE_DEPLOYMENT, "next")
