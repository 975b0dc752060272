"""The inputs of the deletion decision as one value."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, cast

from captf_controllers.deletion import decision
from captf_controllers.deletion.decision import Step
from captf_controllers.deletion.facts import Facts
from captf_controllers.observe.holds import CheckedState, StateHold
from captf_controllers.observe.previous import FailedJob
from captf_controllers.state.restore import RestoreEvaluation, RestoreRequest

FAILED = FailedJob("j", "DestroyFailed", "Job j: boom")
STARTABLE = RestoreEvaluation(RestoreRequest(7, cast(Any, "a backup")))


@dataclass(frozen=True, slots=True, kw_only=True)
class Situation(Facts):
    """Both inputs of the decision in one value."""

    has_state: bool = False
    state_hold: StateHold | None = None
    retained_by: str = ""

    @property
    def state(self) -> CheckedState:
        return CheckedState(has_state=self.has_state, hold=self.state_hold, retained_by=self.retained_by)


def decide(given: Situation) -> Step:
    return decision.decide(given, given.state)
