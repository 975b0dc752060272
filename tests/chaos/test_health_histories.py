"""No health check replaces a Machine that docs/machine-health.md promises to keep, in any order of events.

One Machine meets the real decisions about its annotations, and a MachineHealthCheck whose limit may delay its
replacement. No API server takes part, so one sequence plays hundreds of such histories.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest
from tests.chaos.profile import chaos_profile

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, reasons
from captf_controllers.observe.config import Remediation
from captf_controllers.remediation import remediation_annotations, update_exemption
from captf_runtime.objects import Object

HISTORIES_PER_SEQUENCE = 200
EVENTS_PER_HISTORY = 12
UNHEALTHY = reasons.INSTANCE_STOPPED, reasons.INSTANCE_DEGRADED
HEALTH = reasons.HEALTHY, reasons.INSTANCE_PENDING, reasons.INSTANCE_TERMINATED, *UNHEALTHY


class Machine:
    """What Cluster API stores about a Machine. It also stands in for the client that patches it."""

    def __init__(self, *, is_control_plane: bool) -> None:
        self.labels = {labels.CONTROL_PLANE: ""} if is_control_plane else {}
        self.annotations: dict[str, str] = {}
        self.has_node_ref = False
        self.is_node_ready = False
        self.has_failed_check = False

    def read(self) -> Object:
        conditions = [
            {"type": "NodeReady", "status": "True" if self.is_node_ready else "Unknown"},
            {"type": "HealthCheckSucceeded", "status": "False" if self.has_failed_check else "True"},
        ]
        metadata = {"name": "m1", "labels": self.labels, "annotations": dict(self.annotations)}
        node_ref = {"nodeRef": {"name": "m1"}} if self.has_node_ref else {}
        return {"metadata": metadata, "status": {"conditions": conditions, **node_ref}}

    def annotate(self, changes: dict[str, str | None]) -> None:
        merged = self.annotations | changes
        self.annotations = {key: value for key, value in merged.items() if value is not None}

    def patch(self, kind: object, name: str, patch: Object, namespace: str) -> Object:
        self.annotate(patch["metadata"]["annotations"])
        return self.read()


class History:
    """A Machine with the true facts about its instance, from its creation or adoption to its replacement."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.is_control_plane = chance.random() < 0.3
        self.is_adopted = chance.random() < 0.2
        self.has_disks = chance.random() < 0.5
        self.policy = Remediation(
            annotate_machine=chance.random() < 0.8,
            unhealthy_threshold=chance.randint(1, 3),
            instances=chance.choice([None, None, "Terminated"]),
        )
        print(f"{self.is_control_plane=} {self.is_adopted=} {self.has_disks=} {self.policy}")
        self.machine = Machine(is_control_plane=self.is_control_plane)
        self.inputs_have_disks = self.has_disks
        self.has_joined = self.is_adopted
        self.health = reasons.INSTANCE_PENDING
        self.unhealthy_samples = 0
        #: Whether the instance has reached the policy's threshold, and has not been healthy since.
        self.has_reached_threshold = False
        #: Whether the check has failed before CAPTF could exempt the Machine, and has not passed since.
        self.has_failed_first = False
        self.is_limit_reached = chance.random() < 0.5
        self.has_startup_timed_out = False
        self.users_annotations: dict[str, str] = {}

    def play(self) -> None:
        self._reconcile()
        for event in self.chance.choices(EVENTS, k=EVENTS_PER_HISTORY):
            print(" ", event.__name__)
            event(self)
            self._reconcile()
            cause = self._run_health_check()
            if cause and not self.is_limit_reached:
                self._check_replacement(cause)
                return
            self._reconcile()

    def _reconcile(self) -> None:
        """Imitate `controllers.machine._annotate_owner`."""
        client: Any = self.machine
        has_disks = self.inputs_have_disks
        was_exempt = keys.SKIP_REMEDIATION in self.machine.annotations
        was_requested = keys.REMEDIATE_MACHINE in self.machine.annotations
        stored = update_exemption(
            client, self.machine.read(), has_disks=has_disks, is_adopted=self.is_adopted
        )
        self.machine.annotate(
            remediation_annotations(
                stored, self.policy, self.health, self.unhealthy_samples, has_disks=has_disks
            )
        )
        annotations = self.machine.annotations
        assert self.users_annotations.items() <= annotations.items(), "a user's annotation is changed"
        if keys.REMEDIATE_MACHINE in annotations and not was_requested:
            is_reported = self.health in (reasons.INSTANCE_TERMINATED, *UNHEALTHY)
            assert is_reported, f"CAPTF requests a replacement for {self.health}"
        if keys.SKIP_REMEDIATION in annotations and not was_exempt and self.machine.has_node_ref:
            # The limit would no longer count this failure, and could allow the replacement of other Machines.
            assert not self.machine.has_failed_check, "an exemption hides a failed check from the limit"

    def _run_health_check(self) -> str:
        """Return why the Machine fails its check, or "". See `cluster_api.py` for the source."""
        machine = self.machine
        if keys.SKIP_REMEDIATION in machine.annotations:
            return ""
        if keys.REMEDIATE_MACHINE in machine.annotations:
            cause = "annotation"
        elif not machine.has_node_ref:
            cause = "no Node" if self.has_startup_timed_out else ""
        else:
            cause = "" if machine.is_node_ready else "silent Node"
        if cause or machine.is_node_ready:  # The check keeps its condition while it waits for a timeout.
            machine.has_failed_check = bool(cause)
            self.has_failed_first &= bool(cause)
        return cause

    def _check_replacement(self, cause: str) -> None:
        if keys.REMEDIATE_MACHINE in self.users_annotations:
            return
        keeps_data = self.has_disks and self.has_joined and keys.KEEP_DATA not in self.users_annotations
        if cause == "annotation":
            is_wanted = self.health == reasons.INSTANCE_TERMINATED or self.has_reached_threshold
            assert self.policy.annotate_machine, "CAPTF has a Machine replaced without the policy"
            assert is_wanted, f"CAPTF has a Machine replaced for {self.health}"
        assert not keeps_data or self.has_failed_first, f"data disks are erased: {cause}"
        if cause == "no Node" and (self.is_control_plane or self.is_adopted):
            assert not self.has_joined, "a Machine is replaced because it has lost its nodeRef"

    # Events of the instance and its Node

    def report_health(self) -> None:
        """Finish one to three checks with the same result."""
        self.health = self.chance.choice(HEALTH)
        if self.health == reasons.HEALTHY:
            self.unhealthy_samples = 0
            self.has_reached_threshold = False
        elif self.health in UNHEALTHY:
            self.unhealthy_samples += self.chance.randint(1, 3)
            is_due = self.unhealthy_samples >= self.policy.unhealthy_threshold
            self.has_reached_threshold = is_due and self.policy.instances != "Terminated"
        print("   ", self.health, self.unhealthy_samples)

    def start_node(self) -> None:
        self.has_joined = True
        self.machine.has_node_ref = True
        self.machine.is_node_ready = True

    def stop_node(self) -> None:
        self.machine.is_node_ready = False

    def join_and_fail_at_once(self) -> None:
        """Let a check fail just before CAPTF's reconcile, or at the same time. The limit delays the replacement."""
        if self.has_joined:
            return
        self.start_node()
        self.stop_node()
        if self.chance.random() < 0.5:
            self._reconcile()
        self.has_failed_first = keys.SKIP_REMEDIATION not in self.machine.annotations
        self.machine.has_failed_check = True
        self.is_limit_reached = True

    # Events of Cluster API

    def pass_startup_timeout(self) -> None:
        self.has_startup_timed_out = True

    def change_other_machines(self) -> None:
        self.is_limit_reached = not self.is_limit_reached

    def move(self) -> None:
        """Drop the status, as `clusterctl move` does. The target may be unable to reach the workload cluster."""
        self.machine.has_node_ref = False
        self.machine.is_node_ready = False
        self.machine.has_failed_check = False

    # Events of a user

    def remove_disks_from_inputs(self) -> None:
        """Edit a pool. A running member keeps its disks."""
        if self.has_joined and not self.machine.has_failed_check and not self.has_failed_first:
            self.inputs_have_disks = False

    def annotate(self) -> None:
        choices = (keys.SKIP_REMEDIATION, ""), (keys.REMEDIATE_MACHINE, ""), (keys.KEEP_DATA, "false")
        key, value = self.chance.choice(choices)
        if key != keys.REMEDIATE_MACHINE or key not in self.machine.annotations:
            print("   ", key)
            self.users_annotations[key] = value
            self.machine.annotate({key: value})


EVENTS: list[Callable[[History], None]] = [
    *[History.report_health] * 4,
    *[History.start_node] * 2,
    *[History.change_other_machines] * 2,
    History.stop_node,
    History.join_and_fail_at_once,
    History.pass_startup_timeout,
    History.move,
    History.remove_disks_from_inputs,
    History.annotate,
]


@pytest.mark.parametrize("seed", range(chaos_profile(8).max_examples))
def test_random_events_replace_no_machine_that_is_to_be_kept(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(HISTORIES_PER_SEQUENCE):
        History(chance).play()
