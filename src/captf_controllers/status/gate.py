"""Defines `Gate`, the reason why an object's inputs cannot be built yet."""

from __future__ import annotations

from typing import NamedTuple

from captf_controllers.api import conditions as types
from captf_controllers.status.observation import Observation


class Gate(NamedTuple):
    """A dependency that is not ready, as the status, reason and message of the `DependenciesReady` condition.

    The message never contains the value of a variable.
    """

    status: types.Status
    reason: str
    message: str = ""

    def observation(self) -> Observation:
        """Return the `DependenciesReady` condition that reports the dependency that is not ready."""
        return Observation(types.DEPENDENCIES_READY, self.status, self.reason, self.message or self.reason)
