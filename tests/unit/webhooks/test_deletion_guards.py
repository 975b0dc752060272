"""Each condition of the guards of a deletion. `tests/integration/webhooks` sends the requests to a real API server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from tests.support.admission_reviews import ALICE, DELETING, spec
from tests.support.memory_api import MemoryApi

from captf_controllers.api.annotations import (
    ALLOW_DELETION,
    DELETE_FOR_MOVE,
    DELETION_PROTECTION,
    HAD_NODE,
    MANAGED_BY,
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
)
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE, DEPLOYMENT_NAME
from captf_controllers.observe.lookup import find
from captf_controllers.webhooks.control_plane import check_only_control_plane_machine
from captf_controllers.webhooks.deletion import GARBAGE_COLLECTOR, Deletion, cluster_name_of
from captf_controllers.webhooks.orphaning import check_orphaning
from captf_controllers.webhooks.protection import check_protection
from captf_runtime.clock import SYSTEM_CLOCK
from captf_runtime.objects import NAMESPACE, Kind, Object, name_of, uid_of
from captf_runtime.testing.fake.objects import merge
from captf_runtime.webhook import AdmissionRequest, UserInfo

TEAM = "team-a"
CLUSTER_API = "system:serviceaccount:capi-system:capi-manager"
OTHER_CONTROL_PLANE = Kind(KUBEADM_CONTROL_PLANE.group, "v1", "TalosControlPlane", "taloscontrolplanes")
HAS_NODE = {"status": {"nodeRef": {"name": "node"}}}
RETAIN = {"spec": {"deletionPolicy": "Retain"}}


def annotated(key: str, value: str = "true") -> Object:
    return {"metadata": {"annotations": {key: value}}}


def labelled(key: str, value: str = "") -> Object:
    return {"metadata": {"labels": {key: value}}}


def owned_by(owner: Object) -> Object:
    reference = {key: owner[key] for key in ("apiVersion", "kind")}
    return {"metadata": {"ownerReferences": [reference | {"name": name_of(owner), "uid": uid_of(owner)}]}}


def refers_to(kind: Kind, name: str) -> Object:
    return {"spec": {"infrastructureRef": {"apiGroup": GROUP, "kind": kind.kind, "name": name}}}


class Site:
    """A namespace with the Cluster `demo` and its TerraformCluster."""

    def __init__(self) -> None:
        self.api: Any = MemoryApi(SYSTEM_CLOCK)
        self.api.put(NAMESPACE, {"metadata": {"name": TEAM}})
        self.cluster = self.put(CLUSTER, "demo", refers_to(TERRAFORM_CLUSTER, "demo"))
        self.terraform_cluster = self.put(TERRAFORM_CLUSTER, "demo", {"spec": spec()})

    def put(self, kind: Kind, name: str, *patches: Object) -> Object:
        """Create an object of the Cluster, or change it."""
        new = {"metadata": {"name": name, "namespace": TEAM, "labels": {CLUSTER_NAME: "demo"}}}
        obj = self.api.find(kind, name, TEAM) or new
        for patch in patches:
            obj = merge(obj, patch)
        return self.api.put(kind, obj)

    def machine(self, name: str, *patches: Object) -> Object:
        self.put(TERRAFORM_MACHINE, name, {"spec": spec()})
        return self.put(MACHINE, name, refers_to(TERRAFORM_MACHINE, name), *patches)

    def deletion(
        self, kind: Kind, name: str, user: str = ALICE, policy: str | None = "Background"
    ) -> Deletion:
        target = (kind.group, kind.version, kind.kind, kind.plural, "", TEAM, name)
        old = self.api.get(kind, name, TEAM)
        options = {"propagationPolicy": policy} if policy else None
        request = AdmissionRequest("1", "DELETE", *target, None, old, UserInfo(user), False, options=options)
        return Deletion(self.api, request)


@pytest.fixture
def site() -> Site:
    return Site()


# The facts


def test_name_that_no_object_can_have_is_not_looked_up(site: Site) -> None:
    assert find(site.api, CLUSTER, "../demo", TEAM) is None
    assert site.api.requests == []


def test_cluster_is_named_by_the_spec_then_the_owner_then_the_label(site: Site) -> None:
    by_label = labelled(CLUSTER_NAME, "label")
    by_owner = merge(by_label, owned_by(site.cluster))
    by_spec = by_owner | {"spec": {"clusterName": "spec"}}
    assert list(map(cluster_name_of, (by_spec, by_owner, by_label))) == ["spec", "demo", "label"]


@pytest.mark.parametrize(
    ("patch", "is_paused", "is_exempt"),
    [
        ({}, True, False),
        (annotated(ALLOW_DELETION), False, True),
        (DELETING, False, True),
        (annotated(DELETE_FOR_MOVE), False, False),
        (annotated(DELETE_FOR_MOVE), True, True),
    ],
)
def test_override_repetition_and_move_are_exempt(
    site: Site, patch: Object, is_paused: bool, is_exempt: bool
) -> None:
    site.put(CLUSTER, "demo", patch, {"spec": {"paused": is_paused}}, {"metadata": {"labels": None}})
    assert site.deletion(CLUSTER, "demo").is_exempt() == is_exempt


@pytest.mark.parametrize(("kind", "is_exempt"), [(CLUSTER, False), (MACHINE_DEPLOYMENT, True)])
def test_only_a_protected_cluster_ignores_the_override(site: Site, kind: Kind, is_exempt: bool) -> None:
    """Kustomize can give the Cluster's annotation to every object of a manifest."""
    site.put(kind, "demo", annotated(ALLOW_DELETION), annotated(DELETION_PROTECTION))
    assert site.deletion(kind, "demo").is_exempt() == is_exempt


@pytest.mark.parametrize(
    "event",
    [
        lambda site: site.put(CLUSTER, "demo", DELETING),
        lambda site: site.put(MACHINE, "web", labelled(CLUSTER_NAME, "deleted")),
        lambda site: site.put(MACHINE_SET, "set", DELETING),
        lambda site: site.put(MACHINE_SET, "set", {"metadata": {"uid": "another"}}),
        lambda site: site.api.delete(MACHINE_SET, "set", TEAM),
        lambda site: site.api.put(NAMESPACE, merge(DELETING, {"metadata": {"name": TEAM}})),
    ],
)
def test_deletion_after_a_deleted_cluster_owner_or_namespace_is_a_continuation(
    site: Site, event: Callable[[Site], object]
) -> None:
    site.machine("web", owned_by(site.put(MACHINE_SET, "set")))
    assert not site.deletion(MACHINE, "web").continues_another()
    event(site)
    assert site.deletion(MACHINE, "web").continues_another()


@pytest.mark.parametrize("keep", [RETAIN, annotated(MANAGED_BY)])
@pytest.mark.parametrize(
    ("kind", "label"),
    [(MACHINE, "any"), (MACHINE_DEPLOYMENT, DEPLOYMENT_NAME), (KUBEADM_CONTROL_PLANE, CONTROL_PLANE)],
)
def test_only_the_infrastructure_of_the_deleted_object_counts(
    site: Site, kind: Kind, label: str, keep: Object
) -> None:
    site.put(kind, "own", refers_to(TERRAFORM_MACHINE, "own"))
    site.put(TERRAFORM_MACHINE, "own", {"spec": spec()}, labelled(label, "own"))
    site.machine("other")
    assert site.deletion(kind, "own").destroys()
    site.put(TERRAFORM_MACHINE, "own", keep)
    assert not site.deletion(kind, "own").destroys()
    assert site.deletion(CLUSTER, "demo").destroys()


# Protection

TOPOLOGY = merge(
    labelled("topology.cluster.x-k8s.io/owned"), labelled("topology.cluster.x-k8s.io/deployment-name", "a")
)
SCALED_TO_ZERO = {"spec": {"replicas": 0}}


@pytest.mark.parametrize(
    ("kind", "patch", "owner", "is_denied"),
    [
        (MACHINE, {}, None, False),
        (MACHINE_DEPLOYMENT, {}, None, True),
        (MACHINE_DEPLOYMENT, TOPOLOGY, None, False),
        (MACHINE_SET, TOPOLOGY, MACHINE_DEPLOYMENT, True),
        (MACHINE_SET, SCALED_TO_ZERO, MACHINE_DEPLOYMENT, False),
        (MACHINE_SET, SCALED_TO_ZERO, None, True),
        (MACHINE_POOL, SCALED_TO_ZERO, MACHINE_DEPLOYMENT, True),
        (TERRAFORM_MACHINE_POOL, {}, MACHINE_POOL, True),
        (TERRAFORM_MACHINE_POOL, {}, None, False),
        (TERRAFORM_CLUSTER, {}, None, False),
    ],
)
def test_protection_covers_the_parts_that_are_in_use(
    site: Site, kind: Kind, patch: Object, owner: Kind | None, is_denied: bool
) -> None:
    site.put(kind, "part", patch, owned_by(site.put(owner, "owner")) if owner else {})
    assert not check_protection(site.deletion(kind, "part"))
    site.put(CLUSTER, "demo", annotated(DELETION_PROTECTION))
    assert bool(check_protection(site.deletion(kind, "part"))) == is_denied


def test_protection_offers_the_override_only_for_a_part_and_ends_with_the_cluster(site: Site) -> None:
    site.put(CLUSTER, "demo", annotated(DELETION_PROTECTION))
    assert ALLOW_DELETION not in check_protection(site.deletion(CLUSTER, "demo"))
    assert ALLOW_DELETION in check_protection(site.deletion(TERRAFORM_CLUSTER, "demo"))
    site.put(CLUSTER, "demo", DELETING)
    assert not check_protection(site.deletion(TERRAFORM_CLUSTER, "demo"))


# The only copy of etcd

IN_CONTROL_PLANE = labelled(CONTROL_PLANE)
NO_NODE = {"status": None}


@pytest.mark.parametrize(
    ("event", "is_denied"),
    [
        (lambda site: site.put(MACHINE, "only", NO_NODE), False),
        (lambda site: site.put(MACHINE, "only", NO_NODE, annotated(HAD_NODE)), True),
        (lambda site: site.put(MACHINE, "only", {"metadata": {"labels": {CONTROL_PLANE: None}}}), False),
        (lambda site: site.put(TERRAFORM_MACHINE, "only", RETAIN), False),
        (lambda site: site.put(CLUSTER, "demo", DELETING), False),
        (lambda site: site.machine("second", IN_CONTROL_PLANE), True),
        (lambda site: site.machine("second", IN_CONTROL_PLANE, HAS_NODE), False),
        (lambda site: site.machine("second", IN_CONTROL_PLANE, HAS_NODE, DELETING), True),
    ],
)
def test_only_control_plane_machine_with_a_node_stays(
    site: Site, event: Callable[[Site], object], is_denied: bool
) -> None:
    site.machine("only", IN_CONTROL_PLANE, HAS_NODE)
    event(site)
    assert bool(check_only_control_plane_machine(site.deletion(MACHINE, "only"))) == is_denied


def test_other_kind_with_the_label_of_the_control_plane_has_no_etcd(site: Site) -> None:
    site.put(TERRAFORM_MACHINE, "only", {"spec": spec()}, IN_CONTROL_PLANE, annotated(HAD_NODE))
    assert not check_only_control_plane_machine(site.deletion(TERRAFORM_MACHINE, "only"))


@pytest.mark.parametrize(
    ("owner", "user", "policy", "is_denied"),
    [
        (KUBEADM_CONTROL_PLANE, CLUSTER_API, "Background", False),
        (KUBEADM_CONTROL_PLANE, ALICE, None, True),
        (CLUSTER, ALICE, None, True),
        (OTHER_CONTROL_PLANE, ALICE, None, False),
        (OTHER_CONTROL_PLANE, ALICE, "Background", True),
        (OTHER_CONTROL_PLANE, GARBAGE_COLLECTOR[0], "Background", False),
    ],
)
def test_owner_can_delete_the_only_control_plane_machine(
    site: Site, owner: Kind, user: str, policy: str | None, is_denied: bool
) -> None:
    site.machine("only", IN_CONTROL_PLANE, HAS_NODE, owned_by(site.put(owner, "demo")))
    assert bool(check_only_control_plane_machine(site.deletion(MACHINE, "only", user, policy))) == is_denied


# --cascade=orphan


def test_orphaning_is_denied_only_if_it_would_destroy(site: Site) -> None:
    def check(kind: Kind = MACHINE, policy: str | None = "Orphan") -> str:
        return check_orphaning(site.deletion(kind, "web", policy=policy))

    site.machine("web")
    site.put(TERRAFORM_MACHINE, "web", IN_CONTROL_PLANE)
    assert "captf retain" in check()
    assert [check(policy="Background"), check(policy=None), check(TERRAFORM_MACHINE)] == ["", "", ""]
    site.put(TERRAFORM_MACHINE, "web", RETAIN)
    assert not check()
    site.put(MACHINE, "web", refers_to(TERRAFORM_MACHINE_POOL_MACHINE, "web"))
    assert "only a whole pool" in check()
    site.put(CLUSTER, "demo", DELETING)
    assert not check()
