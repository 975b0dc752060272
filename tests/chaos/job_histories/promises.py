"""The promises of docs/missing-resources.md, checked after each Job against what has really happened.

No check reads a record or a decision of CAPTF. They know only the platform, the provider's responses and the state.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime, timedelta

from tests.chaos.job_histories.jobs import Job
from tests.chaos.job_histories.platform import Platform, Resource, attributes_in
from tests.chaos.known_issues import KnownIssue
from tests.chaos.simulated_module import STRANGER, TYPE_WITH_MAC

from captf_controllers.json_paths import at, list_at
from captf_controllers.runner.plan.missing import resource_id
from captf_runtime.objects import Object

_TEN_MINUTES = timedelta(minutes=10)


@dataclass
class Misses:
    """The Jobs that have not found a resource, since a Job has last found it.

    Attributes:
        first: the time of the first one.
        in_account: whether one of them has run in the right account.
        by_check: whether one of them was a successful check.
        with_ready_node: when a machine's complete refresh missed it, if the Node has been Ready ever since.
        has_moved: whether the Node has then stayed Ready for ten minutes.
    """

    first: datetime | None = None
    in_account: bool = False
    by_check: bool = False
    with_ready_node: datetime | None = None
    has_moved: bool = False


class Promises:
    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        #: By the ID of the resource.
        self.misses: dict[str, Misses] = {}
        self.excused: set[KnownIssue] = set()

    def observe_nodes(self) -> None:
        for resource in self.platform.resources.values():
            misses = self.misses.get(resource.id)
            if misses is None or misses.with_ready_node is None:
                continue
            if not _is_ready(resource):
                misses.with_ready_node = None
            elif self.platform.now - misses.with_ready_node >= _TEN_MINUTES:
                misses.has_moved = True

    def check(
        self, job: Job, before: Object, resources: Collection[Resource], noted: Collection[str]
    ) -> None:
        """Check a finished Job. `resources` are those that the state had `before` it."""
        # The harm is done once a state has accepted the other name, because no later Job can see a difference.
        accepted = _strangers_in(job.state)
        for resource in resources:
            is_changed = (
                job.is_in_account
                and resource in job.acted_on
                and resource.is_reused
                and not resource.is_hidden
            )
            if (is_changed or resource.id in accepted) and resource.id not in _strangers_in(before):
                self._check_change_of_stranger(resource)
        remaining = {one["id"] for one in attributes_in(job.state).values()}
        for resource in resources:
            if not resource.exists:
                continue
            if not job.is_in_account and job.state != before:
                self._check_change_in_other_account(job, resource, is_dropped=resource.id not in remaining)
            if job.op == "destroy" and job.acted_on:
                assert not self._has_moved(resource), f"the destroy does not wait for {resource.address}"
            is_deleted = job.is_in_account and resource in job.acted_on and not resource.is_hidden
            if resource.id not in remaining and not is_deleted:
                self._check_untracked(job, resource, attributes_in(before)[resource.address], noted)
            if job.op == "refresh" and job.succeeded:
                self._check_health(job, resource, before)
        if self.platform.module.kind == "cluster" and job.op == "destroy" and job.succeeded:
            has_found_none = len(job.responses) == len(resources) and not any(job.responses.values())
            assert not has_found_none, "the cluster's destroy has found none of its resources"

    def record(self, job: Job, resources: Collection[Resource]) -> None:
        for resource in resources:
            if resource.address not in job.responses:
                continue
            response = job.responses[resource.address]
            if response is None:
                self._record_miss(job, resource)
            elif (misses := self.misses.get(resource.id)) and not resource.is_reused:
                misses.with_ready_node = None
                misses.has_moved = False
                misses.by_check = False
                if job.succeeded and attributes_in(job.state).get(resource.address) == response:
                    del self.misses[resource.id]

    def _record_miss(self, job: Job, resource: Resource) -> None:
        misses = self.misses.setdefault(resource.id, Misses(self.platform.now))
        if not job.is_in_account:
            return
        misses.in_account = True
        misses.by_check |= job.op == "refresh" and job.succeeded
        # A Job that finds nothing at all does not start the ten minutes, because its credentials may be wrong.
        is_complete = job.reached is None and any(job.responses.values())
        if self.platform.module.kind == "machine" and is_complete and _is_ready(resource):
            misses.with_ready_node = misses.with_ready_node or self.platform.now

    def _has_moved(self, resource: Resource) -> bool:
        return (
            resource.is_instance and resource.is_hidden and self.misses.get(resource.id, Misses()).has_moved
        )

    def _check_change_of_stranger(self, resource: Resource) -> None:
        """Without serials, a VM whose Node has returned since a miss looks like one that was renamed."""
        misses = self.misses.get(resource.id)
        ready_since = resource.node and resource.node.ready_since
        has_returned = misses and ready_since and ready_since >= misses.first
        is_indistinguishable = has_returned and resource.type != TYPE_WITH_MAC
        assert is_indistinguishable, f"the Job changes someone else's {resource.address}"
        self.excused.add(KnownIssue.ID_REUSED_BEFORE_RESTORE)

    def _check_change_in_other_account(self, job: Job, resource: Resource, *, is_dropped: bool) -> None:
        """Only a resource that was missed in the right account counts as deleted whatever has changed since."""
        if is_dropped or resource.address in job.responses:
            assert self.misses.get(resource.id, Misses()).in_account, (
                f"a Job in another account treats {resource.address} as deleted"
            )

    def _check_untracked(self, job: Job, resource: Resource, stored: Object, noted: Collection[str]) -> None:
        """Check a resource that has left the state, although it still exists."""
        text = f"{resource.address} is left untracked"
        misses = self.misses.get(resource.id)
        response = job.responses.get(resource.address)
        runs_node = resource.is_instance and _is_ready(resource)
        if resource.address not in job.responses and resource in job.acted_on and job.is_in_account:
            assert not (runs_node and misses and (misses.by_check or misses.with_ready_node)), text
            assert resource_id(resource.address) in noted, f"{text} without a note, and was not read"
            assert job.report.get("unread") or resource.address in job.report["resources"], (
                f"{text}, and the manager deletes its note"
            )
            return
        assert job.op != "refresh", f"{text} by a check"
        assert misses is not None, f"{text}, although no earlier Job has missed it"
        assert response is not None or misses.in_account, f"{text} after a single response"
        assert resource_id(resource.address) in noted, f"{text} without a note"
        assert not runs_node, f"{text}, although its Node is Ready"
        if job.op == "destroy" and self.platform.module.kind == "machine":
            assert not _is_ready(resource), f"{text} by a destroy, although the Node is Ready"
        if response is not None:
            assert response["name"] != stored["name"], f"{text}, although the Job has found it"
        if job.op == "apply" and resource.is_instance:
            assert not self.platform.module.has_data, f"{text}, although its member has data disks"
            assert not self.platform.module.is_exempt, f"{text}, although a user has exempted its member"

    def _check_health(self, job: Job, resource: Resource, before: Object) -> None:
        """A check does not begin to report the instance of a Ready Node as gone."""
        if resource.is_instance and _is_ready(resource) and _is_gone(resource, job.state):
            assert _is_gone(resource, before), f"the check reports that {resource.address} is gone"


def _strangers_in(state: Object) -> set[str]:
    return {one["id"] for one in attributes_in(state).values() if one["name"] == STRANGER}


def _is_gone(instance: Resource, state: Object) -> bool:
    if instance.key:
        return instance.key not in [one["member"] for one in list_at(state, "outputs", "instances", "value")]
    return at(state, "outputs", "health", "value", "state") == "terminated"


def _is_ready(resource: Resource) -> bool:
    return resource.node is not None and resource.node.is_ready
