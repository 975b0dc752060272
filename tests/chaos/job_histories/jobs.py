"""Runs one Job on a `Platform`. The decisions are the runner's own, and their order is that of `runner.operations`."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Literal

from tests.chaos.job_histories.platform import Platform, Resource, attributes_in

from captf_controllers.runner.plan.not_found_verification import Step, Stop, Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.summary import NO_CHANGES
from captf_controllers.runner.plan.verification_result import verification_result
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
        responses: what the provider has read, by address. None means "not found".
        acted_on: the resources for whose ID Terraform has requested an update or a deletion.
    """

    op: Operation
    platform: Platform
    verification: Verification
    state: Object
    is_in_account: bool
    reached: Collection[str] | None = None
    responses: dict[str, Object | None] = field(default_factory=dict)
    acted_on: list[Resource] = field(default_factory=list)
    report: Object = field(default_factory=dict)
    succeeded: bool = False

    def run(self) -> None:
        try:
            {"refresh": self._check, "apply": self._apply, "destroy": self._destroy}[self.op]()
            self.succeeded = True
        except JobStoppedError as error:
            print("    stops:", error)

    def _check(self) -> None:
        """Imitate `checks.refresh`."""
        refreshed = self._refresh().with_outputs(NO_CHANGES)
        self._verify(refreshed)
        self.state = refreshed.state_after_check("") or self.state

    def _apply(self) -> None:
        """Imitate `Run.plan` and an apply without an approval, which creates each missing resource again."""
        refreshed = self._refresh()
        if self._verify(refreshed) == Step.REMOVE_RENAMED:
            self._apply()
            return
        attributes = attributes_in(refreshed.after)
        for address, resource in [*self.platform.resources.items()]:
            if address in attributes:
                self.acted_on.append(resource)
            else:
                attributes[address] = self.platform.create(resource.block, resource.node).read()
        self.state = self.platform.state_with(self.state, attributes)

    def _destroy(self) -> None:
        """Imitate `destroy.destroy`."""
        planned, addresses = self._plan_destroy()
        self.acted_on += [self.platform.resources[address] for address in addresses]
        self.state = self.state | {"resources": [], "outputs": {}}
        if stop := self.verification.kept_by_destroy(planned):
            self.state = planned.put_back_into(self.state) or self.state
            raise JobStoppedError(stop.message)

    def _plan_destroy(self) -> tuple[RefreshResult, Collection[str]]:
        """Return the verified refresh, and the addresses that the plan deletes."""
        if self.reached is not None:
            return self._plan_after_partial_refresh(self.reached)
        refreshed = self._refresh()
        if self.verification.ready and refreshed.missing:
            refreshed = refreshed.with_outputs(NO_CHANGES)
        if self._verify(refreshed) == Step.REMOVE_RENAMED:
            return self._plan_destroy()
        return refreshed, attributes_in(refreshed.after)

    def _plan_after_partial_refresh(self, reached: Collection[str]) -> tuple[RefreshResult, Collection[str]]:
        verification = self.verification
        partial = self._refresh()
        read = partial.found.keys() & reached
        planned = RefreshResult.of(self.state, self.state, verification.history)
        planned = verification.without_refresh(planned, read, partial.new_names)
        if verification.next_step(planned) in (Step.PROCEED, Step.REMOVE_RENAMED):
            planned = verification.with_reused_ids(planned, partial)
        planned = planned.with_unread(read.union(partial.missing))
        step = self._verify(planned)
        if step == Step.REMOVE_RENAMED:
            return self._plan_destroy()
        if step == Step.REQUIRE_REFRESH or planned.found_vms & planned.unread:
            raise JobStoppedError("it needs a refresh")
        return planned, attributes_in(self.state)

    def _refresh(self) -> RefreshResult:
        """Read the resources. One that a failed refresh does not reach keeps its stored attributes."""
        stored = attributes_in(self.state)
        for address in stored:
            if self.reached is None or address in self.reached:
                resource = self.platform.resources[address]
                self.responses[address] = resource.read() if self.is_in_account else None
        attributes = {address: self.responses.get(address, one) for address, one in stored.items()}
        after = self.platform.state_with(self.state, attributes)
        return RefreshResult.of(self.state, after, self.verification.history)

    def _verify(self, refreshed: RefreshResult) -> Step:
        """Imitate `Run.verify`, and the callers that list a first miss in the state."""
        self.report = verification_result(self.verification, refreshed)
        step = self.verification.next_step(refreshed, is_check=self.op == "refresh")
        if isinstance(step, Stop):
            if step.is_first_miss:
                self.state = refreshed.list_missing_in(self.state)
            raise JobStoppedError(step.message)
        if step == Step.REMOVE_RENAMED:
            self.state = refreshed.remove_renamed_from(self.state)
        return step
