"""Decides what a Job does about the resources that it misses. All functions are pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry, MissingList
from captf_controllers.runner.missing.findings import Findings
from captf_controllers.runner.missing.verification import Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.protocol.verification import (
    UNKNOWN_SETTINGS,
    StopCause,
    VerificationReport,
)
from captf_controllers.text import join_limited

_CHECKS = ("refresh", "drift")
_RISK = "may select another cloud account or region"


class Stop(NamedTuple):
    """The end of a Job that must change nothing. An apply that `offers_plan` proceeds if that plan is approved."""

    cause: StopCause
    addresses: Sequence[str]
    problem: str
    offers_plan: bool = False

    @property
    def message(self) -> str:
        return f"{self.problem}. Nothing was changed"


@dataclass(frozen=True)
class Judgement:
    """The next steps of a Job after a refresh. If it stores anything, its saved plan is outdated.

    Attributes:
        listed: the list that the state must have.
        must_store: whether the Job stores that list now. A check that does not stop stores it with its outputs.
        spared: the released resources to remove from the state, because their IDs may be someone else's.
        left_out: the members of a pool that an apply does not change, because their entries are not released.
        missed: the resources that the Job has missed, unless they belong to a member in `left_out`.
        unread_vms: the VMs for which a destroy stops, because its failed refresh has not read them.
        untested_creations: the providers whose resources an apply would create with untested credentials.
    """

    report: VerificationReport = field(default_factory=VerificationReport)
    listed: MissingList = field(default_factory=MissingList)
    must_store: bool = False
    stop: Stop | None = None
    spared: frozenset[str] = frozenset()
    left_out: frozenset[str] = frozenset()
    missed: Sequence[str] = ()
    unread_vms: Sequence[str] = ()
    untested_creations: Sequence[str] = ()


def judge(verification: Verification, refreshed: RefreshResult, op: str) -> Judgement:
    """Judge the refresh of an operation. A `plan` is judged like the apply that would follow it."""
    findings = Findings(verification, refreshed)
    listed = findings.stored._replace(entries=_entries_to_store(findings, op))
    if op in _CHECKS:
        stop = _stop_of_check(findings)
        judgement = Judgement(listed=listed, must_store=bool(stop) and listed != findings.stored, stop=stop)
    else:
        judgement = _judge_change(findings, listed, is_destroy=op == "destroy")
    missed = [one for one, entry in findings.entries.items() if entry.machine not in judgement.left_out]
    judgement = replace(judgement, missed=missed)
    return replace(judgement, report=_report(findings, judgement))


def with_creations(verification: Verification, judgement: Judgement, providers: Collection[str]) -> Judgement:
    """Add that an apply creates nothing with untested credentials. Its plan creates resources of these providers."""
    untested = sorted(verification.untested(providers).difference(judgement.report.tested))
    if not untested:
        return judgement
    problem = (
        f"no Job has tested the credentials for {join_limited(untested, 160)}, which {_RISK}. "
        "CAPTF retries after another object of the cluster has found its resources with them"
    )
    stop = judgement.stop or Stop(StopCause.CREDENTIALS, (), problem, verification.request.offers_plan)
    report = replace(
        judgement.report, stop=stop.cause, untested=tuple(sorted({*judgement.report.untested, *untested}))
    )
    return replace(judgement, report=report, stop=stop, untested_creations=untested)


def report_after_apply(
    verification: Verification, judgement: Judgement, providers: Collection[str]
) -> VerificationReport:
    """Return the report of an apply that has run, and whose state has resources of these providers.

    If it had a stop, a user has approved its plan. Its untested credentials then count as tested.
    """
    tested = set(providers) - verification.untested(providers)
    return replace(
        judgement.report,
        stop=None,
        untested=(),
        tested=tuple(sorted(tested.union(judgement.report.tested, judgement.untested_creations))),
        providers=tuple(sorted(providers)),
        knows_providers=True,
    )


def _entries_to_store(findings: Findings, op: str) -> tuple[Entry, ...]:
    # The settings of an apply may never have been applied, so its doubtful misses say nothing about the resources.
    if findings.unconfirmed and op in ("apply", "plan"):
        return findings.stored.entries
    unlisted = findings.unreached - findings.listed.keys()
    return tuple(entry for address, entry in findings.entries.items() if address not in unlisted)


def _stop_of_check(findings: Findings) -> Stop | None:
    """Stop a check whose outputs would describe someone else's resource, or lack one that may well exist."""
    entries = findings.entries.values()
    blocking = [
        one for one in entries if one.is_renamed or not one.is_confirmed or _runs_ready_node(findings, one)
    ]
    return _stop(findings, blocking) if blocking else None


def _judge_change(findings: Findings, listed: MissingList, *, is_destroy: bool) -> Judgement:
    """Judge an apply or a destroy. It proceeds only if everything that it misses is listed unchanged and released."""
    request, entries = findings.verification.request, findings.entries.values()
    released = set(request.released)
    unreleased = [] if request.allow_missing else [one for one in entries if one.digest not in released]
    left_out = frozenset() if is_destroy else _members_to_leave_out(findings, unreleased)
    remaining = [one for one in entries if one.machine not in left_out]
    judgement = Judgement(listed=listed, must_store=listed != findings.stored, left_out=left_out)
    if blocking := [one for one in unreleased if one.machine not in left_out]:
        offers_plan = not is_destroy and _may_offer_plan(findings, blocking, remaining)
        return replace(judgement, stop=_stop(findings, blocking)._replace(offers_plan=offers_plan))
    if is_destroy and not request.allow_missing and (stopped := _stop_for_unread(findings, judgement)):
        return stopped
    if spared := frozenset(one.address for one in remaining if _must_be_spared(findings, one)):
        listed = listed._replace(entries=tuple(one for one in listed.entries if one.address not in spared))
        return replace(judgement, listed=listed, must_store=True, spared=spared)
    return replace(judgement, must_store=judgement.must_store and not request.allow_missing)


def _members_to_leave_out(findings: Findings, unreleased: Sequence[Entry]) -> frozenset[str]:
    """Return the members without which a pool's apply can proceed.

    It must have found some member's VM, which shows that it creates new members in the right place. With `count`, an
    address may pass to another member, so the member's name must be in each of its addresses.
    """
    request = findings.verification.request
    if not request.member_prefix:
        return frozenset()
    if not any(one.is_vm and one.machine for one in map(findings.resources.__getitem__, findings.found)):
        return frozenset()
    unfit = {one.machine for one in unreleased if not one.is_confirmed}
    unfit |= {one.machine for one in findings.resources.values() if one.machine not in one.address}
    return frozenset(one.machine for one in unreleased).intersection(request.in_use) - unfit


def _may_offer_plan(findings: Findings, blocking: Sequence[Entry], applied: Iterable[Entry]) -> bool:
    """No approval lets an apply change a resource with another name, or give a machine in use a second VM or disk."""
    request = findings.verification.request
    in_use, asked = set(request.in_use), set(request.asked)
    if any(one.is_renamed or (one.machine in in_use and not one.holds_nothing) for one in applied):
        return False
    return any(not one.is_confirmed or one.digest in asked for one in blocking)


def _stop_for_unread(findings: Findings, judgement: Judgement) -> Judgement | None:
    """Stop a destroy whose refresh has failed, unless it may delete the unread resources by their IDs.

    A provider reports the deletion of a resource that it does not find as a success, so that needs a note. That is not
    enough for a VM, because some providers erase each attached volume that the state does not list.
    """
    request = findings.verification.request
    unread = sorted(findings.refreshed.unread - findings.entries.keys())
    names = join_limited(unread, 120)
    if doubt := _doubt(findings, unread):
        return replace(judgement, stop=Stop(doubt[0], unread, f"cannot refresh {names} {doubt[1]}"))
    if vms := [address for address in unread if findings.resources[address].is_vm]:
        return replace(judgement, unread_vms=vms)
    if set(request.noted).issuperset(unread):
        return None
    # Each failed refresh may reach other resources. The list only grows, so that the retries end.
    listed = judgement.listed._replace(unread=tuple(sorted({*unread, *judgement.listed.unread})))
    problem = (
        f"cannot find {names} because the refresh failed first. CAPTF writes a note of them, and then retries"
    )
    return Judgement(
        listed=listed, must_store=listed != findings.stored, stop=Stop(StopCause.UNREAD, unread, problem)
    )


def _must_be_spared(findings: Findings, entry: Entry) -> bool:
    """Return whether Terraform would act on the ID of a released resource, which may be someone else's by now.

    Without a refresh, it deletes every resource by its ID. That is safe for an accessory of a Node that is still Ready.
    """
    if entry.is_renamed:
        return True
    if not findings.refreshed.has_failed:
        return False
    return (
        entry.address not in findings.refreshed.unread or entry.is_vm or entry.machine not in findings.ready
    )


def _runs_ready_node(findings: Findings, entry: Entry) -> bool:
    ready = findings.ready
    return entry.is_vm and (entry.machine in ready or (entry.machine == ANY_MEMBER and bool(ready)))


def _stop(findings: Findings, blocking: Sequence[Entry]) -> Stop:
    """Return the stop for the most specific cause among some entries."""
    unconfirmed = [one for one in blocking if not one.is_confirmed and not one.is_renamed]
    if doubt := _doubt(findings, [one.address for one in unconfirmed]):
        return _cannot_find(doubt[0], unconfirmed, f" {doubt[1]}")
    if renamed := [one for one in blocking if one.address in findings.renamed]:
        changes = join_limited([findings.renamed[one.address] for one in renamed], 200)
        return _cannot_find(StopCause.RENAMED, renamed, f" under its stored name: {changes}")
    if running := [one for one in blocking if _runs_ready_node(findings, one)]:
        machines = join_limited(sorted({one.machine for one in running} - {ANY_MEMBER}), 100) or "a member"
        return _cannot_find(StopCause.MISSING, blocking, f" although the Node of {machines} is Ready")
    return _cannot_find(StopCause.MISSING, blocking, "")


def _cannot_find(cause: StopCause, entries: Sequence[Entry], detail: str) -> Stop:
    addresses = [one.address for one in entries]
    return Stop(cause, addresses, f"cannot find {join_limited(addresses, 120)}{detail}")


def _doubt(findings: Findings, addresses: Collection[str]) -> tuple[StopCause, str] | None:
    """Return why the Job may have looked for some resources in the wrong place, and the clause that says so."""
    changed = findings.verification.request.changed
    if addresses and UNKNOWN_SETTINGS in changed:
        return StopCause.SETTINGS, f"with values that no Job has tested, which {_RISK}"
    if addresses and changed:
        return StopCause.SETTINGS, f"after a change of {join_limited(changed, 80)}, which {_RISK}"
    if findings.providers_of(addresses) & findings.untested:
        return StopCause.CREDENTIALS, f"with credentials that no Job has tested, which {_RISK}"
    return None


def _report(findings: Findings, judgement: Judgement) -> VerificationReport:
    verification, refreshed = findings.verification, findings.refreshed
    confirmed = {one.address for one in judgement.listed.entries if one.is_confirmed}
    confirmed_before = {address for address, one in findings.listed.items() if one.is_confirmed}
    has_doubt = findings.entries and (verification.request.changed or findings.untested)
    unlisted = findings.entries.keys() - {one.address for one in judgement.listed.entries} - judgement.spared
    return VerificationReport(
        credentials=verification.credentials,
        matched=verification.matched,
        tested=tuple(sorted(findings.tested)),
        untested=tuple(sorted(findings.untested)),
        providers=tuple(sorted(findings.providers_of(refreshed.types.keys() - confirmed))),
        knows_providers=True,
        stop=judgement.stop.cause if judgement.stop else None,
        has_new_miss=not confirmed <= confirmed_before,
        has_unread=refreshed.has_failed and bool(refreshed.unread),
        has_found_resources=bool(findings.found) and not (findings.unconfirmed or refreshed.unread),
        is_complete=not (refreshed.has_failed or has_doubt or unlisted),
    )
