"""A pool without Machines has no Nodes to ask, so only its checks can show that a missing VM is lost.

Cluster API deletes the Node of each provider ID that leaves `spec.providerIDList`, without a drain.
"""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import HEALTHY, Harness

from captf_controllers.api.annotations import REFRESH_REQUESTED_AT
from captf_controllers.ledger.per_run import read_verification_request
from captf_controllers.runner.missing.entries import Entry
from captf_controllers.runner.protocol.verification import StopCause, VerificationReport, VerificationRequest
from captf_runtime.objects import Object, format_time

VMS = ("a", "b", "c")


def outputs(vms: list[str]) -> Object:
    return {"provider_id_list": [f"noop:///{vm}" for vm in vms], "replicas": len(vms), "health": HEALTHY}


class Pool(Case):
    """A pool of three VMs, whose Jobs end as the test decides."""

    def start(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.provision(membershipRefreshIntervalSeconds=3600)
        self.check()

    @property
    def published(self) -> str:
        return "".join(one.removeprefix("noop:///") for one in self.object["spec"]["providerIDList"])

    def start_check(self) -> Object:
        if not self.unfinished_jobs():
            self.advance(1)
            self.patch({"metadata": {"annotations": {REFRESH_REQUESTED_AT: self._now()}}})
            self.settle()
        return self.job("refresh")

    def check(self, missing: str = "", *, after: float = 0) -> None:
        """Run a complete check that misses some of the VMs."""
        self.advance(after)
        job = self.start_check()
        self.harness.finish_job(job, verification=VerificationReport(not_found=missing, is_complete=True))
        self.store(missing, lacking=missing, reported=missing)

    def store(self, missing: str, *, lacking: str, reported: str) -> None:
        """Write a state that lists the `missing` VMs, and whose outputs are `lacking` some VMs."""
        self.entries = {vm: self.entries.get(vm) or self._entry(vm) for vm in missing}
        listed = {
            "entries": [entry._asdict() for entry in self.entries.values()],
            "addresses": [self._entry(vm).address for vm in reported],
        }
        stored = outputs([vm for vm in VMS if vm not in lacking]) | {"captf_missing": listed}
        self.harness.write_state(self.kind, self.name, outputs=stored)
        self.settle()

    def request_of_apply(self) -> VerificationRequest:
        found = read_verification_request(self.harness.client, self.job("apply"))
        assert found is not None
        return found[1]

    def _entry(self, vm: str) -> Entry:
        return Entry(f'module.role.server.node["{vm}"]', vm, self._now(), is_confirmed=True, is_vm=True)

    def _now(self) -> str:
        return format_time(self.harness.clock.now())


@pytest.fixture
def pool(harness: Harness) -> Pool:
    pool = Pool(harness, "TerraformMachinePool")
    pool.start()
    return pool


def test_each_provider_id_stays_until_its_own_vm_is_lost(pool: Pool) -> None:
    pool.check("a")
    pool.check("ab", after=120)
    assert pool.published == "abc"
    pool.check("ab", after=60)
    assert pool.published == "bc"
    pool.check("ab", after=120)
    assert pool.published == "c"


@pytest.mark.parametrize("interruption", ["failed check", "restart"])
def test_interruption_of_the_checks_keeps_the_provider_id_for_three_more_minutes(
    pool: Pool, interruption: str
) -> None:
    pool.check("a")
    pool.advance(120)
    if interruption == "restart":
        pool.harness.restart()
    else:
        pool.harness.finish_job(pool.start_check(), "failed")
        pool.settle()
    pool.check("a", after=120)
    assert pool.published == "abc"
    pool.check("a", after=180)
    assert pool.published == "bc"


def test_vm_that_a_stopped_check_has_found_again_keeps_its_provider_id(pool: Pool) -> None:
    pool.check("ab")
    pool.store("b", lacking="ab", reported="ab")
    pool.advance(180)
    job = pool.start_check()
    report = VerificationReport(not_found="b", is_complete=True, stop=StopCause.RENAMED)
    pool.harness.finish_job(job, "blocked", steps=("init", "plan"), verification=report)
    pool.settle()
    assert pool.published == "ac"


def test_apply_waits_until_the_vm_is_lost(pool: Pool) -> None:
    pool.check("a")
    pool.spec(variables={"size": "large"})
    pool.settle()
    assert not pool.unfinished_jobs()
    pool.check("a", after=180)
    assert list(pool.request_of_apply().released) == [pool.entries["a"].digest]


def test_apply_asks_if_the_checks_keep_failing(pool: Pool) -> None:
    pool.check("a")
    first_miss = pool.harness.clock.monotonic()
    pool.spec(variables={"size": "large"})
    for _ in range(20):
        delay = pool.settle()
        if not pool.unfinished_jobs():
            pool.advance(delay)
        elif pool.status["activeJob"]["operation"] == "apply":
            break
        else:
            pool.end("failed")
    request = pool.request_of_apply()
    assert pool.harness.clock.monotonic() - first_miss == pytest.approx(600, abs=5)
    assert (list(request.released), list(request.asked)) == ([], [pool.entries["a"].digest])
    assert pool.published == "abc"


def test_apply_with_a_new_identity_asks_if_the_checks_have_lost_their_credentials(pool: Pool) -> None:
    pool.check("a")
    pool.harness.lose_credentials()
    pool.harness.add_identity("new")
    pool.spec(identityRef={"name": "new"})
    for _ in range(10):
        pool.settle()
        assert not pool.unfinished_jobs()
        pool.advance(60)
    pool.settle()
    request = pool.request_of_apply()
    assert (list(request.released), list(request.asked)) == ([], [pool.entries["a"].digest])
    assert pool.published == "abc"


def test_outputs_from_before_a_failed_apply_remove_no_provider_id(pool: Pool) -> None:
    """The apply has found `a`, and has dropped the list. The next one stops, and lists only `b`."""
    pool.spec(variables={"size": "large"})
    pool.settle()
    pool.end("failed")
    pool.store("b", lacking="a", reported="")
    assert pool.published == "abc"
