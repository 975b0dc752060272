"""Tests of which Jobs take a slot and which waiting object gets a free one."""

from __future__ import annotations

from collections import Counter

import pytest
from tests.support.job_objects import job_object

from captf_controllers.api import labels
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.slots import JobSlots, default_namespace_limit, total_limit
from captf_controllers.jobs.views import trim_job
from captf_runtime.testing.clock import VirtualClock


def owner(name, kind="TerraformMachine"):
    return Owner(kind, "ns", name, f"uid-of-{name}")


def job_of(of, job="", reference=(), **more):
    """Build a Job of the named object. The first letter of the name is the object's cluster."""
    obj = job_object(job or of, owner=of, owner_uid=f"uid-of-{of}", **more)
    obj["metadata"]["labels"][labels.CLUSTER_NAME] = of[0]
    obj["metadata"]["ownerReferences"][0].update(reference)
    return obj


class Slots(JobSlots):
    def __init__(self, *limits, namespace_limit=0):
        self.clock, self.limits, self.enqueued = VirtualClock(), limits or (0, 0), []
        super().__init__(self.clock, namespace_limit)
        self.enqueue = lambda kind, namespace, name: self.enqueued.append(name)

    def start(self, name, op="apply", kind="TerraformMachine"):
        """Simulate a reconcile that starts a Job. Return the `Blocker` if it gets no slot."""
        if not (wait := self.request(owner(name, kind), op, name[0], *self.limits)):
            self.reserve(owner(name, kind), name, name[0])
            self.job_seen(job_of(name, op=op))
        self.reconcile_finished(kind, "ns", name)
        return wait

    def end(self, name):
        self.job_seen(job_of(name, outcome="Complete"))

    def taken(self):
        taken = next(n for n in range(9) if not self.request(owner("probe"), "apply", "", n + 1, 1))
        self.reconcile_finished("TerraformMachine", "ns", "probe")
        return taken


@pytest.mark.parametrize(
    ("op", "active", "limit", "starts"),
    [
        ("apply", 199, 200, True),
        ("apply", 200, 200, False),
        ("destroy", 5, 0, True),
        ("refresh", 159, 200, True),
        ("refresh", 160, 200, False),
        ("drift", 15, 20, True),
        ("drift", 16, 20, False),
        ("plan", 19, 20, True),
        ("restore", 20, 20, False),
        ("refresh", 0, 1, True),
        ("refresh", 1, 1, False),
        ("apply", 0, 1, True),
    ],
)
def test_job_starts_only_below_the_limit_for_its_operation(op, active, limit, starts):
    for limits, named in (((limit, limit), "--max-active-jobs"), ((0, limit), "spec.maxActiveJobs")):
        slots = Slots(*limits)
        for n in range(active):
            slots.start(f"a{n}")
        wait = slots.start("a", op)
        assert (wait is None) is starts
        assert starts or f"{limit} Job slots ({named}" in wait.detail
        assert starts or ("80 %" in wait.detail) is (op in ("refresh", "drift"))
    assert not slots.start("b", op)


@pytest.mark.parametrize(("limit", "order"), [(1, "abcabcaa"), (6, "bcbcaaaa")])
def test_large_cluster_does_not_starve_other_clusters(limit, order):
    slots, names = Slots(limit, 0), [f"a{n}" for n in range(1000)] + ["b0", "b1", "c0", "c1"]
    waits = [slots.start(name) for name in names]
    assert sum(wait.requeue_after < 600 for wait in waits if wait) == 20, (
        "only the first 20 objects poll frequently"
    )
    running = names[:limit]
    for _ in names[limit:]:
        slots.end(running.pop(0))
        assert slots.start("a-newcomer")
        running.append(slots.enqueued[-1])
        assert not slots.start(running[-1])
    assert "".join(name[0] for name in slots.enqueued[:8]) == order
    assert sorted(slots.enqueued, key=lambda name: name[0]) == names[limit:]


def test_unused_reservation_goes_to_the_next_object():
    slots = Slots(0, 1)
    slots.start("a")
    slots.start("a-drift", "drift")
    for name in ("a-gone", "a-paused", "a-next", "a-paused"):
        slots.start(name)
    slots.start("a-cluster", kind="TerraformCluster")
    slots.reconcile_finished("TerraformMachine", "ns", "a-gone")
    slots.job_deleted("ns", "a")
    slots.clock.advance(60)
    assert slots.start("a-next")
    slots.reconcile_finished("TerraformMachine", "ns", "a-paused")
    assert not slots.start("a-next")
    slots.end("a-next")
    assert slots.enqueued == ["a-cluster", "a-paused", "a-next", "a-drift"]


def test_slot_reserved_during_the_denied_reconcile_is_kept():
    slots = Slots(1, 0)
    slots.start("a")
    assert slots.request(owner("b"), "apply", "b", 1, 0)
    slots.end("a")
    slots.reconcile_finished("TerraformMachine", "ns", "b")
    assert slots.start("c")
    assert not slots.start("b")


def test_reservation_counts_until_it_is_cancelled_or_expires():
    slots = Slots()
    slots.start("a", "drift")
    for name in "abc":
        slots.reserve(owner(name), name, name)
    assert slots.taken() == 3
    for name in "ab":
        slots.cancel("ns", name)
    assert slots.taken() == 2
    slots.clock.advance(61)
    assert slots.taken() == 1
    assert slots.active() == Counter({("TerraformMachine", "drift"): 1})


@pytest.mark.parametrize(
    "forged",
    [
        {"reference": {"controller": False}},
        {"reference": {"apiVersion": "example.com/v1"}},
        {"reference": {"uid": "of-an-earlier-one"}},
        {"reference": {"name": "nobody"}},
        {"kind": "TerraformCluster"},
        {"namespace": "elsewhere"},
    ],
)
def test_a_forged_job_takes_no_slot_and_inherits_none(forged):
    slots = Slots()
    slots.owner_seen(owner("a"))
    if "namespace" not in forged:
        slots.start("a")
    slots.job_seen(job_of("a", uid="forged", **forged))
    assert slots.taken() == 0
    assert not slots.active()


def test_jobs_of_a_known_object_share_one_slot_until_they_end():
    slots = Slots()
    for obj in (job_of("a"), job_of("a", "second"), job_of("b"), job_of("b", outcome="Failed")):
        slots.job_seen(obj)
    assert slots.taken() == 0
    for name in "ab":
        slots.owner_seen(owner(name))
    assert slots.taken() == 1
    slots.owner_deleted(owner("a"))
    slots.job_deleted("ns", "second")
    slots.job_seen(job_of("a", reference={"controller": False}))
    assert slots.taken() == 1
    slots.job_seen(job_of("a", "late"))
    slots.end("a")
    assert slots.taken() == 0


def test_destroy_gets_the_next_free_slot_of_its_cluster():
    slots = Slots(0, 2)
    for n in range(100):
        slots.start(f"a{n}")
    assert slots.start("a-old", "destroy")
    slots.end("a0")
    assert slots.enqueued == ["a-old"]


def test_destroys_do_not_starve_a_cluster_with_fewer_slots():
    slots = Slots(2, 0)
    for name in ("a0", "a1", "a2"):
        slots.start(name, "destroy")
    slots.start("b0")
    slots.end("a0")
    assert slots.enqueued == ["b0"]


@pytest.mark.parametrize(
    ("limits", "name", "op", "kind"),
    [
        ((0, 20), "a-old", "destroy", "TerraformMachine"),
        ((0, 20), "a", "apply", "TerraformCluster"),
        ((20, 0), "a-old", "destroy", "TerraformMachine"),
        ((20, 0), "b0", "apply", "TerraformMachine"),
    ],
)
def test_burst_leaves_a_slot_for_a_destroy_or_another_cluster(limits, name, op, kind):
    slots = Slots(*limits)
    for n in range(100):
        slots.start(f"a{n}")
    for finished in ("a0", "a1"):
        slots.end(finished)
    assert slots.enqueued == ["a20"]
    assert slots.is_reserved_for("TerraformMachine", "ns", "a20")
    assert not slots.start("a20")
    assert "many Jobs are waiting, so it starts only while less than 95 %" in slots.start("a100").detail
    assert not slots.start(name, op, kind)
    assert "all of" in slots.start("a-older", "destroy").detail


def test_whole_limit_is_used_again_when_the_queue_is_short():
    slots = Slots(0, 20)
    for n in range(41):
        slots.start(f"a{n}")
    slots.end("a0")
    assert not slots.enqueued
    slots.reconcile_finished("TerraformMachine", "ns", "a40")
    assert slots.enqueued == ["a20"]


NEIGHBOUR = Owner("TerraformMachine", "other", "neighbour", "uid")


def test_namespace_limit_applies_across_clusters_whatever_their_own_limit():
    slots = Slots(10, 1000, namespace_limit=2)
    assert not slots.start("a")
    assert not slots.start("b")
    assert "all of namespace ns's 2 Job slots (--namespace-max-active-jobs)" in slots.start("c").detail
    assert not slots.request(NEIGHBOUR, "apply", "a", 10, 0)
    slots.end("a")
    assert slots.enqueued == ["c"]


@pytest.mark.parametrize(("limit", "own"), [(1, 1), (2, 1), (5, 4), (20, 19), (200, 196)])
def test_one_namespace_leaves_a_slot_to_the_others_by_default(limit, own):
    total = total_limit(limit, 0)
    slots = Slots(total, 0, namespace_limit=default_namespace_limit(limit))
    waits = [slots.start(f"a{n}", "destroy") for n in range(300)]
    assert waits.count(None) == own
    assert not slots.request(NEIGHBOUR, "destroy", "a", total, 0)


def test_namespaces_have_no_limit_if_the_manager_has_none():
    assert (total_limit(0, 0), default_namespace_limit(0)) == (0, 0)


def test_explicit_namespace_limit_keeps_a_single_slot():
    slots = Slots(total_limit(1, 1), 0, namespace_limit=1)
    assert not slots.start("a")
    assert slots.request(NEIGHBOUR, "destroy", "a", *slots.limits)


def test_jobs_beyond_the_namespace_limit_take_no_slot_from_other_namespaces():
    slots = Slots(namespace_limit=2)
    for name in "abcde":
        slots.owner_seen(owner(name))
        slots.job_seen(job_of(name))
    assert not slots.request(NEIGHBOUR, "apply", "", 3, 0)
    slots.reconcile_finished("TerraformMachine", "other", "neighbour")
    for name in "abc":
        slots.end(name)
        assert slots.request(NEIGHBOUR, "apply", "", 2, 0)
    slots.end("d")
    assert slots.enqueued == ["neighbour"]


@pytest.mark.parametrize(("created_by_manager", "taken"), [(False, 0), (True, 1)])
def test_suspended_job_takes_a_slot_only_if_the_manager_created_it(created_by_manager, taken):
    slots, job = Slots(), job_of("a")
    slots.owner_seen(owner("a"))
    if created_by_manager:
        slots.reserve(owner("a"), "a", "a")
    slots.job_seen(trim_job(job | {"spec": {"suspend": True}}))
    assert slots.taken() == taken
    slots.job_seen(trim_job(job))
    assert slots.taken() == 1


def test_namespace_with_many_clusters_does_not_starve_another_namespace():
    slots = Slots(2, 0)
    for name in "abcd":
        slots.start(name)
    assert slots.request(NEIGHBOUR, "apply", "a", 2, 0)
    slots.end("a")
    assert slots.enqueued == ["neighbour"]


@pytest.mark.parametrize(("manager", "namespace", "cluster"), [(2, 0, 0), (0, 2, 0), (0, 0, 2)])
def test_overlapping_reconciles_fill_a_limit_exactly(manager, namespace, cluster):
    slots = Slots(manager, cluster, namespace_limit=namespace)

    def is_granted(name):
        return not slots.request(owner(name), "apply", "a", manager, cluster)

    assert is_granted("a0")
    slots.reserve(owner("a0"), "a0", "a")
    assert is_granted("a1"), "a reconcile and its Job share one slot"
    slots.clock.advance(600)
    assert not is_granted("a2"), "slow reconciles keep their slots"
    slots.reconcile_finished("TerraformMachine", "ns", "a1")
    assert (slots.enqueued, is_granted("a3"), is_granted("a2")) == (["a2"], False, True)
