"""What the manager remembers about one object, and the request that it builds for the next Job.

It imitates `missing.situation` and `missing.requests`, which need an API server, and asks the real table. It has no
restores and no pauses.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from tests.chaos.cloud import PROVIDER
from tests.chaos.job_histories.jobs import Job, Operation
from tests.chaos.job_histories.platform import POOL, Platform

from captf_controllers.missing.check_series import CheckSeriesStore
from captf_controllers.missing.release import Facts, Verdict, decide, is_lost
from captf_controllers.runner.missing.entries import Entry
from captf_controllers.runner.missing.states import list_in
from captf_controllers.runner.missing.verification import PodCredentials, Verification
from captf_controllers.runner.protocol.verification import VerificationRequest
from captf_runtime.objects import Object, format_time

_SALT = "salt"


class Settings(NamedTuple):
    """The values of a Job. Each may select another account or region."""

    key: str = "first key"
    environment: str = "first environment"
    variable: str = "first variable"

    @property
    def credentials(self) -> PodCredentials:
        return PodCredentials({"TOKEN": self.key.encode()}, {"TOKEN": self.key}, (), {})


def listed_in(state: Object) -> list[str]:
    """Return the addresses that a state lists as missing."""
    return [entry.address for entry in list_in(state).entries]


def noted_by(request: VerificationRequest, state: Object) -> set[str]:
    """Return the addresses in the note that the manager writes before an apply or a destroy."""
    released = (entry.address for entry in list_in(state).entries if entry.digest in request.released)
    return {*released, *request.noted}


class Manager:
    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        #: The settings that last found the resources.
        self.verified = Settings()
        #: The hash of the tested credentials, by Job environment.
        self.tested: dict[str, str] = {}
        #: The members of a pool whose Machine is terminating.
        self.terminating: set[str] = set()
        self.checks = CheckSeriesStore()
        self.record_test(self.verified)

    def record_test(self, settings: Settings) -> None:
        """Record that this object, or another one of its cluster, has found its resources."""
        self.tested[settings.environment] = settings.credentials.fingerprint(_SALT)

    def verdicts(self, op: Operation, state: Object, in_use: Collection[str] = ()) -> dict[Entry, Verdict]:
        now, nodes = self.platform.now, self.platform.nodes
        return {
            entry: decide(
                entry,
                Facts(
                    is_in_use=entry.machine in in_use,
                    is_destroyed_with_cluster=op == "destroy" and self.platform.module.kind == "cluster",
                    alive_until=(nodes[entry.machine].down_since or now) if entry.machine else None,
                ),
                now,
            )
            for entry in list_in(state).entries
        }

    def removed_members(self, state: Object) -> set[str]:
        """Return the members that leave a pool's inputs. A terminating one stays until its release."""
        verdicts = self.verdicts("destroy", state)
        return self.terminating - {entry.machine for entry in verdicts if not verdicts[entry].is_released}

    def verification(self, op: Operation, settings: Settings, state: Object) -> Verification:
        """Return what the pod reads from the request of a new Job."""
        kind, nodes = self.platform.module.kind, self.platform.nodes
        changed = {
            "jobs": settings.environment != self.verified.environment,
            "variables.region": settings.variable != self.verified.variable,
        }
        in_use = nodes.keys() - self.removed_members(state) if op == "apply" else ()
        verdicts = {} if op == "refresh" else self.verdicts(op, state, in_use)
        tested = self.tested.get(settings.environment)
        request = VerificationRequest(
            salt=_SALT,
            now=format_time(self.platform.now),
            has_resources=True,
            has_instances=kind != "cluster",
            machine=min(nodes) if kind == "machine" else "",
            member_prefix=POOL if kind == "pool" else "",
            changed=[name for name in changed if changed[name]],
            tested={PROVIDER: (_SALT, tested)} if tested else {},
            ready=[name for name, node in nodes.items() if node.is_ready],
            in_use=sorted(in_use),
            released=[entry.digest for entry, verdict in verdicts.items() if verdict.is_released],
            asked=[entry.digest for entry, verdict in verdicts.items() if verdict.needs_person],
            noted=list_in(state).unread if op == "destroy" else (),
        )
        return Verification.of(request, settings.credentials)

    def record(self, job: Job, settings: Settings) -> None:
        """Imitate `OutcomeRecorder` and `missing_resources.record_checks`."""
        report, now = job.judgement.report, self.platform.now
        if job.succeeded if job.op == "apply" else report.has_found_resources:
            self.verified = settings
        if report.tested:
            self.record_test(settings)
        if job.op == "apply" and job.succeeded:
            self.terminating.difference_update(job.removed_members)
        if job.op != "refresh" or self.platform.module.kind != "pool":
            return
        if report.is_complete and job.reported:
            self.checks.add(POOL, now, now)
        else:
            self.checks.end(POOL)
        self._delete_machines_of_lost_vms(job.state)

    def _delete_machines_of_lost_vms(self, state: Object) -> None:
        if self.platform.module.is_exempt:
            return
        for entry, verdict in self.verdicts("destroy", state).items():
            if entry.is_vm and is_lost(verdict, self.checks.get(POOL)):
                self.terminating.add(entry.machine)
