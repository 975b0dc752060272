"""Tests of leases, the operation gate and Job creation. `test_lease_safety.py` covers their interleavings."""

from __future__ import annotations

import pytest
from tests.support.job_objects import NAME, NOON, at, job, job_object, pod, pod_object
from tests.support.memory_api import MemoryApi

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.launch import Deferred, launch
from captf_controllers.jobs.leases import Claim, Leases
from captf_controllers.jobs.outcomes import classify
from captf_controllers.jobs.uncached import find_uncached_job
from captf_controllers.jobs.views import delete_job
from captf_runtime.client import AlreadyExists, Conflict, Forbidden, InternalError, NotFound, RequestTimeout
from captf_runtime.objects import JOB, LEASE, POD
from captf_runtime.testing.clock import VirtualClock

CLUSTER = "TerraformCluster"
BOOM, GONE, QUOTA = InternalError("boom", code=500), NotFound("gone", code=404), Forbidden("quota", code=403)


class Api(MemoryApi):
    """An in-memory API server. Each call of `leases` or `claim` simulates a new process without lease memory."""

    def __init__(self):
        self.time = VirtualClock(NOON)
        super().__init__(self.time)

    def leases(self, kind="TerraformMachine", name="web", cluster="prod"):
        return Leases(self, Owner(kind, "ns", name, "owner-uid"), cluster, self.time)

    def claim(self, job=NAME, op="apply", gate=True, **owner):
        return Claim(self.leases(**owner), op, job, 3600, gate=gate)

    def held(self, *args, **more):
        claim = self.claim(*args, **more)
        assert claim.acquire() is None
        return claim

    def holders(self):
        return sorted(lease["spec"]["holderIdentity"] for lease in self.all(LEASE))

    def on(self, verb, kind, action):
        """Before each matching request, raise `action` if it is an exception, or else call it."""

        def before(*request):
            if request[:2] == (verb, kind):
                if isinstance(action, Exception):
                    raise action
                action()

        self.before = before


@pytest.fixture
def api():
    return Api()


def test_lease_records_holder_operation_time_and_duration(api):
    api.held("job-1")
    (lease,) = api.all(LEASE)
    assert lease["metadata"]["labels"] == {
        "velero.io/exclude-from-backup": "true",
        labels.LEASE: "run",
        labels.MANAGED: "true",
        labels.OWNER_KIND: "TerraformMachine",
        labels.OWNER_NAME: "web",
        labels.CLUSTER_NAME: "prod",
    }
    assert lease["metadata"]["annotations"] == {
        storage_keys.LEASE_OP: "apply",
        storage_keys.LEASE_OWNER: "web",
        storage_keys.LEASE_ACQUIRED_AT: "2026-09-25T12:00:00.000000Z",
    }
    assert lease["spec"] == {
        "holderIdentity": "job-1",
        "acquireTime": "2026-09-25T12:00:00.000000Z",
        "leaseDurationSeconds": 4500,
    }
    assert "ownerReferences" not in lease["metadata"]


@pytest.mark.parametrize("dated", ["as written", "by its creation", "in the future"])
@pytest.mark.parametrize(
    ("outcome", "phase", "seconds"),
    [
        (None, None, 60),
        (None, "Failed", 60),
        (None, "Running", 4500),
        ("", None, 4500),
        ("Complete", None, 0),
        ("Failed", "Failed", 0),
        *(("Failed", phase, 4500) for phase in ("Pending", "Running", "Unknown", "")),
    ],
)
def test_lease_is_held_until_job_and_pod_end_or_it_expires(api, dated, outcome, phase, seconds):
    leases = api.held().leases
    (lease,) = api.all(LEASE)
    if dated == "by its creation":
        lease["metadata"]["annotations"], lease["spec"] = {}, {"holderIdentity": NAME}
    elif dated == "in the future":  # The age is measured from when this version was first seen.
        lease["metadata"]["annotations"][storage_keys.LEASE_ACQUIRED_AT] = "2027-09-25T12:00:00Z"
        api.put(LEASE, lease)
        assert leases.live()
        api.time.advance(9000)
    api.put(LEASE, lease)
    if outcome is not None:
        api.put(JOB, job_object(outcome=outcome))
    if phase is not None:
        api.put(POD, pod_object(phase=phase))
    for step in (seconds, 1) if seconds else ():
        assert leases.live().holder == NAME
        api.time.advance(step)
    assert leases.live() is None
    assert Claim(leases, "apply", "next", 1).acquire() is None
    assert api.holders() == ["next"]


def test_lease_of_a_job_that_starts_late_expires_after_the_deadline_of_that_job(api):
    leases = api.held().leases
    api.put(JOB, job_object() | {"status": {}})
    api.time.advance(9000)
    assert leases.machine_operations() == [NAME]
    api.put(JOB, job_object() | {"status": {"startTime": at(9000).isoformat()}})
    api.time.advance(4500)
    assert leases.machine_operations() == [NAME]
    api.time.advance(1)
    assert leases.machine_operations() == []


def test_deleted_job_that_started_late_holds_its_lease_until_its_pod_ends(api):
    leases = api.held().leases
    api.time.advance(9000)
    api.put(POD, pod_object(phase="Running", created=9000))
    assert leases.machine_operations() == [NAME]
    api.put(POD, pod_object(phase="Failed", created=9000))
    assert leases.machine_operations() == []


def test_read_error_is_raised_and_a_lease_without_a_holder_is_free(api):
    leases = api.held().leases
    api.put(JOB, job_object(outcome="Failed"))
    api.on("list", POD, BOOM)
    with pytest.raises(InternalError):
        leases.live()
    api.put(LEASE, api.all(LEASE)[0] | {"spec": {}})
    assert leases.live() is None


@pytest.mark.parametrize(("verb", "error"), [("update", Conflict("modified", code=409)), ("get", GONE)])
def test_lost_race_reports_another_manager(api, verb, error):
    api.held()
    api.time.advance(61)
    api.on(verb, LEASE, error)
    assert "another manager acquired the lease" in api.claim("next").acquire().detail


@pytest.mark.parametrize(
    ("first", "second", "waits_for", "holders"),
    [
        ({}, {"op": "refresh"}, "RunLease", "a"),
        ({}, {"name": "db"}, "", "ab"),
        ({"kind": CLUSTER}, {}, "ClusterOperation", "aa"),
        ({"kind": CLUSTER}, {"kind": "TerraformMachinePool"}, "ClusterOperation", "aa"),
        *(({"kind": CLUSTER}, {"op": op}, "", "aab") for op in ("refresh", "drift", "plan")),
        ({"kind": CLUSTER}, {"gate": False}, "", "aab"),
        ({"kind": CLUSTER}, {"kind": CLUSTER, "name": "twin"}, "RunLease", "aa"),
        ({"kind": CLUSTER, "cluster": ""}, {"cluster": ""}, "", "ab"),
        ({"op": "destroy"}, {"kind": CLUSTER}, "MachineOperations", "abb"),
        ({"op": "refresh"}, {"kind": CLUSTER}, "", "abb"),
        ({"cluster": "staging"}, {"kind": CLUSTER}, "", "abb"),
    ],
)
def test_conflicting_operation_waits_and_keeps_only_cluster_leases(api, first, second, waits_for, holders):
    api.held("a", **first)
    wait = api.claim("b", **second).acquire()
    assert (wait.reason.removeprefix("WaitingFor") if wait else "") == waits_for
    assert not wait or "Job a of" in wait.detail or "(Jobs a)" in wait.detail
    assert api.holders() == list(holders)


def test_new_machines_queue_behind_a_cluster_for_as_long_as_it_waits(api):
    for name in "abcdefg":
        api.held(name, name=name)
        api.put(JOB, job_object(name))
    for _ in range(5):
        message = api.claim("cluster", kind=CLUSTER).acquire().detail
        api.time.advance(30)
    assert (
        "7 machine and machine pool operations of cluster prod to finish (Jobs a, b, c, d, e, …)" in message
    )
    assert api.claim().acquire().reason == "WaitingForClusterOperation"


@pytest.mark.parametrize(("kind", "verb"), [(CLUSTER, "list"), ("TerraformMachine", "get")])
def test_error_at_the_gate_releases_all_leases(api, kind, verb):
    api.on(verb, LEASE, BOOM)
    with pytest.raises(InternalError):
        api.claim(kind=kind).acquire()
    assert api.holders() == []


@pytest.mark.parametrize("special_case", ["", "another Job", "its pod runs", "taken over", "rejected"])
def test_finished_job_releases_both_leases(api, special_case):
    leases = api.held(kind=CLUSTER).leases
    if special_case == "taken over":
        api.on("delete", LEASE, lambda: [api.put(LEASE, lease) for lease in api.all(LEASE)])
    if special_case == "rejected":
        api.on("delete", LEASE, BOOM)
    pods = [pod(phase="Running" if special_case == "its pod runs" else "Failed")]
    leases.release(classify(job("other" if special_case == "another Job" else NAME, outcome="Failed"), pods))
    assert api.holders() == ([NAME, NAME] if special_case else [])


@pytest.mark.parametrize("following", [NAME, "next"])
def test_pod_of_a_deleted_job_blocks_the_next_start_by_the_same_manager(api, following):
    claim = api.held()
    launch(claim, job_object())
    api.put(POD, pod_object(phase="Running"))
    delete_job(api, claim.leases.job(NAME))
    assert Claim(claim.leases, "apply", following, 3600).acquire().reason == "WaitingForRunLease"


def test_a_claim_is_not_withdrawn_while_its_job_may_exist(api):
    api.on("get", JOB, BOOM)
    api.held().withdraw()
    assert api.holders() == [NAME]


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("cluster", ["prod", ""])
def test_cleanup_keeps_the_state_lock_and_leases_with_a_colliding_label(api, order, cluster):
    mine, other = ("n" * 64, names.label_value("n" * 64))[::order]
    api.held("mine", kind=CLUSTER, name=mine)
    api.held("other", kind=CLUSTER, name=other, cluster="other")
    lock = {"name": "lock", "namespace": "ns", "labels": names.owner_labels(CLUSTER, mine)}
    api.put(LEASE, {"metadata": lock, "spec": {"holderIdentity": "lock"}})
    api.leases(CLUSTER, mine, cluster).delete_all()
    assert api.holders() == ["lock", "other", "other"]


@pytest.mark.parametrize(
    ("existing", "expected", "left"),
    [
        ({}, "adopted=True", 1),
        ({"outcome": "Failed"}, "is not recorded yet", 1),
        ({"owner_uid": "earlier"}, "is still running", 1),
        ({"owner_uid": "earlier", "outcome": "Complete"}, "Deleted Job", 0),
        ({"owner_uid": "other", "owner": "other", "outcome": "Complete"}, "belongs to another object", 1),
    ],
)
def test_launch_adopts_or_defers_when_the_job_name_exists(api, existing, expected, left):
    obj = job_object(**existing)
    obj["metadata"]["labels"][labels.OWNER_NAME] = "web"
    api.put(JOB, obj)
    assert expected in repr(launch(api.held(), job_object()))
    assert len(api.all(JOB)) == len(api.all(LEASE)) == left


@pytest.mark.parametrize(
    ("error", "exists", "kept"),
    [
        (QUOTA, False, False),
        (QUOTA, True, True),
        (BOOM, False, True),
        (RequestTimeout("late", ambiguous=True), False, True),
        (AlreadyExists("and gone again", code=409), False, True),
    ],
)
def test_failed_create_releases_the_leases_only_if_no_job_can_exist(api, error, exists, kept):
    if exists:
        api.put(JOB, job_object())
    api.on("create", JOB, error)
    with pytest.raises(type(error)):
        launch(api.held(), job_object())
    assert api.holders() == [NAME] * kept


@pytest.mark.parametrize(
    ("seconds", "meanwhile", "holders"),
    [
        (30, lambda api: None, [NAME]),
        (1, lambda api: api.objects.restore({}), [NAME]),
        (61, lambda api: api.held("other"), ["other"]),
        (31, lambda api: api.claim("cluster", kind=CLUSTER).acquire(), ["cluster", "cluster"]),
        (30, lambda api: api.on("update", LEASE, lambda: api.time.advance(30)), []),
    ],
)
def test_a_job_is_created_under_fresh_leases_or_not_at_all(api, seconds, meanwhile, holders):
    claim = api.held()
    api.time.advance(seconds)
    meanwhile(api)
    created = not isinstance(launch(claim, job_object()), Deferred)
    assert created == bool(api.all(JOB)) == (holders == [NAME])
    assert api.holders() == holders
    assert not created or api.all(LEASE)[0]["spec"]["acquireTime"].endswith(f":{seconds:02}.000000Z")


@pytest.mark.parametrize(
    ("named_by", "existing", "is_found"),
    [
        ("status", {"outcome": "Complete"}, True),
        ("status", {"owner_uid": "earlier"}, False),
        ("lease", {}, True),
        ("lease", {"outcome": "Failed"}, False),
        ("lease", {"owner": "one with the same label"}, False),
    ],
)
def test_uncached_job_is_found_through_the_status_or_the_lease(api, named_by, existing, is_found):
    leases, named = (api.leases(), NAME) if named_by == "status" else (api.held().leases, "")
    assert not find_uncached_job(leases, [], at(0), named)
    obj = job_object(**existing)
    obj["metadata"]["labels"][labels.OWNER_NAME] = "web"
    api.put(JOB, obj)
    assert bool(find_uncached_job(leases, [], at(0), named)) is is_found
    assert not find_uncached_job(leases, [job()], at(0), named)
    api.on("get", JOB, BOOM)
    with pytest.raises(InternalError):
        find_uncached_job(leases, [], at(0), named)
