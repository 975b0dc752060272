"""Tests leader election against a real API server, which validates the Lease and arbitrates races.

Each candidate has its own virtual clock.
"""

from tests.support.runnables import Candidate

from captf_runtime.client import Client
from captf_runtime.election import ElectionTimes, LeadershipLost
from captf_runtime.objects import LEASE, parse_time
from captf_runtime.testing import faults
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

TIMES = ElectionTimes(1500.0, 1000.0, 200.0)


def test_candidates_acquire_renew_and_release_the_lease_one_at_a_time(client: Client, namespace: str) -> None:
    waiting = [Candidate(client, VirtualClock(), name, namespace=namespace, times=TIMES) for name in "abcd"]
    for transitions in range(4):
        for candidate in waiting:
            candidate.advance()
        (leader,) = [candidate for candidate in waiting if candidate.elector.is_leader]
        client.patch(LEASE, "leader", {"metadata": {"labels": {leader.elector.identity: "led"}}}, namespace)
        leader.advance(200)
        spec = client.get(LEASE, "leader", namespace)["spec"]
        assert (spec["holderIdentity"], spec["leaseTransitions"]) == (leader.elector.identity, transitions)
        assert (spec["leaseDurationSeconds"], parse_time(spec["renewTime"])) == (1500, leader.clock.now())
        leader.end()
        waiting.remove(leader)
        for candidate in waiting:
            candidate.clock.advance(200)
    left = client.get(LEASE, "leader", namespace)
    assert (left["spec"]["holderIdentity"], len(left["metadata"]["labels"])) == ("", 4)


def test_partitioned_leader_stops_leading_before_it_is_replaced(
    target: ApiServer, client: Client, namespace: str
) -> None:
    first = Candidate(client, VirtualClock(), "first", namespace=namespace, times=TIMES).wait_until_leading()
    second = Candidate(client, VirtualClock(), "second", namespace=namespace, times=TIMES)
    fault = target.faults.add(faults.Match(verb="update", resource="leases"), faults.reset())
    first.advance(200, 1298)
    fault.remove()
    second.advance(200, 1298)
    assert (first.elector.fence.is_open, second.elector.is_leader) == (False, False)
    second.advance(2)
    second.wait_until_leading().end()
    eventually(lambda: first.clock.advance(200) or (first.done() and first.exits))
    assert isinstance(first.exception(), LeadershipLost)


def test_deleted_lease_is_recreated_by_the_leader_or_after_it_would_have_expired(
    client: Client, namespace: str
) -> None:
    first = Candidate(client, VirtualClock(), "first", namespace=namespace, times=TIMES).wait_until_leading()
    second = Candidate(client, VirtualClock(), "second", namespace=namespace, times=TIMES)
    second.advance()
    client.delete(LEASE, "leader", namespace, propagation_policy="Background")
    second.advance(200)
    first.advance(200)
    assert client.get(LEASE, "leader", namespace)["spec"]["holderIdentity"] == "first"
    assert (first.elector.is_leader, second.elector.is_leader) == (True, False)
    first.end()
    client.delete(LEASE, "leader", namespace, propagation_policy="Background")
    second.advance(1300)
    second.wait_until_leading().end()
