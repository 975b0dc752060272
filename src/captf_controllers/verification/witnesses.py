"""Decides which objects are asked to test new access, and whether a first apply waits. All functions are pure.

A first apply is rejected only if one refresh finds nothing and no other finds anything. A machine whose Node is down,
or is not Ready during a drain, does not count, because its VM may be deleted. If the apply proceeds without a test, the
cluster accepts the key once the new Node is Ready, unless another object has found nothing with that key.

An object runs no refresh for a test while it is paused or terminating, waits for a Job slot, or retries a failed apply.
If the result of its first apply was lost, it can test a key only after one of its checks has run with an accepted key,
or after its Node is Ready. For a pool, a check must have started while one of its Machines had a Ready Node.

In two cases no object can test a key, so a destroy needs `allow-missing`:

- Each object has lost a whole type of resource, such as its VM, just before the rotation.
- A machine was created with an untested key and lost its VM before it became a witness, and the key changed again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from msgspec.structs import replace

from captf_controllers.api.owner import Owner
from captf_controllers.ledger.stored_inputs import AccountGroup, TestedAccess, WitnessedValues

#: The number of objects that are asked at once for one provider. With a wrong key, all others would fail too.
MAX_WITNESSES: Final = 3
#: How long a requested refresh is awaited. The Job of an unreachable host can run until its deadline.
TIMEOUT: Final = timedelta(minutes=2)
#: Stands for the providers of an object whose record does not name them.
ANY_PROVIDER: Final = "*"

#: Returns the fingerprint of the current credentials for a salt.
Fingerprint = Callable[[str], str]


class Request(NamedTuple):
    """A refresh that CAPTF has requested. `key` is a fingerprint of the credentials that caused the request."""

    time: datetime
    key: str
    is_open: bool = True


class Candidate(NamedTuple):
    """An object that may be a witness. The fields of `witnessed` are empty if they were never recorded.

    Attributes:
        can_check: whether the object is provisioned, and is not paused, terminating or externally managed.
        is_in_use: whether it is the cluster or a machine with a Ready Node.
        is_down: whether it is a machine whose Node is down. The VM may be deleted, so a refresh that finds nothing
            does not show that the credentials are wrong.
        check_error: the kind of the error if its last Job was a check that failed, or "".
    """

    owner: Owner
    witnessed: WitnessedValues
    group: AccountGroup = None
    can_check: bool = True
    is_in_use: bool = False
    is_down: bool = False
    check_error: str = ""
    request: Request | None = None

    def may_have(self, provider: str) -> bool:
        known = self.witnessed.providers
        return known is None or provider in known or (provider == ANY_PROVIDER and bool(known))

    @property
    def rejects_new_key(self) -> bool:
        """Whether the object is in use, and its last check found no resource of a provider with new credentials.

        The new credentials then select another account than this object's, even if a machine that was created with
        them has joined the cluster.
        """
        rejected = self.witnessed.rejected
        return self.is_in_use and self.check_error == "blocked" and bool(rejected and rejected.providers)

    def has_missed_with(self, fingerprint: Fingerprint) -> bool:
        """Return whether a check of the object has missed resources with the current credentials."""
        rejected = self.witnessed.rejected
        return rejected is not None and rejected.credentials == fingerprint(rejected.salt)

    def was_asked_with(self, fingerprint: Fingerprint) -> bool:
        """Return whether a refresh of the object was requested to test the current credentials."""
        return self.request is not None and self.request.key == fingerprint(self.witnessed.salt)

    def open_since(self) -> datetime | None:
        return self.request.time if self.request and self.request.is_open else None

    def is_awaited(self, now: datetime) -> bool:
        return (since := self.open_since()) is not None and now < since + TIMEOUT


class Decision(NamedTuple):
    """The next step of a first apply.

    Attributes:
        ask: the refreshes to request.
        awaited: the objects to wait for. The apply starts if there are none.
        rejected: the providers of which a witness found no resource, and no other witness found any.
    """

    ask: dict[Owner, Request]
    awaited: list[Owner]
    rejected: list[TestedAccess]


def before_first_apply(
    candidates: Sequence[Candidate],
    providers: Collection[str],
    fingerprint: Fingerprint,
    created: datetime,
    now: datetime,
) -> Decision:
    """Decide how to test a new object's credentials for these providers. `created` is the time of its creation.

    All new objects with the same credentials share the refreshes. Credentials that change during the wait do not
    extend it.
    """
    able = [candidate for candidate in candidates if candidate.can_check]
    # An object that has already missed resources with these credentials has given its result.
    failed = [candidate for candidate in able if candidate.has_missed_with(fingerprint)]
    undecided = [candidate for candidate in able if not candidate.has_missed_with(fingerprint)]
    already_asked = [candidate for candidate in able if candidate.was_asked_with(fingerprint)]

    wait_began = _start_of_wait(able, created, now)
    ask = {
        candidate.owner: Request(candidate.open_since() or wait_began, fingerprint(candidate.witnessed.salt))
        for candidate in _choose(undecided, already_asked, providers)
    }

    awaited = [
        candidate.owner
        for candidate in undecided
        if candidate.was_asked_with(fingerprint) and candidate.is_awaited(now)
    ]
    awaited += [owner for owner, request in ask.items() if now < request.time + TIMEOUT]

    return Decision(ask, awaited, _rejected_providers(failed))


def _start_of_wait(candidates: list[Candidate], created: datetime, now: datetime) -> datetime:
    """Return the time of the first refresh that is still awaited and was requested after `created`, or `now`."""
    times = [
        candidate.request.time for candidate in candidates if candidate.request and candidate.is_awaited(now)
    ]
    return min((time for time in times if time >= created), default=now)


def _rejected_providers(failed: list[Candidate]) -> list[TestedAccess]:
    """Return the providers of which one of these objects found no resource at all, and none of them found any."""
    found: set[str] = set()
    rejections: list[TestedAccess] = []
    for candidate in failed:
        rejection = candidate.witnessed.rejected
        assert rejection is not None
        found |= set(candidate.witnessed.providers or ()) - set(rejection.providers)
        if not candidate.is_down:
            rejections.append(rejection)

    # One entry for each set of providers is enough, because all entries are for the same credentials.
    entries: dict[tuple[str, ...], TestedAccess] = {}
    for rejection in rejections:
        if providers := tuple(sorted(set(rejection.providers) - found)):
            entries[providers] = replace(rejection, providers=providers)
    return list(entries.values())


def after_blocked_job(
    candidates: Sequence[Candidate], providers: Collection[str], created: datetime, now: datetime
) -> list[Owner]:
    """Return the objects to ask after a Job has stopped for lack of accepted access. `created` is its start.

    Jobs that stop at about the same time share the requests. An object whose own check is blocked is not asked, because
    it retries by itself, and two such objects would keep ending each other's backoff.
    """
    able = [one for one in candidates if one.can_check]
    asked = [one for one in able if one.is_awaited(now) or (one.request and one.request.time > created)]
    idle = [one for one in able if one.check_error != "blocked" and not one.open_since()]
    return [one.owner for one in _choose(idle, asked, providers)]


def _choose(free: list[Candidate], asked: list[Candidate], providers: Collection[str]) -> list[Candidate]:
    """Return the best of `free` that bring the number of `asked` objects to `MAX_WITNESSES` for each provider."""
    chosen: list[Candidate] = []
    for one in sorted(free, key=_priority):
        others = asked + chosen
        is_needed = (
            one.may_have(name) and sum(other.may_have(name) for other in others) < MAX_WITNESSES
            for name in providers
        )
        if one not in asked and any(is_needed):
            chosen.append(one)
    return chosen


def _priority(one: Candidate) -> tuple[bool, bool, float]:
    """Order by the chance of a useful result. Equal objects take turns, because a check may prove nothing."""
    is_failing = bool(one.check_error or one.open_since())
    return is_failing, not one.is_in_use, one.request.time.timestamp() if one.request else 0.0
