"""The promises of docs/missing-resources.md, checked after each Job against what has really happened.

No check reads a record or a decision of CAPTF. They know only the platform, the provider's responses and the state.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime, timedelta

from tests.chaos.job_histories.jobs import Job
from tests.chaos.job_histories.platform import DISK, Platform, Resource, attributes_in
from tests.chaos.simulated_module import STRANGER

from captf_controllers.json_paths import at, list_at
from captf_controllers.runner.missing.states import list_in
from captf_runtime.objects import Object

_THREE_MINUTES = timedelta(minutes=3)
_TEN_MINUTES = timedelta(minutes=10)


@dataclass
class Misses:
    """The Jobs that have not found a resource under its stored name, since a Job has last found it.

    Attributes:
        first: the time of the first one.
        in_account: whether one of them has got "not found" in the right account.
        in_reach: the time of the first one that has also found something, and can therefore not blame its credentials.
        has_moved: whether the Node has been Ready ten minutes after that.
    """

    first: datetime
    in_account: bool = False
    in_reach: datetime | None = None
    has_moved: bool = False


class Promises:
    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        #: By the ID of the resource.
        self.misses: dict[str, Misses] = {}

    def observe_nodes(self) -> None:
        for resource in self.platform.resources.values():
            misses = self.misses.get(resource.id)
            if misses and misses.in_reach and _is_ready(resource):
                misses.has_moved |= self.platform.now - misses.in_reach >= _TEN_MINUTES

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
            if resource.id not in _strangers_in(before):
                assert not is_changed, f"the Job changes someone else's {resource.address}"
                assert resource.id not in accepted, f"the state accepts someone else's {resource.address}"
        remaining = {one["id"] for one in attributes_in(job.state).values()}
        for resource in resources:
            if not resource.exists:
                continue
            if not job.is_in_account:
                self._check_job_in_other_account(job, resource, before)
            if job.op != "refresh" and any(one.node is resource.node for one in job.acted_on):
                assert not self._has_moved(resource), f"the Job does not wait for {resource.address}"
            is_deleted = job.is_in_account and resource in job.acted_on and not resource.is_hidden
            if resource.id not in remaining and not is_deleted:
                self._check_untracked(job, resource, attributes_in(before)[resource.address], noted)
            if resource.is_instance and resource.id in remaining:
                self._check_health(job, resource, before)
        if self.platform.module.kind == "cluster" and job.op == "destroy" and job.succeeded:
            has_found_none = len(job.responses) == len(resources) and not any(job.responses.values())
            assert not has_found_none, "the cluster's destroy has found none of its resources"

    def record(self, job: Job, before: Object, resources: Collection[Resource]) -> None:
        stored = attributes_in(before)
        found = {
            address
            for address, response in job.responses.items()
            if response and response["name"] == stored[address]["name"]
        }
        for resource in resources:
            response = job.responses.get(resource.address)
            if response and resource.address not in found:
                self.misses.setdefault(resource.id, Misses(self.platform.now))
            if response is None and resource.address in job.responses:
                self._record_miss(job, resource, has_found_any=bool(found))
            elif response and (misses := self.misses.get(resource.id)) and not resource.is_reused:
                misses.in_reach = None
                misses.has_moved = False
                # An apply that stops may store nothing.
                is_stored = job.succeeded or job.op != "apply"
                if is_stored and attributes_in(job.state).get(resource.address) == response:
                    del self.misses[resource.id]

    def _record_miss(self, job: Job, resource: Resource, *, has_found_any: bool) -> None:
        misses = self.misses.setdefault(resource.id, Misses(self.platform.now))
        misses.in_account |= job.is_in_account
        if has_found_any and (job.succeeded or job.op != "apply"):
            misses.in_reach = misses.in_reach or self.platform.now

    def _has_moved(self, resource: Resource) -> bool:
        misses = self.misses.get(resource.id)
        return _is_vm(resource) and resource.is_hidden and misses is not None and misses.has_moved

    def _check_job_in_other_account(self, job: Job, resource: Resource, before: Object) -> None:
        """Only a resource that was missed in the right account counts as deleted whatever has changed since."""
        is_confirmed = any(
            entry.is_confirmed for entry in list_in(job.state).entries if entry.address == resource.address
        )
        if is_confirmed or job.succeeded or resource.address not in attributes_in(job.state):
            was_missed = resource.id in self.misses and self.misses[resource.id].in_account
            assert was_missed, f"a Job in another account treats {resource.address} as deleted"
        if job.op == "apply" and not job.succeeded:
            assert _unconfirmed_in(job.state) <= _unconfirmed_in(before), "an apply lists a doubtful miss"

    def _check_untracked(self, job: Job, resource: Resource, stored: Object, noted: Collection[str]) -> None:
        """Check a resource that has left the state, although it still exists."""
        text = f"{resource.address} is left untracked"
        now, misses = self.platform.now, self.misses.get(resource.id)
        response = job.responses.get(resource.address)
        assert job.op != "refresh", f"{text} by a check"
        assert resource.address in noted, f"{text} without a note"
        is_reported = job.judgement.report.has_unread or resource.address in job.reported
        assert is_reported, f"{text}, and the manager deletes its note"
        if resource.address not in job.responses and resource in job.acted_on and job.is_in_account:
            assert not (_is_vm(resource) and resource.node), f"{text}, and was deleted without a refresh"
            return
        assert misses is not None, f"{text}, although no earlier Job has missed it"
        assert misses.in_account, f"{text} after a single response"
        assert now - misses.first >= _THREE_MINUTES, f"{text} within three minutes of its first miss"
        if _is_vm(resource) and resource.node:
            assert resource.node.down_since, f"{text}, although its Node is Ready"
            assert now - resource.node.down_since >= _THREE_MINUTES, (
                f"{text}, although its Node was just Ready"
            )
        if response is not None:
            assert response["name"] != stored["name"], f"{text}, although the Job has found it"
        if job.op == "apply":
            assert resource.key in job.removed_members, f"{text}, although its Machine is in use"

    def _check_health(self, job: Job, resource: Resource, before: Object) -> None:
        """The outputs lack an instance only together with the list that explains it, and not for a Ready Node."""
        if not _is_gone(resource, job.state):
            return
        assert resource.address in list_in(job.state).addresses, f"{resource.address} looks terminated"
        if job.op == "refresh" and _is_ready(resource):
            assert _is_gone(resource, before), f"the check reports that {resource.address} is gone"


def _is_vm(resource: Resource) -> bool:
    return resource.block != DISK


def _unconfirmed_in(state: Object) -> set[str]:
    return {entry.address for entry in list_in(state).entries if not entry.is_confirmed}


def _strangers_in(state: Object) -> set[str]:
    return {one["id"] for one in attributes_in(state).values() if one["name"] == STRANGER}


def _is_gone(instance: Resource, state: Object) -> bool:
    if instance.key:
        return instance.key not in [one["member"] for one in list_at(state, "outputs", "instances", "value")]
    return at(state, "outputs", "health", "value", "state") == "terminated"


def _is_ready(resource: Resource) -> bool:
    return resource.node is not None and resource.node.is_ready
