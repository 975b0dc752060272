"""Decides when to *hold* an object, which means that no Job runs until a user acts. All functions are pure.

An object is held if its state may not list all that it created.

The meaning of a missing state depends on whether the object ever applied. If it did not, a non-terminating object runs
its first apply and a terminating one has nothing to destroy. If it did, the state is lost and no Job may run.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final

from captf_controllers.api import reasons
from captf_controllers.api.annotations import DESTROYS_RETAINED
from captf_controllers.ledger.marks import ACCEPT_STATE, START_FRESH, StateVersion
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.unfinished import Progress, Unfinished
from captf_controllers.state.addresses import type_in_address
from captf_controllers.state.lock import Lock, LockKind
from captf_controllers.state.parsing import State
from captf_controllers.status.conditions import legible

#: Precedes the digest in `captf.io/destroys-retained`. A value without it names no state.
DIGEST_PREFIX: Final = "sha256:"
_MAX_ADDRESSES: Final = 10
_MAX_ITEM_BYTES: Final = 512


@dataclass(frozen=True, slots=True)
class StateHold:
    """Why no apply or destroy may run.

    Attributes:
        reason: the reason of `StateReadable`, one of `reasons.STATE_HOLDS`.
        detail: what was found. It names Secrets, chunks, limits and Jobs, and never quotes content.
        job: the apply Job whose outcome is unknown. Set only with `ApplyOutcomeUnknown`.
        annotation: the annotation that is the only evidence for the hold, if any. A user may remove it.
        too_large: the state is undamaged but exceeds the reader's limit, so a backup must not replace it.
        too_many_outputs: that limit is the number of outputs, so removing resources does not help.
    """

    reason: str
    detail: str
    job: str = ""
    annotation: str = ""
    too_large: bool = False
    too_many_outputs: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedState:
    """The result of reading an object's state and checking it for holds.

    No field has a default, because a deletion treats "no state and no hold" as proof that nothing was created.

    Attributes:
        has_state: a state exists that may list resources to destroy. See `may_list_resources`.
        hold: why no apply or destroy may run.
        retained_by: the UID of an earlier object with the same name whose Secrets were found, or "". Its state is not
            checked for holds.
    """

    has_state: bool
    hold: StateHold | None
    retained_by: str


def missing_state(ledger: Ledger, base_secret: str, *, has_backups: bool) -> StateHold | None:
    """Return why no Job may run if the Terraform state is missing, or None without evidence of an apply."""
    if ledger.ever_applied or has_backups:
        detail = f"the state Secret {base_secret} is missing although the object applied before"
        return _state_lost(detail, annotation_only=not (ledger.has_succeeded or has_backups))
    unfinished = ledger.unfinished
    if unfinished.restored_job:
        return _restored_during_apply(unfinished.restored_job)
    return _unknown_outcome(unfinished, has_state=False)


def unconfirmed_state(confirmed: str, digest: str, base_secret: str) -> StateHold | None:
    """Return why no destroy may run if the state has changed since a user confirmed `captf state destroy`.

    Args:
        confirmed: the value of `captf.io/destroys-retained`.
        digest: the digest of the current state.
    """
    if not confirmed.startswith(DIGEST_PREFIX) or confirmed == f"{DIGEST_PREFIX}{digest}":
        return None
    detail = (
        f"the state Secret {base_secret} has changed since captf state destroy listed its resources. To destroy the "
        f"resources that it has now, remove the annotation {DESTROYS_RETAINED}"
    )
    return StateHold(reasons.STATE_LOST, detail, annotation=DESTROYS_RETAINED)


def present_state(
    ledger: Ledger,
    base_secret: str,
    state: State,
    known_lineages: Callable[[], Collection[str]],
    listed: Callable[[], Collection[str]],
    destroyed_by: str = "",
    backups: Callable[[], Iterable[StateVersion]] = tuple,
    *,
    apply_succeeded: bool = False,
) -> StateHold | None:
    """Return why no Job may run on a readable Terraform state, or None if it lists all that the object created.

    A state with no resources and no inputs hash is treated like a missing one. A backend writes such a state during
    `init`, and a refresh writes one with outputs. An apply on it would create everything again, and a destroy would
    remove nothing. A state that an apply wrote keeps its inputs hash even after a destroy has emptied it.

    The first of these holds that applies is returned:

    1. A destroy ran on an empty state that had replaced the object's own.
    2. The state is empty, although an earlier apply may have created resources.
    3. The state is older than the state after the last apply, or has another lineage.
    4. The object was restored from a backup that was taken during an apply.
    5. The outcome of an apply is unknown, and nothing was ever written to the state or the apply's progress is lost.
    6. An interrupted apply was creating resources that the state does not list.

    Args:
        known_lineages: returns the lineages in the object's backups and Jobs. Called only for an empty state.
        listed: returns the addresses of the state's resources. Called only after an interrupted apply.
        destroyed_by: a destroy Job that ran on this state instead of the one that it was started for.
        backups: returns the versions of the object's backups. Called only for an empty state.
        apply_succeeded: whether the newest finished apply Job succeeded.
    """
    version = _version_of(state, ledger.observed_state)

    if state.is_empty and destroyed_by:
        detail = f"{_describe_empty(base_secret, state)}; destroy Job {destroyed_by} found nothing to destroy"
        return _state_lost(detail, annotation_only=False)

    if state.is_empty and _expects_resources(ledger):
        had_resources = any(backup.resources and version.is_older_than(backup) for backup in backups())
        if had_resources or not _is_from_last_apply(state.lineage, known_lineages(), apply_succeeded):
            return _state_lost(_describe_empty(base_secret, state), annotation_only=not ledger.has_succeeded)

    # A pushed state replaces the previous one on purpose, even if its restore Job failed after writing it.
    if not state.pushed and (hold := _outdated(version, ledger.observed_state, base_secret)):
        return hold

    unfinished = ledger.unfinished
    if unfinished.restored_job and not _has_result_of_restored_job(ledger, state, version):
        return _restored_during_apply(unfinished.restored_job)

    # The durable inputs contain the progress. Without them, nothing shows that the state lists all that was created.
    is_progress_lost = ledger.durable is None
    if (state.untouched or is_progress_lost) and (hold := _unknown_outcome(unfinished, has_state=True)):
        return hold

    progress = unfinished.progress
    if progress is not None and progress.interrupted and (progress.creating or progress.uncertain):
        return _untracked(progress, listed())

    return None


def _version_of(state: State, observed: StateVersion | None) -> StateVersion:
    """Return the version of a state for the comparison with `observed`, the version after the last apply."""
    version = StateVersion.of(state)
    if state.serial < 0 and observed is not None:
        # Terraform and OpenTofu never write a negative serial, so it does not indicate an age.
        return version._replace(serial=observed.serial)
    return version


def _expects_resources(ledger: Ledger) -> bool:
    """Return whether an earlier apply may have created resources, so that an empty state needs an explanation."""
    if ledger.has_succeeded:
        return True
    # The durable inputs would show whether the earlier applies failed. Without them, one may have succeeded.
    return bool(ledger.ever_applied) and ledger.durable is None


def _describe_empty(base_secret: str, state: State) -> str:
    if state.untouched:
        return f"the state Secret {base_secret} is empty although the object applied before"
    return f"the state Secret {base_secret} lists no resources and is not the state of the last apply"


def _has_result_of_restored_job(ledger: Ledger, state: State, version: StateVersion) -> bool:
    """Return whether a restored state is the final result of the apply that was running during the backup.

    That happens if the backup tool read the object during the apply, and its Secrets after the apply.
    """
    if not ledger.unfinished.restored_job_ended or state.is_empty:
        return False
    return ledger.observed_state is None or ledger.observed_state.is_older_than(version)


def _state_lost(detail: str, *, annotation_only: bool) -> StateHold:
    if not annotation_only:
        return StateHold(reasons.STATE_LOST, detail)
    detail += (
        f". The only evidence of that apply is the annotation {START_FRESH}, which you can remove if none of "
        "the infrastructure exists"
    )
    return StateHold(reasons.STATE_LOST, detail, annotation=START_FRESH)


def _outdated(version: StateVersion, observed: StateVersion | None, base_secret: str) -> StateHold | None:
    """Return why no Job may run if the state is older than the one after the last apply, or unrelated to it."""
    if observed is None:
        return None
    if version.lineage != observed.lineage:
        found = "has a different lineage than the state of the last apply"
    elif version.is_older_than(observed):
        found = (
            f"(serial {version.serial}, {version.resources} resources) is older than the state of the last apply "
            f"(serial {observed.serial}, {observed.resources} resources)"
        )
    else:
        return None
    detail = (
        f"the state Secret {base_secret} {found}, so it may not list all resources. If it does list them, remove "
        f"the annotation {ACCEPT_STATE}"
    )
    return StateHold(reasons.STATE_LOST, detail, annotation=ACCEPT_STATE)


def _restored_during_apply(job: str) -> StateHold:
    detail = (
        f"the object was restored from a backup that was taken while apply Job {job} was running. That Job may have "
        "created resources that are not in the restored state"
    )
    return StateHold(reasons.APPLY_OUTCOME_UNKNOWN, detail, job=job)


def may_list_resources(state: State | None, lock: Lock | None) -> bool:
    """Return True if a state exists that may list resources to destroy.

    Call this only if no problem with the state blocks Jobs.

    Given that, a state with no resources and no inputs hash comes from applies that failed before they created
    anything. A destroy would fail on the same inputs and has nothing to remove. A locked state counts even if it is
    empty, because the holder of the lock may be about to write to it.
    """
    locked = lock is not None and lock.kind in (LockKind.ALIVE, LockKind.FOREIGN)
    return state is not None and (locked or not state.is_empty)


def _is_from_last_apply(lineage: str, known: Collection[str], apply_succeeded: bool) -> bool:
    """Return True if an empty state is the result of the last apply, which means that the module has no resources.

    A Job records the lineage of the state that it was started for, so a state that it created after the original was
    deleted has an unknown lineage. If no lineage is recorded at all, the apply was the first one and created this
    state.
    """
    return lineage in known or (apply_succeeded and not known)


def _unknown_outcome(unfinished: Unfinished, *, has_state: bool) -> StateHold | None:
    """Return why no Job may run if the outcome of an apply Job is unknown, and the state cannot show it."""
    job, progress = unfinished.unknown_job, unfinished.progress
    if progress is not None and progress.interrupted:
        if hold := _untracked(progress, ()):
            return hold
    elif has_state and progress is not None and progress.job == job:
        return None  # Terraform exited normally, so this empty state is the complete result of the apply.
    if not job:
        return None
    return StateHold(
        reasons.APPLY_OUTCOME_UNKNOWN,
        f"the outcome of apply Job {job} is unknown, and it may have created resources that are not in the state",
        job=job,
    )


def _untracked(progress: Progress, listed: Collection[str]) -> StateHold | None:
    """Return why no Job may run if an unfinished apply may have created resources outside the state, or None.

    Args:
        listed: the addresses that the state lists.
    """
    found = progress.untracked(listed)
    what_happened = f"Job {progress.job} {legible(progress.uncertain, _MAX_ITEM_BYTES) or 'was interrupted'}"
    if not found and not (progress.interrupted and progress.more):
        if not progress.uncertain:
            return None
        detail = f"{what_happened}. Its changes may be missing from the state"
        return StateHold(reasons.APPLY_OUTCOME_UNKNOWN, detail, job=progress.job)
    oldest_first = sorted(found.items(), key=lambda item: (item[1], item[0]))
    shown = [
        legible(f"{address} ({type_in_address(address)}, since {since})", _MAX_ITEM_BYTES)
        for address, since in oldest_first[:_MAX_ADDRESSES]
    ]
    rest = len(found) - len(shown) + progress.more
    text = ", ".join([*shown, f"{rest} more"] if rest else shown)
    return StateHold(
        reasons.APPLY_OUTCOME_UNKNOWN,
        f"{what_happened}, and the resources that it was creating are not in the state: {text}",
        job=progress.job,
    )
