"""Property tests of the lease invariants under random interleavings and crashes.

Three managers start Jobs for one cluster and its machines. Each reconcile pauses before every request, and Hypothesis
chooses the order and timing in which they resume. A manager can crash before any request, get a timeout for a write
that succeeded, find its object paused after acquiring the leases, or have the Job creation rejected. Only the leases
coordinate the managers: no reconcile lists Jobs.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import closing
from datetime import datetime, timedelta

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from tests.support.examples import examples
from tests.support.job_objects import NOON, job_object, pod_object
from tests.support.memory_api import MemoryApi

from captf_controllers.api import storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.launch import CREATE_TIMEOUT_SECONDS, launch
from captf_controllers.jobs.leases import Claim, LeaseMemory, Leases
from captf_controllers.jobs.outcomes import classify
from captf_controllers.jobs.views import pod_facts, view_job
from captf_runtime.client import ApiError, Forbidden, RequestTimeout
from captf_runtime.objects import JOB, LEASE, POD, Kind, Object, name_of
from captf_runtime.testing.clock import VirtualClock

CLUSTER = Owner("TerraformCluster", "ns", "prod", "owner-uid")
MACHINE = Owner("TerraformMachine", "ns", "web", "owner-uid")
POOL = Owner("TerraformMachinePool", "ns", "pool", "owner-uid")
OWNERS = (CLUSTER, MACHINE, POOL)
MUTATING = ("apply", "destroy")
MANAGERS = 3


class Crash(BaseException):
    """Simulates the end of the manager's process."""


class SteppedReconcile:
    """A reconcile that runs in its own thread and advances only when the test steps it.

    A manager runs at most one reconcile of an object at a time.
    """

    def __init__(self, run: Callable[[], object], manager: int, owner: Owner) -> None:
        self.manager, self.owner = manager, owner
        self._go = threading.Semaphore(0)
        self._stopped = threading.Semaphore(0)
        self.done = False
        self.crash = self.lose_response = self.time_out = self.reject = False
        self.waits_to_create = False
        self.create_ends: datetime | None = None
        self.thread = threading.Thread(target=self._main, args=(run,), daemon=True)
        self.thread.start()
        self._stopped.acquire()

    def _main(self, run: Callable[[], object]) -> None:
        try:
            self.wait()
            run()
        except (Crash, ApiError):
            pass
        finally:
            self.done = True
            self._stopped.release()

    def wait(self, creates_job: bool = False) -> None:
        """Block until the next `step`, then inject any requested fault. This runs before every request."""
        self.waits_to_create = creates_job
        self._stopped.release()
        self._go.acquire()
        self.waits_to_create = False
        if self.crash:
            raise Crash
        if self.time_out:
            self.time_out = False
            raise RequestTimeout("the request timed out", ambiguous=False)
        if creates_job and self.reject:
            self.reject = False
            raise Forbidden("exceeded quota", code=403)

    def step(self) -> None:
        """Run the reconcile until its next request or its end."""
        self._go.release()
        self._stopped.acquire()

    def run(self, *, until_create: bool = False) -> SteppedReconcile:
        while not (self.done or (until_create and self.waits_to_create)):
            self.step()
        return self

    def kill(self) -> None:
        self.crash = True
        self.run()


class Simulation:
    """An in-memory API server, with the reconciles and lease memory of each manager."""

    def __init__(self) -> None:
        self.clock = VirtualClock(NOON)
        self.api = MemoryApi(self.clock)
        self.api.before = self._before
        self.reconciles: list[SteppedReconcile] = []
        self.memories = [LeaseMemory() for _ in range(MANAGERS)]
        self._create = self.api.create
        self.api.create = self._create_and_maybe_lose_response

    def _current(self) -> SteppedReconcile | None:
        return next((item for item in self.reconciles if item.thread is threading.current_thread()), None)

    def _before(self, verb: str, kind: Kind, name: str) -> None:
        current = self._current()
        if current is not None:
            current.wait(creates_job=(verb, kind) == ("create", JOB))
            # Advance the clock so that each lease write differs. A no-op write would get no new resourceVersion.
            self.clock.advance(1e-5)

    def _create_and_maybe_lose_response(
        self, kind: Kind, obj: Object, namespace: str = "", **options: object
    ) -> Object:
        stored = self._create(kind, obj, namespace, **options)
        if kind == JOB:
            # The pod exists from now on, even if the manager never receives the response.
            pod = pod_object(name_of(stored), phase="Running", job_uid=stored["metadata"]["uid"])
            self.api.put(POD, pod)
        current = self._current()
        if current is not None and current.lose_response:
            current.lose_response = False
            raise RequestTimeout("no response", ambiguous=True)
        return stored

    # Actions -----------------------------------------------------------------------------------------

    def active(self) -> list[SteppedReconcile]:
        return [item for item in self.reconciles if not item.done]

    def idle(self, owner: Owner) -> list[int]:
        """Return the managers that are not reconciling the object."""
        busy = {item.manager for item in self.active() if item.owner == owner}
        return [manager for manager in range(MANAGERS) if manager not in busy]

    def leases(self, owner: Owner, manager: int) -> Leases:
        return Leases(self.api, owner, "prod", self.clock, self.memories[manager])

    def start(
        self, owner: Owner, op: str, number: int, manager: int = 0, *, paused: bool = False
    ) -> SteppedReconcile:
        """Begin a reconcile that starts a Job. With `paused`, it acquires the leases and then withdraws."""
        name = f"captf-{owner.name}-{op}-a{number}"
        claim = Claim(self.leases(owner, manager), op, name, 3600)

        def run() -> object:
            obj = job_object(name, op=op, kind=owner.kind, owner=owner.name)
            del obj["metadata"]["uid"], obj["metadata"]["creationTimestamp"]
            return claim.acquire() or (claim.withdraw() if paused else launch(claim, obj))

        return self._begin(run, manager, owner)

    def record_finished(self, job_name: str, owner: Owner, manager: int = 0) -> SteppedReconcile:
        job = self.api.find(JOB, job_name, "ns")
        pods = [
            pod_facts(pod) for pod in self.api.all(POD) if pod["metadata"]["labels"]["job-name"] == job_name
        ]
        finished = classify(view_job(job), pods)
        return self._begin(lambda: self.leases(owner, manager).release(finished), manager, owner)

    def crash(self, manager: int) -> None:
        """Crash a manager, which ends its reconciles and clears its lease memory."""
        for item in self.active():
            if item.manager == manager:
                item.kill()
        self.memories[manager] = LeaseMemory()

    def _begin(self, run: Callable[[], object], manager: int, owner: Owner) -> SteppedReconcile:
        self.reconciles.append(SteppedReconcile(run, manager, owner))
        return self.reconciles[-1]

    def end_all_jobs(self) -> None:
        for job in self.api.all(JOB):
            self.finish(job)
        for pod in self.api.all(POD):
            self.end_pod(pod)

    def advance_clock(self, seconds: float) -> None:
        """Advance the clock. A reconcile may be delayed at any request, but the Job creation times out."""
        then = self.clock.now() + timedelta(seconds=seconds)
        for item in self.reconciles:
            if not item.waits_to_create:
                item.create_ends = None
            elif item.create_ends is None:
                item.create_ends = self.clock.now() + timedelta(seconds=CREATE_TIMEOUT_SECONDS)
            if item.create_ends is not None and then > item.create_ends:
                item.time_out = True
                item.step()
        self.clock.advance(seconds)

    def move_into_the_future(self, lease: Object) -> None:
        """Set the lease's acquire time to next year, as if the holder's clock were ahead."""
        lease["metadata"]["annotations"][storage_keys.LEASE_ACQUIRED_AT] = "2027-09-25T12:00:00Z"
        lease["spec"]["acquireTime"] = "2027-09-25T12:00:00Z"
        self.api.put(LEASE, lease)

    def finish(self, job: Object) -> None:
        job["status"] = {"conditions": [{"type": "Failed", "status": "True"}]}
        self.api.put(JOB, job)

    def end_pod(self, pod: Object) -> None:
        pod["status"]["phase"] = "Failed"
        self.api.put(POD, pod)

    # Invariants --------------------------------------------------------------------------------------

    def running(self) -> dict[str, tuple[str, str]]:
        """Return the owner name and operation of each Job that is unfinished or has a running pod, by Job name."""
        found: dict[str, tuple[str, str]] = {}
        pods = {pod["metadata"]["labels"]["job-name"]: pod["status"]["phase"] for pod in self.api.all(POD)}
        for job in self.api.all(JOB):
            view = view_job(job)
            if not view.is_finished or pods.get(view.name) == "Running":
                found[view.name] = (view.owner_name, view.op)
        return found

    def check(self) -> None:
        running = self.running()
        owners = [owner for owner, _ in running.values()]
        assert len(owners) == len(set(owners)), f"two Jobs of one object run: {running}"
        mutating = {owner for owner, op in running.values() if op in MUTATING}
        assert not ("prod" in mutating and len(mutating) > 1), (
            f"cluster and machines change at once: {running}"
        )

    def close(self) -> None:
        for item in self.reconciles:
            item.kill()


@settings(
    max_examples=examples(100),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(data=st.data())
def test_conflicting_jobs_never_run_concurrently(data):
    with closing(Simulation()) as simulation:
        for _ in range(data.draw(st.integers(10, 40), label="steps")):
            _perform_random_action(simulation, data)
            simulation.check()


def _perform_random_action(simulation: Simulation, data: st.DataObject) -> None:
    active = simulation.active()
    jobs = simulation.api.all(JOB)
    unfinished = [job for job in jobs if not view_job(job).is_finished]
    finished = [job for job in jobs if view_job(job).is_finished]
    pods = [pod for pod in simulation.api.all(POD) if pod["status"]["phase"] == "Running"]
    ending = [
        pod for pod in pods if pod["metadata"]["labels"]["job-name"] in {name_of(job) for job in finished}
    ]
    choices = []
    if len(active) < 3:
        choices.append("start")
    if active:
        # Repeated entries make progress more likely than a fault.
        choices += ["step", "to create", "to create", "run", "run", "crash", "lose", "reject"]
    choices.append("time")
    if simulation.api.all(LEASE):
        choices.append("future")
    if unfinished:
        choices.append("finish")
    if ending:
        choices.append("end pod")
    if finished:
        choices.append("record")
    if finished and not ending:
        choices.append("prune")
    match data.draw(st.sampled_from(choices), label="action"):
        case "start":
            owner = data.draw(st.sampled_from(OWNERS), label="owner")
            simulation.start(
                owner,
                data.draw(st.sampled_from(("apply", "destroy", "refresh")), label="op"),
                data.draw(st.integers(1, 3), label="number"),
                # At most two reconciles are active here, so one of the three managers is idle.
                data.draw(st.sampled_from(simulation.idle(owner)), label="manager"),
                paused=data.draw(st.integers(0, 3), label="paused") == 3,
            )
        case "step":
            item = data.draw(st.sampled_from(active), label="reconcile")
            for _ in range(data.draw(st.integers(1, 8), label="requests")):
                if not item.done:
                    item.step()
                    simulation.check()
        case "to create" | "run" as how_far:
            data.draw(st.sampled_from(active), label="reconcile").run(until_create=how_far == "to create")
        case "crash":
            simulation.crash(data.draw(st.sampled_from(active), label="reconcile").manager)
        case "lose":
            data.draw(st.sampled_from(active), label="reconcile").lose_response = True
        case "reject":
            data.draw(st.sampled_from(active), label="reconcile").reject = True
        case "time":
            seconds = data.draw(st.sampled_from((1, 19, 29, 31, 61, 300)), label="seconds")
            simulation.advance_clock(seconds)
        case "future":
            simulation.move_into_the_future(
                data.draw(st.sampled_from(simulation.api.all(LEASE)), label="lease")
            )
        case "finish":
            simulation.finish(data.draw(st.sampled_from(unfinished), label="job"))
        case "end pod":
            simulation.end_pod(data.draw(st.sampled_from(ending), label="pod"))
        case "record":
            job = data.draw(st.sampled_from(finished), label="job")
            owner = next(item for item in OWNERS if item.name == view_job(job).owner_name)
            if idle := simulation.idle(owner):
                simulation.record_finished(
                    name_of(job), owner, data.draw(st.sampled_from(idle), label="manager")
                )
        case "prune":
            job = data.draw(st.sampled_from(finished), label="job")
            simulation.api.objects.remove(JOB, job)


@pytest.mark.parametrize("owner", OWNERS)
@settings(max_examples=examples(25), deadline=None)
@given(data=st.data())
def test_start_eventually_succeeds(owner, data):
    """After any sequence of crashes, a start succeeds once all Jobs have ended and the grace periods are over."""
    with closing(Simulation()) as simulation:
        for _ in range(data.draw(st.integers(0, 25), label="steps")):
            _perform_random_action(simulation, data)
    simulation.crash(0)
    simulation.end_all_jobs()
    # A lease dated in the future expires one grace period after it is first seen. A cluster sees three in sequence.
    for _ in range(4):
        simulation.clock.advance(61)
        simulation.start(owner, "apply", 9).run()
    assert set(simulation.running()) == {f"captf-{owner.name}-apply-a9"}


@pytest.fixture
def simulation():
    with closing(Simulation()) as made:
        yield made


def test_future_dated_leases_delay_a_cluster_by_three_grace_periods(simulation):
    """The run lease, the write lease and the machines' leases each take one grace period."""
    for owner in (MACHINE, POOL, CLUSTER):
        simulation.start(owner, "apply", 1).run(until_create=True)
    simulation.crash(0)
    for lease in simulation.api.all(LEASE):
        simulation.move_into_the_future(lease)
    for running in (0, 0, 0, 1):
        simulation.start(CLUSTER, "apply", 9).run()
        assert len(simulation.running()) == running
        simulation.clock.advance(61)


@pytest.mark.parametrize("abort", ["at the gate", "paused", "paused twice", "rejected"])
def test_aborted_start_does_not_release_a_shared_lease(simulation, abort):
    """Two managers start the same Job. The one that aborts must leave the lease to the other."""
    first = simulation.start(MACHINE, "apply", 1, 0).run(until_create=True)
    if abort == "paused twice":
        simulation.start(MACHINE, "apply", 1, 1, paused=True).run()
    second = simulation.start(MACHINE, "apply", 1, 1, paused="paused" in abort)
    second.reject = abort == "rejected"
    if abort == "at the gate":
        second.step()
        second.step()  # The second manager has found the existing lease. Now the cluster takes the write lease.
        simulation.start(CLUSTER, "destroy", 1, 2).run()
    second.run()
    simulation.start(CLUSTER, "destroy", 1, 2).run()
    first.run()
    assert set(simulation.running()) == {"captf-web-apply-a1"}


@pytest.mark.parametrize("shared", [False, True])
def test_leases_are_reassigned_to_the_next_job_unless_they_are_shared(simulation, shared):
    """The inputs changed while a cluster waited for its machine."""
    simulation.start(MACHINE, "apply", 7).run()
    simulation.start(CLUSTER, "apply", 2).run()
    simulation.end_all_jobs()
    other = simulation.start(CLUSTER, "apply", 2, 1)
    if shared:
        other.run(until_create=True)
    simulation.start(CLUSTER, "apply", 3).run()
    other.run()
    assert set(simulation.running()) == {"captf-prod-apply-a2" if shared else "captf-prod-apply-a3"}


@pytest.mark.parametrize("abort", ["paused", "rejected"])
def test_aborted_start_releases_its_own_leases_immediately(simulation, abort):
    """This includes the leases that a cluster kept while it waited for its machines."""
    simulation.start(MACHINE, "apply", 1).run()
    simulation.start(CLUSTER, "apply", 1).run()
    assert len(simulation.api.all(LEASE)) == 3
    simulation.end_all_jobs()
    simulation.record_finished("captf-web-apply-a1", MACHINE).run()
    stopped = simulation.start(CLUSTER, "apply", 1, paused=abort == "paused")
    stopped.reject = abort == "rejected"
    stopped.run()
    assert simulation.api.all(LEASE) == []


def test_leftover_lease_expires_while_the_machine_waits_for_its_cluster(simulation):
    """A crashed start left a machine's lease. The machine must not keep renewing it while it waits for the cluster."""
    simulation.start(MACHINE, "apply", 1).run(until_create=True)
    simulation.crash(0)
    for _ in range(4):
        for owner in (CLUSTER, MACHINE):
            simulation.start(owner, "apply", 1).run()
        simulation.advance_clock(31)
    assert set(simulation.running()) == {"captf-prod-apply-a1"}
