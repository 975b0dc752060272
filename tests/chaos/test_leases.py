"""Two managers both act as leader on one API server. The Leases alone must keep their Jobs from overlapping.

Each reconcile runs in a thread that pauses before every request, so the test interleaves the managers request by
request. A manager can crash between any two requests, or lose the response to a committed write. Its caches lag, and
at first they show new Jobs only when the test lets them catch up.
"""

from __future__ import annotations

import copy
import threading
from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.chaos import actions
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import CloudEnvironment, is_finished, ref_of
from tests.chaos.invariants import check_jobs_do_not_overlap
from tests.chaos.profile import chaos_profile, lags
from tests.support.environment import KINDS, TEAM, Crash, Harness, SkippingClock

from captf_runtime.client import Client
from captf_runtime.client.errors import ApiError, RequestTimeout
from captf_runtime.objects import JOB, POD, Object, labels_of, name_of, parse_time

GRACE = timedelta(seconds=600)
"""How long a pod can keep running after its Job has finished."""

WAITS = (1, 19, 29, 31, 59, 61, 300, 3601)


class SteppedReconcile(threading.Thread):
    """One reconcile in its own thread, which advances only when `step` is called."""

    def __init__(self, manager: Harness, ref: ObjectRef) -> None:
        super().__init__(daemon=True)
        self.manager, self.ref = manager, ref
        self.done = self.killed = self.lose_response = self.wrote_lease = False
        self.error: BaseException | None = None
        self._resume, self._stopped = threading.Semaphore(0), threading.Semaphore(0)
        self.start()
        self._stopped.acquire()

    def run(self) -> None:
        try:
            self.pause()
            self.manager.reconcile(*self.ref)
        except (Crash, ApiError, ExceptionGroup):
            pass  # crashes, API errors and conflicts with the other manager are expected
        except BaseException as error:  # noqa: BLE001 - raised again in the test's thread
            self.error = error
        self.done = True
        self._stopped.release()

    def pause(self) -> None:
        self._stopped.release()
        self._resume.acquire()
        if self.killed:
            raise Crash

    def step(self) -> None:
        """Run the reconcile until its next request or its end."""
        if not self.done:
            self._resume.release()
            self._stopped.acquire()
        if self.error is not None:
            raise self.error

    def finish(self, *, killed: bool = False) -> None:
        self.killed = killed
        while not self.done:
            self.step()


class SteppedClient(Client):
    """A client that pauses before each request until the test resumes its thread."""

    def _call(self, method: str, target: str, *, timeout: float | None = None, **more: Any) -> Any:
        running, since = threading.current_thread(), self._clock.monotonic()
        running.pause()
        left = timeout and timeout - (self._clock.monotonic() - since)
        response = super()._call(method, target, timeout=left, **more)
        running.wrote_lease |= method != "GET" and "/leases" in target
        if running.lose_response and method != "GET":
            running.lose_response = False
            raise RequestTimeout("no response", ambiguous=True, method=method, path=target)
        return response


def delete(env: CloudEnvironment, ref: ObjectRef) -> None:
    actions.start_drain(env, ref)
    actions.end_drain(env, ref)
    env.remove(KINDS[ref.kind], ref.name)


class TwoManagers:
    """Two managers, their reconciles in progress, and the random events that affect them."""

    def __init__(self, env: CloudEnvironment, client: Client, data: st.DataObject) -> None:
        self.env, self.draw = env, data.draw
        self.managers = [copy.copy(env), copy.copy(env)]
        self.reconciles: list[SteppedReconcile] = []
        for manager in self.managers:
            manager.manager_client = client
            self.restart_manager(manager)

    def pick(self, among: Sequence[Any]) -> Any:
        return self.draw(st.sampled_from(among))

    def restart_manager(self, manager: Harness) -> None:
        for each in self.reconciles:
            if each.manager is manager:
                each.finish(killed=True)
        manager.restart()
        manager.cache.lag(self.draw(lags) | {"Job": max(WAITS)})

    def random_event(self) -> None:
        """Run one of the events that are possible now. An event that is listed twice is twice as likely."""
        self.reconciles = [each for each in self.reconciles if not each.done]
        events = [self.start_reconcile] * 3 + [self.edit, self.delete, self.advance_time, self.sync_caches]
        if self.reconciles:
            events += [self.send_requests, self.finish_reconcile] * 2
            events += [self.run_until_lease_write, self.crash_manager, self.lose_next_response]
        if self.env.unfinished_jobs():
            events += [self.finish_job, self.finish_job_but_not_pod]
        if self.lingering_pods():
            events.append(self.end_lingering_pod)
        self.pick(events)()

    def edit(self) -> None:
        if self.env.find(*(ref := self.pick([CLUSTER_REF, POOL_REF]))):
            self.env.patch(*ref, {"spec": {"variables": {"size": self.pick(range(9))}}})

    def delete(self) -> None:
        if self.env.find(*(ref := self.pick(ALL_REFS))):
            delete(self.env, ref)

    def start_reconcile(self) -> None:
        wanted = self.pick(self.managers), self.pick(ALL_REFS)
        if wanted not in [(each.manager, each.ref) for each in self.reconciles]:
            self.reconciles.append(SteppedReconcile(*wanted))

    def advance_time(self) -> None:
        self.env.advance(self.pick(WAITS))
        for job in self.env.overdue_jobs():
            self.env.end_job(job, succeeded=False, deadline=True)
        self.end_pods(self.lingering_pods(GRACE))

    def sync_caches(self) -> None:
        self.pick(self.managers).cache.lag(self.draw(lags))

    def send_requests(self) -> None:
        chosen = self.pick(self.reconciles)
        for _ in range(self.pick(range(1, 13))):
            chosen.step()
            self.check()

    def finish_reconcile(self) -> None:
        self.pick(self.reconciles).finish()

    def run_until_lease_write(self) -> None:
        """Stop in the critical window between the write of a Lease and the creation of the Job."""
        chosen = self.pick(self.reconciles)
        chosen.wrote_lease = False
        while not chosen.done and not chosen.wrote_lease:
            chosen.step()

    def crash_manager(self) -> None:
        self.restart_manager(self.pick(self.managers))

    def lose_next_response(self) -> None:
        self.pick(self.reconciles).lose_response = True

    def finish_job(self) -> None:
        self.env.runner.finish(
            self.pick(self.env.unfinished_jobs()), self.pick(["succeeded", "failed"]), "recorded"
        )

    def finish_job_but_not_pod(self) -> None:
        self.env.end_job(self.pick(self.env.unfinished_jobs()), succeeded=self.pick([True, False]))

    def end_lingering_pod(self) -> None:
        self.end_pods([self.pick(self.lingering_pods())])

    def lingering_pods(self, at_least: timedelta = timedelta(0)) -> list[Object]:
        """Return the running pods whose Job finished at least this long ago."""
        finished = {
            name_of(job)
            for job in filter(is_finished, self.env.stored(JOB))
            if self.env.clock.now() - parse_time(job["status"]["conditions"][0]["lastTransitionTime"])
            >= at_least
        }
        return [pod for pod in self.env.running_pods() if labels_of(pod)["job-name"] in finished]

    def end_pods(self, pods: list[Object]) -> None:
        for pod in pods:
            self.env.client.patch(
                POD, name_of(pod), {"status": {"phase": "Failed"}}, TEAM, subresource="status"
            )

    def check(self) -> None:
        """Start the pod of every new Job at once, which is the worst case, and check for overlaps."""
        for job in self.env.unfinished_jobs():
            self.env.runner.start(job)
        check_jobs_do_not_overlap(self.env, include_lingering_pods=True)


@pytest.fixture(scope="module")
def shared() -> Iterator[tuple[CloudEnvironment, Client]]:
    with CloudEnvironment() as env:
        clock = SkippingClock(env.clock)
        with SteppedClient.from_config(kubeconfig=env.server.kubeconfig(), clock=clock) as client:
            yield env, client


@chaos_profile(20)
@given(data=st.data())
def test_jobs_of_two_leaders_never_overlap(
    shared: tuple[CloudEnvironment, Client], data: st.DataObject
) -> None:
    env, client = shared
    env.start_from("all", lambda: [env.provisioned(*ref) for ref in ALL_REFS])
    for ref in (CLUSTER_REF, POOL_REF):  # both have an apply due from the start
        env.patch(*ref, {"spec": {"variables": {"size": 9}}})
    managers = TwoManagers(env, client, data)
    try:
        for _ in range(managers.pick(range(20, 61))):
            managers.random_event()
            managers.check()
    finally:
        for each in managers.reconciles:
            each.finish(killed=True)
    # From any resulting situation, a single manager can delete every object.
    for ref in reversed(ALL_REFS):
        delete(env, ref)
        for _ in range(16):
            managers.check()
            for job in env.unfinished_jobs():
                env.runner.finish(job)
            managers.end_pods(env.running_pods())
            # A crash can leave a Job without its Secret. Only the reconcile of its own object repairs that.
            for each in dict.fromkeys([*map(ref_of, env.unfinished_jobs()), ref]):
                env.reconcile(*each)
            env.advance(61)
        assert env.find(*ref) is None
