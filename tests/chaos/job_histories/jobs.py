"""Runs one Job on a `Platform`. The decisions are the runner's own, and their order is that of `runner.operations`."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Literal

from tests.chaos.cloud import PROVIDER
from tests.chaos.job_histories.platform import Platform, Resource, attributes_in

from captf_controllers.runner.missing import states
from captf_controllers.runner.missing.judgement import Judgement, judge, with_creations
from captf_controllers.runner.missing.verification import Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.summary import NO_CHANGES
from captf_runtime.objects import Object

Operation = Literal["refresh", "apply", "destroy"]


class JobStoppedError(Exception):
    """The Job ends without success."""


@dataclass
class Job:
    """A Job, and what it has done.

    Attributes:
        state: the stored state.
        is_in_account: whether its settings select the account and region of the resources.
        reached: the addresses that the refresh reads before the module fails, or None if the module works.
        removed_members: the members that an apply replaces, because its inputs no longer have them.
        responses: what the provider has read, by address. None means "not found".
        acted_on: the resources for whose ID Terraform has requested an update or a deletion.
        reported: the addresses that the Job's result names as not found.
    """

    op: Operation
    platform: Platform
    verification: Verification
    state: Object
    is_in_account: bool
    reached: Collection[str] | None = None
    removed_members: Collection[str] = ()
    responses: dict[str, Object | None] = field(default_factory=dict)
    acted_on: list[Resource] = field(default_factory=list)
    reported: set[str] = field(default_factory=set)
    judgement: Judgement = field(default_factory=Judgement)
    succeeded: bool = False

    def run(self) -> None:
        try:
            {"refresh": self._check, "apply": self._apply, "destroy": self._destroy}[self.op]()
            self.succeeded = True
        except JobStoppedError as error:
            print("    stops:", error)

    def _check(self) -> None:
        """Imitate `checks.refresh`."""
        refreshed = self._verified_refresh().with_outputs(NO_CHANGES)
        if not refreshed.not_found:
            self.state = dict(refreshed.after)
            return
        request = self.verification.request
        has_ready_node = request.machine in request.ready
        stored = states.after_check(refreshed, self.judgement.listed, has_ready_node=has_ready_node)
        self.state = stored or self.state

    def _apply(self) -> None:
        """Imitate a pool's apply without an approval. It creates each missing resource of its members again."""
        refreshed = self._verified_refresh()
        found = attributes_in(refreshed.after)
        left_out = self.judgement.left_out
        stored = attributes_in(self.state)
        resources = [one for one in self.platform.resources.values() if one.address in stored]
        planned = [one for one in resources if one.key not in left_out]
        staying = [one for one in planned if one.key not in self.removed_members]
        created_again = [one for one in staying if one.address not in found]
        providers = [PROVIDER] if created_again or self.removed_members else []
        self.judgement = with_creations(self.verification, self.judgement, providers)
        self._end_if_stopped()

        self.acted_on += [one for one in planned if one.address in found]
        created = [self.platform.create(one.block, one.node) for one in created_again]
        for _ in self.removed_members:
            created += self.platform.add_member()
        kept = [one.address for one in resources if one.key in left_out]
        attributes = {address: found.get(address) for address in (*kept, *(one.address for one in staying))}
        attributes |= {one.address: one.read() for one in created}
        applied = self.platform.state_with(self.state, attributes)
        applied["resources"] = refreshed.put_back(applied, kept)
        self.state = states.after_partial_apply(applied, self.judgement.listed, left_out) or applied

    def _destroy(self) -> None:
        """Imitate `destroy.destroy`. After a failed refresh, it deletes every resource of the state by its ID."""
        refreshed = self._verified_refresh()
        planned = self.state if refreshed.has_failed else refreshed.after
        self.acted_on += [self.platform.resources[address] for address in attributes_in(planned)]
        self.state = self.state | {"resources": [], "outputs": {}}

    def _verified_refresh(self) -> RefreshResult:
        """Imitate `Run.verify`, and the callers that plan again after it has stored the list."""
        refreshed = self._refresh()
        self.judgement = judgement = judge(self.verification, refreshed, self.op)
        self.reported.update(judgement.missed)
        if judgement.must_store:
            self.state = states.with_list(self.state, judgement.listed, without=judgement.spared)
        self._end_if_stopped()
        return self._verified_refresh() if judgement.must_store else refreshed

    def _end_if_stopped(self) -> None:
        if self.judgement.stop:
            raise JobStoppedError(self.judgement.stop.message)
        if self.judgement.unread_vms:
            raise JobStoppedError("it cannot refresh a VM")

    def _refresh(self) -> RefreshResult:
        """Read the resources. One that a failed refresh does not reach keeps its stored attributes."""
        stored = attributes_in(self.state)
        for address in stored:
            if self.reached is None or address in self.reached:
                resource = self.platform.resources[address]
                self.responses[address] = resource.read() if self.is_in_account else None
        attributes = {address: self.responses.get(address, one) for address, one in stored.items()}
        refreshed = RefreshResult.of(self.state, self.platform.state_with(self.state, attributes))
        return refreshed if self.reached is None else refreshed.failed_after(self.reached)
