"""Tests of the lookup of an identity's users, the identity controller and the namespace sweep."""

from __future__ import annotations

import base64

import pytest
from tests.support.event_sink import Sink
from tests.support.job_objects import at, job_object
from tests.support.memory_api import MemoryApi

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.kinds import (
    CLUSTER,
    TERRAFORM_CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_controllers.identity.reconciler import (
    IdentityReconciler,
    identity_requests,
    namespace_requests,
    used_namespaces,
)
from captf_controllers.identity.usage import users_of
from captf_controllers.rbac.sweep import accounts_in_use, sweep_all, sweep_namespace
from captf_runtime.client import InternalError, NotFound
from captf_runtime.controller import Request
from captf_runtime.objects import JOB, LEASE, NAMESPACE, ROLE_BINDING, SECRET, SERVICE_ACCOUNT, name_of
from captf_runtime.testing.clock import VirtualClock


@pytest.fixture
def api():
    return MemoryApi(VirtualClock(at(0)))


def put(api, kind, name, *, cluster="prod", namespace="ns", **spec):
    meta = {"name": name, "namespace": namespace}
    if cluster:
        meta["labels"] = {labels.CLUSTER_NAME: cluster}
    return api.put(kind, {"metadata": meta, "spec": spec})


def put_capi_cluster(api, name="prod", infrastructure="tc", kind="TerraformCluster"):
    reference = {"apiGroup": TERRAFORM_CLUSTER.group, "kind": kind, "name": infrastructure}
    api.put(
        CLUSTER, {"metadata": {"name": name, "namespace": "ns"}, "spec": {"infrastructureRef": reference}}
    )


def users(api, identity="aws", namespace=""):
    return [name_of(obj) for obj in users_of(api, identity, namespace)]


AWS = {"identityRef": {"name": "aws"}}


class TestUsage:
    def test_search_order_is_clusters_machines_pools(self, api):
        put(api, TERRAFORM_MACHINE_POOL, "a-pool", **AWS)
        put(api, TERRAFORM_MACHINE, "b-machine", **AWS)
        put(api, TERRAFORM_CLUSTER, "c-cluster", **AWS)
        assert users(api) == ["c-cluster", "b-machine", "a-pool"]
        assert users(api, "other") == []

    def test_machine_inherits_from_the_labelled_cluster_with_the_lowest_name(self, api):
        put(api, TERRAFORM_CLUSTER, "a", **AWS)
        put(api, TERRAFORM_CLUSTER, "b", identityRef={"name": "gcp"})
        put(api, TERRAFORM_MACHINE, "m")
        assert users(api) == ["a", "m"]
        assert users(api, "gcp") == ["b"]

    def test_machine_also_inherits_through_the_infrastructure_reference(self, api):
        put(api, TERRAFORM_CLUSTER, "a", **AWS)
        put(api, TERRAFORM_CLUSTER, "tc", cluster="", identityRef={"name": "gcp"})
        put(api, TERRAFORM_MACHINE, "m")
        put_capi_cluster(api)
        assert users(api) == ["a", "m"]
        assert users(api, "gcp") == ["tc", "m"]

    def test_reference_to_another_infrastructure_kind_is_ignored(self, api):
        put(api, TERRAFORM_CLUSTER, "tc", cluster="", **AWS)
        put(api, TERRAFORM_MACHINE, "m")
        put_capi_cluster(api, kind="OtherCluster")
        assert users(api) == ["tc"]

    def test_cluster_default_takes_precedence_over_the_cluster_identity(self, api):
        put(api, TERRAFORM_CLUSTER, "a", defaults={"identityRef": {"name": "gcp"}}, **AWS)
        put(api, TERRAFORM_MACHINE, "m")
        assert users(api) == ["a"]
        assert users(api, "gcp") == ["m"]

    @pytest.mark.parametrize("at_level", ["own", "default", "cluster"])
    def test_local_secret_with_the_same_name_does_not_count(self, api, at_level):
        local = {"name": "aws", "kind": "Secret"}
        spec = {"identityRef": local} if at_level == "cluster" else AWS
        if at_level == "default":
            spec = {**spec, "defaults": {"identityRef": local}}
        put(api, TERRAFORM_CLUSTER, "a", **spec)
        put(api, TERRAFORM_MACHINE, "m", **({"identityRef": local} if at_level == "own" else {}))
        assert "m" not in users(api)

    def test_identity_is_not_inherited_across_namespaces(self, api):
        put(api, TERRAFORM_CLUSTER, "a", namespace="one", **AWS)
        put(api, TERRAFORM_MACHINE, "m", namespace="two")
        assert users(api) == ["a"]

    def test_missing_cluster_crd_is_ignored_and_other_errors_are_raised(self, api):
        put(api, TERRAFORM_CLUSTER, "a", **AWS)
        error = NotFound("the server could not find the requested resource", code=404)

        def fail(verb, kind, name):
            if kind == CLUSTER:
                raise error

        api.before = fail
        assert users(api) == ["a"]
        error = InternalError("boom", code=500)
        with pytest.raises(InternalError):
            users(api)


def mirror(api, namespace="ns", identity="aws", name="captf-creds-aws", mirrored="true", **meta):
    api.put(
        SECRET,
        {
            "metadata": {
                "name": name,
                "namespace": namespace,
                "labels": {labels.MIRRORED: mirrored},
                "annotations": {storage_keys.IDENTITY: identity},
                **meta,
            }
        },
    )


OPEN = {"metadata": {"name": "aws"}, "spec": {"allowedNamespaces": {"selector": {}}}}


class TestUsedNamespaces:
    def test_namespace_with_a_mirror_and_a_user_is_listed(self, api):
        for namespace in ("b", "a"):
            mirror(api, namespace)
            put(api, TERRAFORM_CLUSTER, "c", namespace=namespace, **AWS)
        assert used_namespaces(api, OPEN) == ("a", "b")

    def test_mirror_without_a_user_is_not_listed(self, api):
        mirror(api)
        assert used_namespaces(api, OPEN) == ()

    def test_user_without_a_mirror_is_not_listed(self, api):
        put(api, TERRAFORM_CLUSTER, "c", **AWS)
        assert used_namespaces(api, OPEN) == ()

    @pytest.mark.parametrize(
        "wrong",
        [
            {"name": "captf-creds-other"},
            {"identity": "other"},
            {"mirrored": "false"},
            {"deletionTimestamp": "2026-09-25T12:00:00Z"},
        ],
    )
    def test_foreign_or_terminating_secret_is_not_a_mirror(self, api, wrong):
        mirror(api, **wrong)
        put(api, TERRAFORM_CLUSTER, "c", **AWS)
        assert used_namespaces(api, OPEN) == ()

    def test_list_is_limited_to_1000_namespaces(self, api):
        for i in range(1002):
            mirror(api, f"n{i:04}")
            put(api, TERRAFORM_CLUSTER, "c", namespace=f"n{i:04}", **AWS)
        found = used_namespaces(api, OPEN)
        assert len(found) == 1000
        assert found[-1] == "n0999"


class TestIdentityController:
    def put_identity(self, api, keys=(), status=None, secret_ref=True, allowed=None):
        spec = {"requiredKeys": list(keys), "allowedNamespaces": allowed or {"list": ["ns"]}}
        if secret_ref:
            spec["secretRef"] = {"name": "source", "namespace": "captf-system"}
        obj = {"metadata": {"name": "aws", "generation": 3}, "spec": spec}
        if status:
            obj["status"] = status
        return api.put(TERRAFORM_CLUSTER_IDENTITY, obj)

    def put_source(self, api, owners=(), **data):
        meta = {"name": "source", "namespace": "captf-system"}
        if owners:
            meta["ownerReferences"] = list(owners)
        encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
        api.put(SECRET, {"metadata": meta, "data": encoded})

    def reconcile(self, api, sink=None):
        reconciler = IdentityReconciler(lambda ctx: api, api, sink, api.clock)
        return reconciler.reconcile(None, Request("", "aws"))

    def ready(self, api):
        status = api.find(TERRAFORM_CLUSTER_IDENTITY, "aws")["status"]
        return next(item for item in status["conditions"] if item["type"] == "Ready")

    def test_existing_source_makes_the_identity_ready(self, api):
        self.put_identity(api)
        self.put_source(api, A="1")
        sink = Sink()
        assert self.reconcile(api, sink).requeue_after == 300
        condition = self.ready(api)
        assert (condition["status"], condition["reason"]) == ("True", "SecretFound")
        assert condition["observedGeneration"] == 3
        assert sink == []

    @pytest.mark.parametrize(
        ("keys", "data", "reason", "named"),
        [
            ((), None, "SecretNotFound", ["captf-system/source"]),
            (("A", "B", "C"), {"B": "1"}, "CredentialsIncomplete", ["captf-system/source", "A", "C"]),
        ],
    )
    def test_missing_or_incomplete_source_is_reported_once(self, api, keys, data, reason, named):
        self.put_identity(api, keys)
        if data is not None:
            self.put_source(api, **data)
        sink = Sink()
        assert self.reconcile(api, sink).requeue_after == 30
        assert (self.ready(api)["status"], self.ready(api)["reason"]) == ("False", reason)
        assert all(part in self.ready(api)["message"] for part in named)
        assert sink.reasons == ["IdentitySecretNotFound"]
        self.reconcile(api, sink)
        assert sink.reasons == ["IdentitySecretNotFound"]
        self.put_source(api, A="", B="", C="")
        self.reconcile(api, sink)
        assert sink.reasons == ["IdentitySecretNotFound", "IdentitySecretFound"]

    def test_second_reconcile_makes_no_writes(self, api):
        self.put_identity(api)
        self.put_source(api, A="1")
        self.reconcile(api)
        api.clock.advance(300)
        before = len(api.writes)
        self.reconcile(api)
        assert len(api.writes) == before

    def test_identity_outside_the_watch_filter_is_ignored(self, api):
        self.put_identity(api)
        self.put_source(api, A="1")
        for watch_filter, written in (("mine", False), ("", True)):
            reconciler = IdentityReconciler(lambda ctx: api, api, None, api.clock, watch_filter=watch_filter)
            reconciler.reconcile(None, Request("", "aws"))
            assert ("status" in api.find(TERRAFORM_CLUSTER_IDENTITY, "aws")) is written

    def test_status_lists_the_namespaces_in_use(self, api):
        self.put_identity(api)
        self.put_source(api, A="1")
        mirror(api)
        put(api, TERRAFORM_CLUSTER, "c", **AWS)
        self.reconcile(api)
        assert api.find(TERRAFORM_CLUSTER_IDENTITY, "aws")["status"]["namespaces"] == ["ns"]
        api.delete(TERRAFORM_CLUSTER, "c", "ns")
        self.reconcile(api)
        assert "namespaces" not in api.find(TERRAFORM_CLUSTER_IDENTITY, "aws")["status"]

    @pytest.mark.parametrize("allowed", [{"list": ["other"]}, {"selector": {"matchLabels": {"a": "b"}}}])
    def test_namespace_that_is_not_allowed_loses_its_mirror_and_protects_nothing(self, api, allowed):
        self.put_identity(api)
        self.put_source(api, A="1")
        api.put(NAMESPACE, {"metadata": {"name": "ns"}})
        put(api, TERRAFORM_CLUSTER, "paused", **AWS)
        mirror(api)
        self.reconcile(api)
        assert api.find(SECRET, "source", "captf-system")["metadata"]["finalizers"]
        self.put_identity(api, allowed=allowed)
        self.reconcile(api, sink := Sink())
        assert api.find(SECRET, "captf-creds-aws", "ns") is None
        assert sink.reasons == ["MirrorRemoved"]
        assert not api.find(SECRET, "source", "captf-system")["metadata"].get("finalizers")
        assert "namespaces" not in api.find(TERRAFORM_CLUSTER_IDENTITY, "aws")["status"]

    def test_mirror_is_revoked_only_after_the_job_of_its_owner_has_ended(self, api):
        self.put_identity(api, allowed={"list": ["other"]})
        self.put_source(api, A="1")
        user = put(api, TERRAFORM_MACHINE, "m", **AWS)["metadata"]["uid"]
        mirror(api, ownerReferences=[{"kind": "TerraformMachine", "name": "m", "uid": user}])
        api.put(JOB, job_object("job", owner="m", owner_uid=user))
        assert self.reconcile(api).requeue_after == 30
        assert api.find(SECRET, "captf-creds-aws", "ns")
        assert not api.find(SECRET, "source", "captf-system")["metadata"].get("finalizers")
        assert "namespaces" not in api.find(TERRAFORM_CLUSTER_IDENTITY, "aws")["status"]
        api.put(JOB, job_object("job", owner="m", owner_uid=user, outcome="Complete"))
        assert self.reconcile(api).requeue_after == 300
        assert api.find(SECRET, "captf-creds-aws", "ns") is None

    def test_stale_cache_does_not_revoke_a_namespace_that_was_just_allowed(self, api):
        cache = MemoryApi(api.clock)
        for each, allowed in ((cache, "other"), (api, "ns")):
            self.put_identity(each, allowed={"list": [allowed]})
            mirror(each)
        IdentityReconciler(lambda ctx: api, cache, None, api.clock).reconcile(None, Request("", "aws"))
        assert api.find(SECRET, "captf-creds-aws", "ns")

    def test_failed_writes_in_a_tenant_namespace_do_not_block_the_status(self, api):
        self.put_identity(api, allowed={"list": ["other"]})
        self.put_source(api, A="1")
        mirror(api)
        forged = {"name": "forged", "namespace": "ns", "labels": {labels.IDENTITY_SOURCE: "true"}}
        api.put(SECRET, {"metadata": forged})

        def fail(verb, kind, name):
            if kind == SECRET and verb in ("patch", "delete"):
                raise InternalError("boom", code=500)

        api.before = fail
        assert self.reconcile(api).requeue_after == 30
        assert self.ready(api)["status"] == "True"

    def test_namespace_event_enqueues_the_identities_that_it_mirrors(self, api):
        mirror(api)
        mirror(api, "other", "gcp", "captf-creds-gcp")
        assert list(namespace_requests(api, {"metadata": {"name": "ns"}})) == [Request("", "aws")]

    def test_only_the_identity_owner_reference_is_removed_from_the_source(self, api):
        identity = self.put_identity(api)
        mine = {
            "apiVersion": "infrastructure.cluster.x-k8s.io/v1alpha1",
            "kind": "TerraformClusterIdentity",
            "name": "aws",
            "uid": identity["metadata"]["uid"],
        }
        other = {"apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "u"}
        self.put_source(api, owners=[other, mine], A="1")
        self.reconcile(api)
        source = api.find(SECRET, "source", "captf-system")
        assert source["metadata"]["ownerReferences"] == [other]
        assert source["data"] == {"A": "MQ=="}
        self.put_source(api, owners=[mine], A="1")
        self.reconcile(api)
        assert "ownerReferences" not in api.find(SECRET, "source", "captf-system")["metadata"]

    def test_read_error_fails_the_reconcile(self, api):
        self.put_identity(api)

        def fail(verb, kind, name):
            if kind == SECRET:
                raise InternalError("boom", code=500)

        api.before = fail
        with pytest.raises(InternalError):
            self.reconcile(api)

    def test_deleted_or_terminating_identity_is_not_updated(self, api):
        assert self.reconcile(api) is None
        identity = self.put_identity(api)
        identity["metadata"]["deletionTimestamp"] = "2026-09-25T12:00:00Z"
        api.put(TERRAFORM_CLUSTER_IDENTITY, identity)
        assert self.reconcile(api) is None
        assert api.writes == []

    def test_mirror_event_enqueues_its_identity(self, api):
        mirror(api)
        assert list(identity_requests(api.all(SECRET)[0])) == [Request("", "aws")]
        mirror(api, mirrored="no")
        assert list(identity_requests(api.all(SECRET)[0])) == []


def managed(api, kind, name, namespace="ns", managed_=True, **more):
    meta = {"name": name, "namespace": namespace}
    if managed_:
        meta["labels"] = {labels.MANAGED: "true"}
    api.put(kind, {"metadata": meta, **more})


def subject(name, kind="ServiceAccount"):
    return {"kind": kind, "name": name, "namespace": "ns"}


class TestSweep:
    @pytest.fixture
    def set_up(self, api):
        managed(api, SERVICE_ACCOUNT, "captf-runner")
        managed(api, ROLE_BINDING, "captf-runner", subjects=[subject("captf-runner")])
        managed(api, LEASE, "captf-run-x")
        managed(api, SERVICE_ACCOUNT, "default", managed_=False)
        managed(api, LEASE, "lock", managed_=False)
        return api

    def names(self, api):
        return sorted(
            f"{kind.kind}/{name_of(obj)}"
            for kind in (SERVICE_ACCOUNT, ROLE_BINDING, LEASE)
            for obj in api.all(kind)
        )

    @pytest.mark.parametrize("kind", [TERRAFORM_CLUSTER, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL])
    def test_namespace_with_a_workload_object_is_not_swept(self, set_up, kind):
        put(set_up, kind, "x")
        before = self.names(set_up)
        assert sweep_namespace(set_up, "ns") == []
        assert self.names(set_up) == before

    def test_concurrently_created_object_stops_the_sweep(self, set_up):
        def appear(verb, kind, name):
            if (verb, kind) == ("list", LEASE):
                put(set_up, TERRAFORM_MACHINE, "new")

        set_up.before = appear
        assert sweep_namespace(set_up, "ns") == []
        assert "ServiceAccount/captf-runner" in self.names(set_up)

    def test_concurrently_modified_resource_is_not_deleted(self, set_up):
        def change(verb, kind, name):
            if verb == "delete":
                set_up.before = lambda *_: None
                managed(set_up, kind, name)

        set_up.before = change
        deleted = sweep_namespace(set_up, "ns")
        assert len(deleted) == 2

    def test_one_failing_namespace_does_not_stop_the_others(self, set_up):
        managed(set_up, SERVICE_ACCOUNT, "captf-runner", namespace="bad")
        managed(set_up, SERVICE_ACCOUNT, "captf-runner", namespace="zoo")
        real = set_up.delete

        def delete(kind, name, namespace="", **options):
            if namespace == "bad":
                raise InternalError("boom", code=500)
            return real(kind, name, namespace, **options)

        set_up.delete = delete
        with pytest.raises(ExceptionGroup):
            sweep_all(set_up)
        left = {(obj["metadata"]["namespace"], name_of(obj)) for obj in set_up.all(SERVICE_ACCOUNT)}
        assert left == {("ns", "default"), ("bad", "captf-runner")}

    def test_sweep_is_limited_to_the_given_namespace(self, set_up):
        managed(set_up, SERVICE_ACCOUNT, "captf-runner", namespace="other")
        sweep_all(set_up, "other")
        assert "ServiceAccount/captf-runner" in self.names(set_up)


class TestPrune:
    def subjects(self, api):
        binding = api.find(ROLE_BINDING, "captf-runner", "ns")
        return None if binding is None else [item["name"] for item in binding["subjects"]]

    def bind(self, api, *subjects, managed_=True):
        managed(api, ROLE_BINDING, "captf-runner", managed_=managed_, subjects=list(subjects))

    def test_binding_without_used_subjects_is_deleted(self, api):
        self.bind(api, subject("sa-old"))
        put(api, TERRAFORM_MACHINE, "m", jobs={"serviceAccountName": "sa-new"})
        sweep_namespace(api, "ns")
        assert self.subjects(api) is None

    def test_unmanaged_binding_is_not_pruned(self, api):
        self.bind(api, subject("sa-old"), managed_=False)
        put(api, TERRAFORM_MACHINE, "m", jobs={"serviceAccountName": "sa-new"})
        sweep_namespace(api, "ns")
        assert self.subjects(api) == ["sa-old"]

    @pytest.mark.parametrize(
        ("cluster", "machine", "expected"),
        [
            ({}, {}, {"captf-runner"}),
            ({"jobs": {"serviceAccountName": "own"}}, {}, {"own"}),
            (
                {"jobs": {"serviceAccountName": "own"}, "defaults": {"jobs": {"serviceAccountName": "dflt"}}},
                {},
                {"own", "dflt"},
            ),
            ({"defaults": {"jobs": {"serviceAccountName": "dflt"}}}, {}, {"captf-runner", "dflt"}),
            (
                {"defaults": {"jobs": {"serviceAccountName": "dflt"}}},
                {"jobs": {"serviceAccountName": "mine"}},
                {"captf-runner", "mine"},
            ),
        ],
    )
    def test_accounts_in_use_follow_inheritance(self, api, cluster, machine, expected):
        clusters = [put(api, TERRAFORM_CLUSTER, "c", **cluster)]
        machines = [put(api, TERRAFORM_MACHINE, "m", **machine)]
        assert accounts_in_use(clusters, machines, ()) == expected

    def test_machine_with_an_unknown_cluster_keeps_all_default_accounts(self, api):
        clusters = [
            put(
                api,
                TERRAFORM_CLUSTER,
                "c",
                cluster="a",
                jobs={"serviceAccountName": "own"},
                defaults={"jobs": {"serviceAccountName": "dflt"}},
            )
        ]
        machines = [put(api, TERRAFORM_MACHINE, "m", cluster="unknown")]
        assert accounts_in_use(clusters, machines, ()) == {"own", "dflt", "captf-runner"}

    def test_defaults_of_all_clusters_with_the_same_label_are_kept(self, api):
        clusters = [
            put(api, TERRAFORM_CLUSTER, name, defaults={"jobs": {"serviceAccountName": f"of-{name}"}})
            for name in ("a", "b")
        ]
        machines = [put(api, TERRAFORM_MACHINE, "m")]
        assert accounts_in_use(clusters, machines, ()) == {"captf-runner", "of-a", "of-b"}
