"""Explains the verdicts of `release.decide` to users, as a cause and a text. All functions are pure.

The cause selects the advice, and decides whether `captf top` and the alerts report a wait or ask for a person.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from captf_controllers.advice.messages import NOTHING_TO_DO
from captf_controllers.api import causes
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.capi.node_health import has_failed_check, is_node_down, owner_condition
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.missing.release import Row, Verdict
from captf_controllers.missing.requests import plan_offer_time
from captf_controllers.missing.situation import Situation
from captf_controllers.observe.exemptions import is_exempt
from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry
from captf_controllers.status.conditions import clamp
from captf_runtime.objects import Object, format_time, is_deleting

#: A test of credentials normally ends before the first retry. After this many failures, a person should look.
_FAILURES_DURING_TEST: Final = 3
_MAX_NAME_BYTES: Final = 200

_MAY_HAVE_MOVED: Final = "so the VM may run on another host"
_IN_USE: Final = "No apply creates {name} again, because its Machine may be in use"
_DELETED: Final = "{name} counts as deleted"
#: The cause and the text of each row. `time` stands for `Verdict.time`.
_ROWS: Final[Mapping[Row, tuple[str, str]]] = {
    Row.ALLOWED: (causes.AWAITING_RELEASE, f"{_DELETED}, because you have set allow-missing"),
    Row.STILL_IN_USE: (
        causes.MAY_BE_IN_USE,
        f"{_IN_USE}. If the VM was deleted, delete the Machine. If another resource was deleted, remove it with "
        "captf state rm",
    ),
    Row.IN_USE: (causes.AWAITING_RELEASE, f"{_IN_USE}. If it is still missing at {{time}}, CAPTF asks you"),
    Row.EARLIER_RELEASE: (
        causes.MOVED,
        "An earlier release has recorded that {name} may be on another host or in another account",
    ),
    Row.UNCONFIRMED: (causes.RESOURCES_MISSING, "The miss of {name} is not confirmed, so it may still exist"),
    Row.NOTHING_FOUND: (
        causes.RESOURCES_MISSING,
        "The Job has found none of the cluster's resources, so it may have looked in another account or region",
    ),
    Row.NO_MACHINE: (causes.MOVED, f"No Machine reports on the Node of {{name}}, {_MAY_HAVE_MOVED}"),
    Row.OUTLIVED: (
        causes.MOVED,
        "The Node of {name} was Ready, or its conditions changed, ten minutes or more after the first miss, "
        + _MAY_HAVE_MOVED,
    ),
    Row.RENAMED: (
        causes.RENAMED,
        "The Node was alive after {name} was first missed, so the resource with the other name may be yours",
    ),
    Row.ALIVE: (
        causes.AWAITING_RELEASE,
        "CAPTF waits until {name} is found or its Node is down. If the Node is still Ready at {time}, it asks you",
    ),
    Row.RECENT: (causes.AWAITING_RELEASE, f"{_DELETED} from {{time}}, unless a Job finds it"),
    Row.UNCHECKED: (
        causes.RESOURCES_MISSING,
        "The pool's checks fail, so they cannot show that {name} is lost",
    ),
    Row.NOT_LOST: (causes.AWAITING_RELEASE, "{name} is created again if a check from {time} misses it too"),
    Row.DELETED: (causes.AWAITING_RELEASE, _DELETED),
}


class Explanation(NamedTuple):
    """One of `api.causes`, and sentences without a final period, or "" if the Job's own message is complete."""

    cause: str
    text: str = ""

    def after(self, message: str) -> str:
        return f"{message.rstrip('. ')}. {self.text}" if self.text else message


def explain_verdict(name: str, verdict: Verdict) -> Explanation:
    """Explain the row that applies to a resource."""
    cause, text = _ROWS[verdict.row]
    time = format_time(verdict.time) if verdict.time else "three minutes after the next Job"
    return Explanation(cause, text.format(name=clamp(name, _MAX_NAME_BYTES), time=time))


def explain_stop(situation: Situation, op: str, cause: str, in_use: Collection[str] = ()) -> Explanation:
    """Explain a Job that has stopped for missing resources or untested credentials, by the current verdicts.

    Args:
        cause: the cause that the Job has reported, or an earlier result of this function. The state does not list a
            miss from a Job that may have looked in another account, so only the cause shows that doubt.
    """
    evidence, is_check = situation.evidence, op in BACKGROUND
    if cause == causes.AWAITING_TEST:
        if not is_check and (offer_time := plan_offer_time(evidence)):
            offer = f"Without a successful test, the apply offers its plan from {format_time(offer_time)}"
            return Explanation(cause, offer)
        if evidence.jobs.failures(op).n < _FAILURES_DURING_TEST:
            return Explanation(cause, f"CAPTF retries after a test of the credentials. {NOTHING_TO_DO}")
        cause = causes.RESOURCES_MISSING

    verdicts = situation.for_destroy if is_check else situation.verdicts(op, in_use)
    renamed = [entry for entry in verdicts if entry.is_renamed]
    # A check fails for as long as the name differs, unless the resource is removed with its Machine.
    if cause == causes.RENAMED and (not renamed or (is_check and not all(one.machine for one in renamed))):
        return Explanation(cause)
    found = _most_serious(situation, verdicts)
    if cause == causes.RESOURCES_MISSING and found.cause in causes.ENDS_BY_ITSELF:
        return Explanation(cause)
    if found.cause == causes.AWAITING_RELEASE and not (is_check and renamed):
        return found._replace(text=". ".join(filter(None, (found.text, NOTHING_TO_DO))))
    return found


def cause_of_degraded(situation: Situation) -> str:
    """Return the cause for a live machine that misses resources and whose Node is not Ready, or ""."""
    if _most_serious(situation, situation.for_destroy).cause == causes.MOVED:
        return causes.MOVED
    machine = situation.machines.get(situation.evidence.name)
    return causes.AWAITING_REPLACEMENT if machine and _is_being_replaced(machine) else ""


def _is_being_replaced(machine: Object) -> bool:
    """A check that has failed without a remediation is blocked by its limit on unhealthy Machines."""
    if is_deleting(machine):
        return True
    if is_exempt(machine) or not is_node_down(machine):
        return False
    return bool(
        owner_condition(machine, "OwnerRemediated" if has_failed_check(machine) else "HealthCheckSucceeded")
    )


def _most_serious(situation: Situation, verdicts: Mapping[Entry, Verdict]) -> Explanation:
    """Explain a verdict that needs a person, or else the wait that ends last. A VM comes before its disks."""

    def seriousness(entry: Entry) -> tuple[object, ...]:
        verdict = verdicts[entry]
        end = verdict.time.timestamp() if verdict.time else float("inf")
        return verdict.needs_person, not verdict.is_released, entry.is_renamed, end, entry.is_vm

    if not verdicts:
        return Explanation(causes.AWAITING_RELEASE)
    entry = max(verdicts, key=seriousness)
    is_member = situation.evidence.kind != TERRAFORM_MACHINE and entry.machine not in ("", ANY_MEMBER)
    is_unnamed = is_member and entry.machine not in entry.address
    found = explain_verdict(
        f"{entry.address} of member {entry.machine}" if is_unnamed else entry.address, verdicts[entry]
    )
    return (
        found._replace(cause=causes.RENAMED) if entry.is_renamed and verdicts[entry].needs_person else found
    )
