"""Describes an apply that has not succeeded: its progress, and what is uncertain about its outcome.

The first apply of a machine or pool also has an unknown outcome if its whole container was killed while it was still
planning. An import ends that hold, unless the durable inputs are lost.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from captf_controllers.status.conditions import legible

_MAX_FAILED: Final = 10
_ADDRESS_BYTES: Final = 128


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of one apply Job. The values come from the module's pod and are untrusted.

    Attributes:
        job: the name of the Job.
        since: when the apply step began. While this is "", the Job has changed nothing.
        ended: whether Terraform exited normally and its state is stored.
        creating: the resources that were planned or being created, by address, with the time from which each may exist.
        replacing: the addresses in `creating` that are replacements. The state may list the old resource under them.
        more: the number of further addresses that did not fit in the record.
        count: the number of completed resources and the number of planned resources.
        uncertain: why the state may be incomplete even if it lists all of `creating`, or "". The text continues the
            sentence "Job <name> ...".
        unanswered: the members of a pool whose creation got no response, until the hold is on their objects.
        failed: the resources whose creation began and failed, as in the Job's result, which is lost with the pod.
    """

    job: str
    since: str = ""
    ended: bool = False
    creating: Mapping[str, str] = field(default_factory=dict)
    replacing: frozenset[str] = frozenset()
    more: int = 0
    count: tuple[int, int] = (0, 0)
    uncertain: str = ""
    unanswered: tuple[str, ...] = ()
    failed: tuple[str, ...] = ()

    @property
    def step(self) -> str:
        """A short description of the progress for users, such as "3 of 5 resources"."""
        done, planned = self.count
        if planned and 0 <= done <= planned < 10**9:
            return f"{done} of {planned} resource{'s' if planned > 1 else ''}"
        return "planning" if self.since else "preparing"

    @property
    def interrupted(self) -> bool:
        """Whether the apply step began and did not record its end. This is also true while the Job is still running."""
        return bool(self.since) and not self.ended

    def untracked(self, listed: Collection[str]) -> Mapping[str, str]:
        """Return the resources that an interrupted apply may have created outside the state, with their start times.

        Args:
            listed: the addresses of the resources in the current state.
        """
        if not self.interrupted:
            return {}
        return {
            address: since
            for address, since in self.creating.items()
            if address in self.replacing or address not in listed
        }


@dataclass(frozen=True, slots=True)
class Unfinished:
    """What is known about the applies since the last successful one. It is false if none of them matters.

    Attributes:
        changed_resources: an apply that did not succeed may have changed resources.
        unconfirmed_job: the apply Job that was recorded as having an unknown outcome.
        restored_job: the apply Job that was running when the backup was taken from which the object was restored.
        restored_job_ended: the Secrets show that this Job ended, because they were backed up later than the object.
        progress: the progress of the latest apply. It is None while a Job runs, or if the runner reported none.
    """

    changed_resources: bool = False
    unconfirmed_job: str = ""
    restored_job: str = ""
    restored_job_ended: bool = False
    progress: Progress | None = None

    @property
    def unknown_job(self) -> str:
        """The apply Job whose outcome is unknown, even if the controller has not recorded that yet, or ""."""
        progress = self.progress
        return self.unconfirmed_job or (progress.job if progress is not None and progress.interrupted else "")

    def __bool__(self) -> bool:
        return bool(self.changed_resources or self.unknown_job or self.restored_job)


_decode: Final = msgspec.json.Decoder(Progress).decode


def encode_progress(progress: Progress) -> str:
    """Encode the progress of an apply. For a Job that has not begun, only the Job's name is stored."""
    return msgspec.json.encode(
        {"job": progress.job} if progress == Progress(progress.job) else progress
    ).decode()


def parse_progress(text: str | None, job: str) -> Progress | None:
    """Parse the progress that the runner of a Job writes to the durable inputs Secret.

    Return None if the text is missing, malformed or belongs to another Job. None does not prove that the Job changed
    nothing.
    """
    try:
        found = _decode(text or "")
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None
    if not job or found.job != job:
        return None
    failed = tuple(legible(one, _ADDRESS_BYTES) for one in found.failed[:_MAX_FAILED] if one)
    return replace(found, more=max(found.more, 0), failed=failed)
