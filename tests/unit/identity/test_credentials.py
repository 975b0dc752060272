"""Tests of allowed namespaces, the credential mirror, the runner's RBAC and their conditions."""

from __future__ import annotations

import base64
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest
from tests.support.event_sink import Sink
from tests.support.memory_api import MemoryApi, stale_write_conflict

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.cluster import TerraformClusterSpec
from captf_controllers.api.identity import TerraformClusterIdentitySpec
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import IdentityRef
from captf_controllers.identity.allowed import is_allowed
from captf_controllers.identity.credentials import (
    Credentials,
    CredentialsRequest,
    leave_mirror,
    prepare_credentials,
)
from captf_controllers.identity.mirror import MirrorResult, source_hash
from captf_controllers.identity.mirror_owners import owner_queue
from captf_controllers.identity.reference import effective_reference
from captf_controllers.status.events import Events
from captf_runtime.client import Forbidden, InternalError
from captf_runtime.objects import NAMESPACE, POD, ROLE_BINDING, SECRET, SERVICE_ACCOUNT
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

OWNER = Owner("TerraformMachine", "team-a", "web", "uid-web")
MIRROR = "captf-creds-aws"


@pytest.fixture
def api():
    return MemoryApi(VirtualClock())


@pytest.fixture
def sink():
    return Sink()


def b64(text):
    return base64.b64encode(text.encode()).decode()


def put_identity(api, name="aws", keys=(), **allowed):
    spec = {"secretRef": {"name": "source", "namespace": "captf-system"}}
    if allowed:
        spec["allowedNamespaces"] = allowed
    if keys:
        spec["requiredKeys"] = list(keys)
    api.put(TERRAFORM_CLUSTER_IDENTITY, {"metadata": {"name": name}, "spec": spec})


def put_source(api, **data):
    secret = {
        "metadata": {"name": "source", "namespace": "captf-system"},
        "type": "example/special",
        "data": {key: b64(value) for key, value in data.items()},
    }
    return api.put(SECRET, secret)


@pytest.fixture
def ready_api(api):
    put_identity(api, list=["team-a"])
    put_source(api, AWS_ACCESS_KEY_ID="AKIA")
    return api


def prepare(api, sink=None, *, reference="aws", kind=None, account="captf-runner", owner=OWNER, **more):
    ref = IdentityRef(reference, kind) if reference else None
    request = CredentialsRequest(owner, ref, account, **more)
    return prepare_credentials(api, request, Events(sink, {}), clock=api.clock)


def conditions_of(credentials: Credentials):
    return [(item.status, item.reason) for item in credentials.observations]


READY = [("True", "IdentityAllowed"), ("True", "Mirrored"), ("True", "RBACReady")]


class TestAllowed:
    @pytest.mark.parametrize(
        ("allowed", "namespace", "namespace_labels", "expected"),
        [
            (None, "team-a", {}, False),
            ({}, "team-a", {}, False),
            ({"list": ["team-a"]}, "team-a", None, True),
            ({"list": ["team-b"]}, "team-a", {}, False),
            ({"selector": {}}, "team-a", None, True),
            ({"selector": {"matchLabels": {"env": "prod"}}}, "team-a", {"env": "prod"}, True),
            ({"selector": {"matchLabels": {"env": "prod"}}}, "team-a", {"env": "dev"}, False),
            ({"selector": {"matchLabels": {"env": "prod"}}}, "team-a", None, False),
            ({"selector": {"matchExpressions": [{"key": "x", "operator": "Bad"}]}}, "team-a", {}, False),
            (
                {"list": ["team-a"], "selector": {"matchLabels": {"env": "prod"}}},
                "team-a",
                {"env": "dev"},
                True,
            ),
            (
                {"list": ["team-b"], "selector": {"matchLabels": {"env": "prod"}}},
                "team-a",
                {"env": "prod"},
                True,
            ),
            (
                {"selector": {"matchExpressions": [{"key": "x", "operator": "DoesNotExist"}]}},
                "team-a",
                {},
                True,
            ),
        ],
    )
    def test_list_and_selector_decide_whether_a_namespace_is_allowed(
        self, allowed, namespace, namespace_labels, expected
    ):
        fields = {} if allowed is None else {"allowedNamespaces": allowed}
        spec = msgspec.convert(fields, TerraformClusterIdentitySpec)
        assert is_allowed(spec, namespace, lambda: namespace_labels) is expected

    def test_listed_namespace_is_allowed_without_reading_its_labels(self):
        spec = msgspec.convert(
            {"allowedNamespaces": {"list": ["team-a"], "selector": {"matchLabels": {"a": "b"}}}},
            TerraformClusterIdentitySpec,
        )
        assert is_allowed(spec, "team-a", lambda: pytest.fail("read"))


@pytest.mark.parametrize(
    ("data", "digest"),
    [
        ({}, "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
        ({"A": b"1"}, "ad5906aa7ab239da89a13f0ff9fd5ff2e19d326fabcf389d287298f8fb996d91"),
        (
            {"AWS_SECRET_ACCESS_KEY": b"s3cret", "AWS_ACCESS_KEY_ID": b"AKIA"},
            "2e30873c454354d0f1cd78b44fc77f00909f788aefb14e8af74f01e7c5aa6bc2",
        ),
    ],
)
def test_source_hash_is_stable(data, digest):
    assert source_hash(data) == digest


class TestEffectiveReference:
    def cluster(self, **fields):
        return msgspec.convert({"source": {"image": "x"}, **fields}, TerraformClusterSpec)

    @pytest.mark.parametrize(
        ("own", "cluster", "expected"),
        [
            ("own", {"identityRef": {"name": "far"}}, "own"),
            (None, {"defaults": {"identityRef": {"name": "near"}}, "identityRef": {"name": "far"}}, "near"),
            (None, {"identityRef": {"name": "far"}}, "far"),
            (None, {}, None),
            (None, None, None),
        ],
    )
    def test_nearest_reference_is_used(self, own, cluster, expected):
        found = effective_reference(
            IdentityRef(own) if own else None, None if cluster is None else self.cluster(**cluster)
        )
        assert (found.name if found else None) == expected

    def test_name_and_kind_come_from_the_same_reference(self):
        cluster = self.cluster(
            identityRef={"name": "far"}, defaults={"identityRef": {"name": "s", "kind": "Secret"}}
        )
        found = effective_reference(None, cluster)
        assert (found.name, found.kind) == ("s", "Secret")


class TestIdentityConditions:
    def test_valid_identity_makes_all_conditions_true(self, ready_api, sink):
        credentials = prepare(ready_api, sink)
        assert conditions_of(credentials) == READY
        assert credentials.ready
        assert (credentials.secret_name, credentials.service_account) == (MIRROR, "captf-runner")
        assert sink.reasons == []

    def test_second_reconcile_makes_no_writes(self, ready_api, sink):
        prepare(ready_api)
        before = len(ready_api.writes)
        assert prepare(ready_api, sink).ready
        assert len(ready_api.writes) == before
        assert sink == []

    def test_missing_reference_is_reported_without_a_request(self, api):
        credentials = prepare(api, reference=None)
        assert conditions_of(credentials) == [("False", "IdentityNotFound"), ("Unknown", "MirrorPending")]
        assert not credentials.ready
        assert api.requests == []

    def test_missing_identity_is_reported(self, api):
        credentials = prepare(api)
        assert conditions_of(credentials)[0] == ("False", "IdentityNotFound")
        assert "aws" in credentials.observations[0].message

    def test_denied_namespace_is_reported_without_writes(self, api):
        put_identity(api, list=["team-b"])
        put_source(api)
        credentials = prepare(api)
        assert conditions_of(credentials) == [("False", "NamespaceNotAllowed"), ("Unknown", "MirrorPending")]
        message = credentials.observations[0].message
        assert "aws" in message
        assert "team-a" in message
        assert api.writes == []

    def test_missing_source_secret_is_reported(self, api):
        put_identity(api, list=["team-a"])
        credentials = prepare(api)
        assert conditions_of(credentials)[0] == ("False", "SecretNotFound")
        assert "captf-system/source" in credentials.observations[0].message
        assert credentials.error is None

    def test_missing_keys_are_reported_and_empty_values_are_accepted(self, api):
        put_identity(api, keys=("A", "B", "C"), list=["team-a"])
        put_source(api, A="1", B="")
        credentials = prepare(api)
        assert conditions_of(credentials)[0] == ("False", "CredentialsIncomplete")
        assert credentials.observations[0].message.endswith("C")
        put_source(api, A="1", B="", C="3")
        assert prepare(api).ready

    @pytest.mark.parametrize("kind", [TERRAFORM_CLUSTER_IDENTITY, NAMESPACE, SECRET])
    def test_read_error_sets_unknown_and_is_returned(self, api, kind):
        put_identity(api, selector={"matchLabels": {"a": "b"}})
        api.put(NAMESPACE, {"metadata": {"name": "team-a", "labels": {"a": "b"}}})
        put_source(api)

        def fail(verb, kind_, name):
            if kind_ == kind:
                raise InternalError("boom", code=500)

        api.before = fail
        credentials = prepare(api)
        assert conditions_of(credentials) == [
            ("Unknown", "IdentityCheckFailed"),
            ("Unknown", "MirrorPending"),
        ]
        assert isinstance(credentials.error, InternalError)

    def test_first_not_true_is_the_first_failed_condition(self, api):
        put_identity(api, list=["team-b"])
        assert prepare(api).first_not_true.type == "IdentityAllowed"


class TestLocalSecret:
    def test_local_secret_is_used_without_a_mirror(self, api):
        secret = api.put(SECRET, {"metadata": {"name": "mine", "namespace": "team-a"}, "data": {"K": "dg=="}})
        credentials = prepare(api, reference="mine", kind="Secret")
        assert conditions_of(credentials) == [
            ("True", "LocalSecret"),
            ("True", "Mirrored"),
            ("True", "RBACReady"),
        ]
        assert credentials.secret_name == "mine"
        assert api.get(SECRET, "mine", "team-a").get("data") == secret.get("data")
        assert [name for _, kind, name in api.writes if kind == "secrets"] == []

    def test_missing_local_secret_is_reported(self, api):
        credentials = prepare(api, reference="mine", kind="Secret")
        assert conditions_of(credentials)[0] == ("False", "SecretNotFound")
        assert "team-a/mine" in credentials.observations[0].message


class TestMirror:
    def mirror(self, api):
        return api.find(SECRET, MIRROR, "team-a")

    def owners(self, api):
        return [owner["uid"] for owner in self.mirror(api)["metadata"]["ownerReferences"]]

    def test_mirror_has_the_source_data_and_expected_metadata(self, ready_api):
        prepare(ready_api)
        mirror = self.mirror(ready_api)
        assert mirror["type"] == "Opaque"
        assert mirror["data"] == {"AWS_ACCESS_KEY_ID": b64("AKIA")}
        assert mirror["metadata"]["labels"] == {labels.MIRRORED: "true", labels.MANAGED: "true"}
        assert mirror["metadata"]["annotations"] == {
            storage_keys.IDENTITY: "aws",
            storage_keys.SOURCE_HASH: source_hash({"AWS_ACCESS_KEY_ID": b"AKIA"}),
        }
        assert mirror["metadata"]["ownerReferences"] == [
            {
                "apiVersion": "infrastructure.cluster.x-k8s.io/v1alpha1",
                "kind": "TerraformMachine",
                "name": "web",
                "uid": "uid-web",
            }
        ]

    def test_rotated_source_replaces_the_mirror_data(self, ready_api):
        prepare(ready_api)
        put_source(ready_api, NEW="1")
        prepare(ready_api)
        assert self.mirror(ready_api)["data"] == {"NEW": b64("1")}

    def test_modified_mirror_is_overwritten(self, ready_api):
        prepare(ready_api)
        tampered = self.mirror(ready_api)
        tampered["data"]["AWS_ACCESS_KEY_ID"] = b64("evil")
        ready_api.put(SECRET, tampered)
        prepare(ready_api)
        assert self.mirror(ready_api)["data"] == {"AWS_ACCESS_KEY_ID": b64("AKIA")}

    def test_each_user_adds_its_own_owner_reference(self, ready_api, sink):
        prepare(ready_api)
        prepare(ready_api, sink, owner=Owner("TerraformMachine", "team-a", "db", "uid-db"))
        assert self.owners(ready_api) == ["uid-web", "uid-db"]
        assert sink == []

    def test_owner_reference_with_an_old_uid_is_replaced(self, ready_api):
        prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "web", "uid-old"))
        prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "db", "uid-db"))
        prepare(ready_api)
        assert self.owners(ready_api) == ["uid-web", "uid-db"]

    def test_missing_managed_label_is_restored(self, ready_api):
        prepare(ready_api)
        mirror = self.mirror(ready_api)
        del mirror["metadata"]["labels"][labels.MANAGED]
        ready_api.put(SECRET, mirror)
        prepare(ready_api)
        assert self.mirror(ready_api)["metadata"]["labels"][labels.MANAGED] == "true"

    @pytest.mark.parametrize(
        "metadata",
        [
            {},
            {"labels": {labels.MIRRORED: "true"}, "annotations": {storage_keys.IDENTITY: "other"}},
            {"annotations": {storage_keys.IDENTITY: "aws"}},
        ],
    )
    def test_foreign_secret_with_the_same_name_is_not_modified(self, ready_api, metadata):
        foreign = {"metadata": {"name": MIRROR, "namespace": "team-a", **metadata}, "data": {"x": "eA=="}}
        stored = ready_api.put(SECRET, foreign)
        credentials = prepare(ready_api)
        assert conditions_of(credentials) == [("True", "IdentityAllowed"), ("False", "MirrorFailed")]
        assert credentials.error is None
        message = credentials.observations[1].message
        assert all(
            part in message for part in (MIRROR, labels.MIRRORED, storage_keys.IDENTITY, "never overwritten")
        )
        assert self.mirror(ready_api) == stored

    def test_update_is_retried_after_a_conflict(self, ready_api):
        prepare(ready_api)
        put_source(ready_api, NEW="1")
        conflicts = iter([True, True])

        def race(verb, kind, name):
            if (verb, kind, name) == ("update", SECRET, MIRROR) and next(conflicts, False):
                raise stale_write_conflict()

        ready_api.before = race
        assert prepare(_advancing(ready_api)).ready

    def test_an_api_error_is_reported_and_returned(self, ready_api):
        def fail(verb, kind, name):
            if (verb, kind) == ("create", SECRET):
                raise Forbidden("namespace is being terminated", code=403)

        ready_api.before = fail
        credentials = prepare(ready_api)
        assert conditions_of(credentials)[1] == ("False", "MirrorFailed")
        assert isinstance(credentials.error, Forbidden)

    def test_mirror_is_deleted_when_the_namespace_is_no_longer_allowed(self, ready_api, sink):
        prepare(ready_api)
        prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "db", "uid-db"))
        put_identity(ready_api, list=["team-b"])
        prepare(ready_api, sink, job_running=True)
        assert self.mirror(ready_api) is not None
        prepare(ready_api, sink)
        prepare(ready_api, sink)
        assert self.mirror(ready_api) is None
        assert sink.reasons == ["MirrorRemoved"]

    def test_mirror_is_deleted_when_the_identity_is_deleted(self, ready_api, sink):
        prepare(ready_api)
        ready_api.delete(TERRAFORM_CLUSTER_IDENTITY, "aws", "")
        prepare(ready_api, sink)
        assert self.mirror(ready_api) is None
        assert sink.reasons == ["MirrorRemoved"]

    def test_foreign_secret_is_not_deleted_when_the_namespace_is_denied(self, api):
        put_identity(api, list=["team-b"])
        api.put(SECRET, {"metadata": {"name": MIRROR, "namespace": "team-a"}})
        prepare(api)
        assert self.mirror(api) is not None

    def test_mirror_is_kept_when_the_source_is_missing(self, ready_api):
        prepare(ready_api)
        ready_api.delete(SECRET, "source", "captf-system")
        assert conditions_of(prepare(ready_api))[0] == ("False", "SecretNotFound")
        assert self.mirror(ready_api) is not None

    def test_old_mirror_is_deleted_after_an_identity_change(self, ready_api, sink):
        prepare(ready_api)
        put_identity(ready_api, name="gcp", list=["team-a"])
        prepare(ready_api, sink, reference="gcp", mirrors=(self.mirror(ready_api),))
        assert self.mirror(ready_api) is None
        assert sink.reasons == ["MirrorRemoved"]


def _advancing(api):
    """Give the API a clock that advances during sleeps, so that retries after a conflict do not block."""

    class Clock(VirtualClock):
        def sleep(self, seconds, stop=None):
            self.advance(seconds)
            return False

    api.clock = Clock()
    return api


class TestMirrorOwners:
    def owners(self, api):
        return [one["name"] for one in api.find(SECRET, MIRROR, "team-a")["metadata"]["ownerReferences"]]

    def machine(self, name):
        return Owner("TerraformMachine", "team-a", name, f"uid-{name}")

    def test_one_write_has_the_changes_of_all_waiting_threads(self, ready_api):
        prepare(ready_api)
        prepare(ready_api, owner=self.machine("old"))
        ready_api.requests.clear()
        queue = owner_queue("team-a", "aws")
        with ThreadPoolExecutor(3) as threads, queue.lock:
            joined = [threads.submit(prepare, ready_api, owner=self.machine(name)) for name in "ab"]
            left = threads.submit(leave_mirror, ready_api, "team-a", "uid-old", "aws", Events(None, {}))
            eventually(lambda: len(queue.changes()) == 3)
        assert all(one.result().ready for one in joined)
        assert left.result() is not MirrorResult.CONFLICT
        assert sorted(self.owners(ready_api)) == ["a", "b", "web"]
        assert ready_api.writes == [("patch", "secrets", MIRROR)]

    @pytest.mark.parametrize(("others", "seconds"), [(250, 0.2), (5000, 1)])
    def test_removals_from_a_large_mirror_wait_for_each_other(self, ready_api, others, seconds):
        prepare(ready_api)
        mirror = ready_api.find(SECRET, MIRROR, "team-a")
        mirror["metadata"]["ownerReferences"] += [
            self.machine(str(number)).reference().to_dict() for number in range(others)
        ]
        ready_api.put(SECRET, mirror)
        ready_api.requests.clear()
        clock = ready_api.clock
        with ThreadPoolExecutor(3) as threads:
            for name in "012":
                threads.submit(
                    leave_mirror, ready_api, "team-a", f"uid-{name}", "aws", Events(None, {}), clock=clock
                )
            clock.wait_for_waiters(3)
            clock.advance(seconds)
        assert self.owners(ready_api) == ["web", *map(str, range(3, others))]
        assert ready_api.writes == [("patch", "secrets", MIRROR)]

    def test_full_mirror_is_reported_to_a_new_object_and_still_serves_its_owners(self, ready_api):
        prepare(ready_api)
        mirror = ready_api.find(SECRET, MIRROR, "team-a")
        mirror["metadata"]["ownerReferences"] += [
            self.machine(f"{number:020}").reference().to_dict() for number in range(11_198)
        ]
        ready_api.put(SECRET, mirror)
        new = self.machine("n" * 20)
        refused = prepare(ready_api, owner=new)
        assert (conditions_of(refused)[1], refused.error) == (("False", "MirrorFailed"), None)
        assert "each of the 11199 objects" in refused.first_not_true.message
        assert prepare(ready_api).ready
        assert prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "web", "uid-restored")).ready

        leave_mirror(ready_api, "team-a", f"uid-{0:020}", "aws", Events(None, {}))
        assert prepare(ready_api, owner=new).ready


class TestReleasingMirrors:
    def release(self, api, uid, sink=None):
        return leave_mirror(api, "team-a", uid, "aws", Events(sink, {}))

    @pytest.fixture
    def two_users(self, ready_api):
        prepare(ready_api)
        prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "db", "uid-db"))
        return ready_api

    def test_mirror_is_deleted_with_its_last_owner(self, two_users, sink):
        assert self.release(two_users, "uid-web", sink) is MirrorResult.DROPPED
        assert sink == []
        assert self.release(two_users, "uid-web", sink) is MirrorResult.KEPT
        assert self.release(two_users, "uid-db", sink) is MirrorResult.DELETED
        assert sink.reasons == ["MirrorRemoved"]
        assert self.release(two_users, "uid-db", sink) is MirrorResult.KEPT

    @pytest.mark.parametrize("users", [1, 2])
    def test_concurrently_added_owner_is_kept(self, ready_api, users):
        prepare(ready_api)
        if users == 2:
            prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "db", "uid-db"))

        def join(verb, kind, name):
            if verb in ("patch", "delete"):
                ready_api.before = lambda *_: None
                prepare(ready_api, owner=Owner("TerraformMachine", "team-a", "new", "uid-new"))

        ready_api.before = join
        assert self.release(ready_api, "uid-web") is MirrorResult.CONFLICT
        mirror = ready_api.find(SECRET, MIRROR, "team-a")
        assert "uid-new" in [owner["uid"] for owner in mirror["metadata"]["ownerReferences"]]

    def test_foreign_secret_is_kept(self, api):
        foreign = {
            "metadata": {
                "name": MIRROR,
                "namespace": "team-a",
                "ownerReferences": [{"apiVersion": "v1", "kind": "X", "name": "x", "uid": "uid-web"}],
            }
        }
        api.put(SECRET, foreign)
        assert self.release(api, "uid-web") is MirrorResult.KEPT


class TestRunnerAccess:
    def subjects(self, api):
        binding = api.find(ROLE_BINDING, "captf-runner", "team-a")
        return None if binding is None else [subject["name"] for subject in binding["subjects"]]

    def account(self, api, name, opted_in=True):
        meta = {"name": name, "namespace": "team-a"}
        if opted_in:
            meta["labels"] = {labels.RUNNER: "true"}
        api.put(SERVICE_ACCOUNT, {"metadata": meta})

    def binding(self, api, subjects, managed=True, role="captf-runner"):
        meta = {"name": "captf-runner", "namespace": "team-a"}
        if managed:
            meta["labels"] = {labels.MANAGED: "true"}
        api.put(
            ROLE_BINDING,
            {
                "metadata": meta,
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
                "subjects": subjects,
            },
        )

    def subject(self, name, kind="ServiceAccount", namespace="team-a"):
        return {"kind": kind, "name": name, "namespace": namespace}

    def test_default_service_account_and_binding_are_created(self, ready_api):
        prepare(ready_api)
        account = ready_api.find(SERVICE_ACCOUNT, "captf-runner", "team-a")
        assert account["metadata"]["labels"] == {labels.MANAGED: "true"}
        binding = ready_api.find(ROLE_BINDING, "captf-runner", "team-a")
        assert binding["metadata"]["labels"] == {labels.MANAGED: "true"}
        assert binding["roleRef"] == {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": "captf-runner",
        }
        assert binding["subjects"] == [self.subject("captf-runner")]

    def test_existing_default_service_account_is_not_modified(self, ready_api):
        self.account(ready_api, "captf-runner", opted_in=False)
        before = ready_api.find(SERVICE_ACCOUNT, "captf-runner", "team-a")
        assert prepare(ready_api).ready
        assert ready_api.find(SERVICE_ACCOUNT, "captf-runner", "team-a") == before

    def test_opted_in_service_account_is_bound(self, ready_api):
        self.account(ready_api, "deployer")
        prepare(ready_api)
        credentials = prepare(ready_api, account="deployer")
        assert credentials.ready
        assert credentials.service_account == "deployer"
        assert self.subjects(ready_api) == ["captf-runner", "deployer"]

    @pytest.mark.parametrize("exists", [True, False])
    def test_service_account_without_opt_in_is_denied_and_unbound(self, ready_api, exists):
        if exists:
            self.account(ready_api, "deployer", opted_in=False)
        self.binding(ready_api, [self.subject("deployer"), self.subject("captf-runner")])
        running = prepare(ready_api, account="deployer", job_running=True)
        assert conditions_of(running)[2] == ("False", "ServiceAccountNotOptedIn")
        assert self.subjects(ready_api) == ["deployer", "captf-runner"]
        credentials = prepare(ready_api, account="deployer")
        message = credentials.observations[2].message
        assert "team-a/deployer" in message
        assert labels.RUNNER in message
        assert credentials.error is None
        assert self.subjects(ready_api) == ["captf-runner"]

    def test_binding_is_deleted_with_its_last_subject(self, ready_api):
        self.binding(ready_api, [self.subject("deployer")])
        prepare(ready_api, account="deployer")
        assert self.subjects(ready_api) is None

    def test_service_account_of_a_running_pod_stays_bound(self, ready_api):
        self.binding(ready_api, [self.subject("deployer")])
        pod = {
            "metadata": {"name": "p", "namespace": "team-a", "labels": {labels.MANAGED: "true"}},
            "spec": {"serviceAccountName": "deployer"},
            "status": {"phase": "Running"},
        }
        ready_api.put(POD, pod)
        assert not prepare(ready_api, account="deployer").ready
        assert self.subjects(ready_api) == ["deployer"]

    def test_unauthorized_and_duplicate_subjects_are_removed(self, ready_api):
        self.account(ready_api, "opted-in")
        self.account(ready_api, "unlabelled", opted_in=False)
        self.binding(
            ready_api,
            [
                {"kind": "User", "name": "eve", "apiGroup": "rbac.authorization.k8s.io"},
                self.subject("opted-in"),
                self.subject("unlabelled"),
                self.subject("missing"),
                self.subject("opted-in"),
                self.subject("captf-runner", namespace="other"),
                {"kind": "Group", "name": "all", "apiGroup": "rbac.authorization.k8s.io"},
            ],
        )
        prepare(ready_api)
        assert self.subjects(ready_api) == ["opted-in", "captf-runner"]

    def test_unmanaged_binding_is_reported_and_not_modified(self, ready_api):
        self.binding(ready_api, [self.subject("x")], managed=False)
        credentials = prepare(ready_api)
        assert conditions_of(credentials)[2] == ("False", "RBACFailed")
        assert credentials.error is not None
        assert credentials.secret_name == ""
        assert self.subjects(ready_api) == ["x"]

    def test_binding_to_another_role_is_recreated(self, ready_api):
        self.account(ready_api, "opted-in")
        self.binding(ready_api, [self.subject("opted-in")], role="admin")
        assert prepare(ready_api).ready
        binding = ready_api.find(ROLE_BINDING, "captf-runner", "team-a")
        assert binding["roleRef"]["name"] == "captf-runner"
        assert self.subjects(ready_api) == ["opted-in", "captf-runner"]

    def test_concurrently_created_binding_is_updated(self, ready_api):
        def race(verb, kind, name):
            if (verb, kind) == ("create", ROLE_BINDING):
                ready_api.before = lambda *_: None
                self.account(ready_api, "deployer")
                self.binding(ready_api, [self.subject("deployer")])

        ready_api.before = race
        assert prepare(ready_api).ready
        assert self.subjects(ready_api) == ["deployer", "captf-runner"]

    def test_an_api_error_is_reported_and_returned(self, ready_api):
        def fail(verb, kind, name):
            if (verb, kind) == ("create", SERVICE_ACCOUNT):
                raise Forbidden("quota", code=403)

        ready_api.before = fail
        credentials = prepare(ready_api)
        assert conditions_of(credentials)[2] == ("False", "RBACFailed")
        assert "quota" in credentials.observations[2].message
        assert isinstance(credentials.error, Forbidden)
