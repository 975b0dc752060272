"""Decides whether the resources that a Job does not find count as deleted.

In a wrong account or region, an apply would create them again, and a destroy would succeed without effect.
`verification_request` reads the facts for the decision, and `verification_result` reports what the Job has seen.

While a Node is Ready, a Job stops for each missing resource that may be its instance. That includes a resource on which
the module's `health` output depends. A pool's member has this protection only if it has a Machine, and if its name is
the `for_each` key of its resources. After its Node has returned, an apply stops until a check has succeeded.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import NamedTuple

from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.missing import INSTANCE, History, Stage, resource_id
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.text import join_limited

#: The name of the pod's credentials in a list of changed settings.
CREDENTIALS = "credentials"
#: The settings that name the sources of the credentials.
SOURCES = frozenset({"identityRef", "jobs"})
#: The only entry in that list if the manager has no record of the earlier settings.
UNKNOWN = "unknown"

#: The part of a Job's message that shows that it has stopped for a moved instance.
PROBABLY_MOVED = "the instance has probably moved to another host"
_MOVED = (
    f"although its Node stayed Ready for ten minutes, so {PROBABLY_MOVED}. Move it back, or follow the steps of "
    "captf why, which drain the Node before you delete the instance"
)
_MOVED_AND_UNREAD = (
    f"because the refresh failed first, and {PROBABLY_MOVED}. "
    "Fix the error in the Job's logs, or follow the steps of captf why"
)
_FIRST_MISS = (
    "for the first time. CAPTF retries, and treats a resource as deleted only if a second Job misses it"
)
_UNREAD = "because the refresh failed first. CAPTF writes a note with their IDs, and then retries"
_NEEDS_CHECK = "for the first time. CAPTF checks whether a running Node is affected, and then retries"
_EXEMPT = (
    "of a member that is not replaced automatically. Start its VM or move it back. If it was deleted, delete the "
    "member's Machine, which erases its disks"
)
_IN_USE = (
    "of a machine that may be in use. CAPTF retries until it is found. If the VM was deleted, delete the Machine, "
    "which erases its disks. If another resource was deleted, remove it with captf state rm"
)
_NOTHING_FOUND = (
    "or any other resource of the cluster, so the Job may run in another cloud account or region. If they were "
    "deleted, see captf why"
)
_RENAMED = (
    "with its name. Its ID returned with another name and may belong to another resource. CAPTF retries, and "
    "accepts the new name if the Node stays Ready for ten minutes"
)


class Step(Enum):
    """What a Job does after its plan, unless it must `Stop`."""

    PROCEED = auto()
    REMOVE_RENAMED = auto()  # Remove the renamed resources from the stored state, and plan again.
    REQUIRE_REFRESH = auto()  # Fail a destroy without a refresh. Its values may select another account.


class Stop(NamedTuple):
    """The missing resources that may still exist, and the end of the sentence "cannot find <addresses> ...".

    `is_about_names` means that the resources exist under other names, so that a user may remove them from the state.
    """

    addresses: Sequence[str]
    detail: str
    effect: str = "Nothing was changed"
    is_about_names: bool = False

    @property
    def is_first_miss(self) -> bool:
        """Whether the Job may drop the resources once the state lists them as missing or unread."""
        return self.detail in (_FIRST_MISS, _UNREAD)

    @property
    def message(self) -> str:
        return f"cannot find {join_limited(self.addresses, 120)} {self.detail}. {self.effect}"


@dataclass(frozen=True, slots=True)
class Verification:
    """The facts from which one Job chooses its next step. The default is no check. All methods are pure.

    Attributes:
        credentials: the salted fingerprint of the credentials that this pod has.
        changed: the settings that have changed since a Job last found the resources.
        allow_missing: whether missing resources count as deleted in any case.
        matches: the indexes of the request's `accepted` entries that have this pod's credentials.
        accepted: the providers for which the cluster has accepted these credentials.
        rejected: the providers whose resources all witnesses missed with them. Only a first apply has any.
        ready: the name of the machine, or of each pool member, whose Node is Ready.
        exempt: the pool's other members that only a user may replace. An apply would create a missing one again.
        moved: the pool's members whose Node has outlived the loss of their instance.
        outputs_current: whether the outputs follow from the stored resources. A failed apply stores planned ones.
        noted: the `resource_id` of each resource in the Job's note, or None for a Job that drops no resource. An
            apply or a destroy drops a missing resource only if the state lists it as missing and the note names it.
        must_find_any: whether the Job stops if it finds no resource at all. No Node can contradict a cluster's destroy.
        check_time: the time that a check stores with the missing resources, or "".
        is_fallback: whether a check runs the tag, because the pinned digest cannot be pulled.
        keep: the resources that an apply ends only after an approval.
    """

    credentials: str = ""
    changed: tuple[str, ...] = ()
    allow_missing: bool = False
    matches: tuple[int, ...] = ()
    accepted: frozenset[str] = frozenset()
    rejected: frozenset[str] = frozenset()
    ready: tuple[str, ...] = ()
    exempt: tuple[str, ...] = ()
    moved: tuple[str, ...] = ()
    noted: frozenset[str] | None = None
    must_find_any: bool = False
    outputs_current: bool = False
    history: History = field(default_factory=dict)
    check_time: str = ""
    is_fallback: bool = False
    keep: Keep = Keep.NOTHING

    @property
    def wanted(self) -> bool:
        """Whether the Job must save a plan with a refresh, and verify it, before it writes anything."""
        return bool(self.credentials) and not self.allow_missing

    @property
    def named_members(self) -> tuple[str, ...]:
        """The members of a pool that the manager has named. The stored outputs may no longer list them."""
        return *self.ready, *self.exempt, *self.moved

    def next_step(self, refreshed: RefreshResult, *, is_check: bool = False) -> Step | Stop:
        """Decide what the Job does with its saved plan."""
        stop = self._stop_without_refresh(refreshed) if refreshed.was_skipped else self._stop(refreshed)
        if stop and not self.allow_missing:
            return stop
        return Step.REMOVE_RENAMED if refreshed.renamed and not is_check else Step.PROCEED

    def stop_despite_approval(self, refreshed: RefreshResult) -> Stop | None:
        """Return why an apply stops without offering its plan.

        No approval covers a name that is not accepted. A resource that the state does not list as missing is retried
        without a user, unless changed settings may have caused the miss. A retry cannot rule that out.

        A machine in use and a moved instance get no plan either. The next check would supersede that plan, and hide
        the next steps.
        """
        step = self.next_step(refreshed)
        if not isinstance(step, Stop):
            return None
        if step.is_first_miss or step.is_about_names or step.detail in (_IN_USE, _MOVED):
            return step
        if moved := refreshed.of_nodes(refreshed.missing, self.moved):
            blocker = f"{join_limited(sorted(moved), 100)} may run on another host"
            return step._replace(effect=f"{step.effect}, and no plan can be approved while {blocker}")
        if refreshed.renamed:
            renamed = join_limited(sorted(refreshed.renamed), 100)
            return step._replace(
                effect=f"{step.effect}, and no plan can be approved while {renamed} has another name"
            )
        if not refreshed.newly_missing or self.stop_for_another_account(refreshed):
            return None
        concerns_node = refreshed.of_nodes(step.addresses, (*self.ready, *self.exempt))
        return step if concerns_node else step._replace(detail=_NEEDS_CHECK)

    def _stop(self, refreshed: RefreshResult) -> Stop | None:
        """Return the first reason why the resources that a refresh did not find may still exist, if there is one."""
        if not refreshed.missing:
            return None  # A Job that verifies nothing, such as a first apply, has no state to examine.
        if stop := self.stop_for_another_account(refreshed):
            return stop
        if stop := self._stop_for_name_in_doubt(refreshed):
            return stop
        if stop := self._stop_for_moved_instance(refreshed, refreshed.missing_instances):
            return stop
        if stop := self._stop_for_renamed_resource(refreshed):
            return stop
        if exempt := refreshed.of_nodes(refreshed.missing, self.exempt):
            return Stop(sorted(exempt), _EXEMPT)
        if stop := self._stop_for_ready_node(refreshed) or self._stop_for_unconfirmed_miss(refreshed):
            return stop
        return self._stop_for_machine_in_use(refreshed)

    def _stop_for_moved_instance(self, refreshed: RefreshResult, instances: Iterable[str]) -> Stop | None:
        """Stop if a Node has stayed Ready for ten minutes without its instance, which therefore runs somewhere else.

        Args:
            instances: the missing resources that may be a machine's instance.
        """
        moved = {one for one in instances if refreshed.missing[one].stage == Stage.MOVED}
        moved |= refreshed.of_nodes(refreshed.missing, self.moved)
        return self._with_affected_members(Stop(sorted(moved), _MOVED), refreshed) if moved else None

    def _with_affected_members(self, stop: Stop, refreshed: RefreshResult) -> Stop:
        """Name all members that miss a resource, because the override for a moved one covers the whole pool."""
        members = refreshed.members_of([*stop.addresses, *refreshed.missing], self.named_members)
        if len(members) < 2:
            return stop
        names = join_limited(members, 100)
        return stop._replace(effect=f"{stop.effect}. Check the VM of each affected member: {names}")

    def _stop_for_machine_in_use(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if a machine's apply would create a missing VM or disk again, although the first one may be in use."""
        if self.keep is not Keep.ALL or not refreshed.missing_with_content:
            return None
        return Stop(refreshed.missing_with_content, _IN_USE)

    def _stop_for_unconfirmed_miss(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if a resource would leave the state after a single "not found", or without a note."""
        lost = {address: one for address, one in refreshed.missing.items() if address in refreshed.types}
        if self.must_find_any and lost and not refreshed.found:
            return Stop([*lost], _NOTHING_FOUND)
        if self.noted is None:
            return None
        first = [one for one in lost if not lost[one].was_missing or resource_id(one) not in self.noted]
        return Stop(first, _FIRST_MISS) if first else None

    def stop_for_another_account(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if changed settings may have sent the Job to an account or region that never had the resources."""
        doubtful = self._doubtful_providers(refreshed)
        # A resource that was missing before counts as deleted, whatever has changed since the check that missed it.
        addresses = [one for one in refreshed.newly_missing if refreshed.types[one].provider in doubtful]
        if not addresses:
            return None
        risk = "may select another cloud account or region"
        if UNKNOWN in self.changed:
            return Stop(addresses, f"with values that no Job has tested, which {risk}")
        return Stop(addresses, f"after a change of {join_limited(self.changed, 80)}, which {risk}")

    def _doubtful_providers(self, refreshed: RefreshResult) -> set[str]:
        """Return the providers whose "not found" does not show that a resource was deleted."""
        only_access_changed = set(self.changed) <= {CREDENTIALS, *SOURCES}
        if only_access_changed:
            return self.unaccepted(refreshed)
        return refreshed.providers  # Another image, variable or export can change where any provider looks.

    def _stop_for_name_in_doubt(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if nothing shows whether a resource was renamed or is someone else's. Either guess could cost a VM."""
        if not refreshed.names_in_doubt:
            return None
        by_serials = [one for one in refreshed.names_in_doubt if refreshed.missing[one].has_other_serials]
        running = refreshed.of_nodes(by_serials, self.ready)
        undecided = {one: names for one, names in refreshed.names_in_doubt.items() if one not in running}
        # A Ready Node ends its doubt without a user: see `verification.running`.
        return _ask_about_names(undecided) if undecided else Stop(sorted(running), _RENAMED)

    def _stop_for_renamed_resource(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if a missing resource is back under another name while the Node is Ready.

        It may be the machine's own resource. It may also be someone else's, if Cluster API has not noticed yet that the
        Node is down.
        """
        if not self.ready:
            return None
        recorded = [one for one in refreshed.renamed if refreshed.missing[one].stage != Stage.NEW]
        return Stop(sorted(recorded), _RENAMED) if recorded else None

    def _stop_for_ready_node(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if a missing resource may be the instance of a Ready Node, because that instance exists."""
        if refreshed.outputs is None:
            # Without refreshed outputs, only a later check can show whether these resources are instances.
            missed = refreshed.newly_missing
            stop = _while_ready(missed, refreshed.possible_owners(missed, self.ready) or self.ready)
            return stop or self._stop_for_returned_member(refreshed)
        names = set(refreshed.without_instance(self.ready))
        if self.noted is not None and refreshed.missed_members:
            # The outputs do not show a member that a check has dropped while its Node was down.
            names |= refreshed.missed_members.intersection(self.ready)
        return _while_ready([*refreshed.missing], sorted(names))

    def _stop_for_returned_member(self, refreshed: RefreshResult) -> Stop | None:
        """Stop if the Node of a pool's member has become Ready after a check missed its instance."""
        addresses = sorted(refreshed.missing or refreshed.missing_before)
        return _while_ready(addresses, refreshed.members_missed_before(self.ready))

    def _stop_without_refresh(self, planned: RefreshResult) -> Step | Stop | None:
        """Return why a destroy may not run without a refresh, or None if it may.

        Such a destroy observes nothing. `planned.missing` and `planned.found` are what earlier Jobs have seen.

        An instance that an earlier Job has missed stops it while the Node is Ready, and a moved one stops it in any
        case. In a pool, only the Node of that member counts. Apart from that, it runs if every resource was already
        missing, whatever has changed. Otherwise it needs unchanged settings, accepted credentials, and a first apply
        whose outcome is known.
        """
        if stop := self._stop_for_name_in_doubt(planned):
            return stop
        if self.moved and not self.may_skip_refresh(planned):
            # In another account, the override for the moved member would leave all others running.
            return Step.REQUIRE_REFRESH
        instances = [address for address, one in planned.missing.items() if one.stage in INSTANCE]
        if stop := self._stop_for_moved_instance(planned, instances):
            return stop
        # The state of a pool does not list a moved instance as missing, because each check stops for it.
        if unread := planned.of_nodes(planned.unread_instances, self.moved):
            return self._with_affected_members(Stop(sorted(unread), _MOVED_AND_UNREAD), planned)
        if stop := _while_ready(instances, self.ready) or self._stop_for_returned_member(planned):
            return stop
        if not self.may_skip_refresh(planned):
            return Step.REQUIRE_REFRESH
        if renamed := self.renamed_in_failed_refresh(planned):
            return Stop(renamed, _RENAMED)
        # Waiting for the Node after the miss of another resource would never end: only this destroy stops the Node.
        in_state = planned.types.keys() - planned.renamed
        unseen = sorted(planned.instances_by_state & in_state.union(planned.newly_missing))
        if stop := _while_ready(unseen, planned.possible_owners(unseen, self.ready)):
            return stop
        return self._stop_for_unconfirmed_miss(planned) or self._stop_for_unread_resource(planned)

    def renamed_in_failed_refresh(self, planned: RefreshResult) -> list[str]:
        """Return the missed resources of Ready Nodes that a failed refresh has read under a name that is not accepted.

        A resource in an `INSTANCE` stage is left out, because `without_refresh` marks it as renamed without reading it.
        """
        renamed = planned.of_nodes(planned.renamed - planned.names_in_doubt.keys(), self.ready)
        return sorted(one for one in renamed if planned.missing[one].stage not in (Stage.NEW, *INSTANCE))

    def _stop_for_unread_resource(self, planned: RefreshResult) -> Stop | None:
        """Stop until a note names each resource that the destroy would delete without having read it.

        A provider reports the deletion of a resource that it does not find as a success. A note is not enough for an
        unread VM, for which the destroy fails.
        """
        if self.noted is None or not planned.unread.isdisjoint(planned.found_vms):
            return None
        unnoted = sorted(one for one in planned.unread if resource_id(one) not in self.noted)
        return Stop(unnoted, _UNREAD) if unnoted else None

    def may_skip_refresh(self, planned: RefreshResult) -> bool:
        """Return whether a destroy can trust its values and its access without a complete refresh."""
        if not self.changed:
            return True  # These values found the resources before.
        if self.changed == (CREDENTIALS,) and self.accepted.issuperset(planned.found_providers):
            return True  # Another Job has tested the new credentials with every provider.
        return bool(planned.missing) and not planned.found  # Every resource was already missing.

    def kept_by_destroy(self, refreshed: RefreshResult) -> Stop | None:
        """Return the missing resources that stay in the state after a destroy that `next_step` has allowed.

        The outputs of many modules do not show which resource is the instance. If it is one that the destroy found, the
        Node stops being Ready, and a later attempt finishes. Waiting before the destroy would never end in that case.
        """
        listed = [one for one in refreshed.missing if one in refreshed.types]
        stop = _while_ready(listed, () if self.allow_missing else self.ready)
        return stop and stop._replace(effect="All other resources were destroyed")

    def unaccepted(self, refreshed: RefreshResult) -> set[str]:
        """Return the providers for which the Job has new access that neither it nor a witness has confirmed."""
        unwitnessed = refreshed.providers - refreshed.witnessed
        if not SOURCES.isdisjoint(self.changed):
            return unwitnessed
        return unwitnessed - self.accepted if CREDENTIALS in self.changed else set()

    def without_refresh(
        self, planned: RefreshResult, returned: Collection[str] = (), new_names: Collection[str] = ()
    ) -> RefreshResult:
        """Return which resources count as missing in a destroy that cannot refresh, according to earlier Jobs.

        Without a refresh, Terraform deletes each resource of the state by its ID. The ID of a missing resource may
        belong to someone else by now, and this Job cannot read the name to find out. Such a resource is therefore
        marked as renamed, which removes it from the state without deleting it.

        A missing resource is still deleted by its ID in two cases:

        - It is in `returned`: this Job's failed refresh has seen it under its old name, or under an accepted one.
        - The Node of its machine or member is Ready, and the resource is not known to be the instance. It still counts
          as missing, so that `kept_by_destroy` covers it. A VM does not, because the destroy stops unless it reads it.

        Args:
            new_names: the resources that the failed refresh has seen under another name. Such a VM does not show that
                a pool's member is back, because the member may run elsewhere while someone else has its ID.
        """
        unseen = {one: planned.records[one] for one in planned.found if one not in returned}
        running = planned.of_nodes(unseen.keys() & planned.missing_before, self.ready)
        kept = {address: unseen[address] for address in running - planned.found_vms}
        renamed = {
            address: one._replace(is_renamed=True)
            for address, one in unseen.items()
            if one.stage in INSTANCE or (one.was_missing and address not in running)
        }
        missing = dict(sorted({**planned.missing, **kept, **renamed}.items()))
        read = frozenset(returned).difference(new_names)
        return replace(planned, missing=missing, was_skipped=True, read=read)

    def with_reused_ids(self, planned: RefreshResult, partial: RefreshResult) -> RefreshResult:
        """Add the resources that a failed refresh has missed, or has seen under another name, to `without_refresh`.

        The others are deleted by their IDs, because a restore is no sign that a resource is missing. Call this only if
        `next_step` allows the destroy, because a name from another account proves nothing.
        """
        reused = {address: partial.missing[address] for address in partial.renamed}
        # The provider would report the deletion of a resource that it does not find as a success.
        unseen = (partial.missing.keys() & planned.found.keys()) - partial.renamed
        reused |= {one: partial.missing[one] for one in unseen}
        missing = dict(sorted({**planned.missing, **reused}.items()))
        return replace(planned, missing=missing, names_in_doubt=partial.names_in_doubt)


def _ask_about_names(names: Mapping[str, tuple[str, str]]) -> Stop:
    """Stop until a user acts. `names` has the stored and the new name of each resource, by address."""
    changes = [f"{old} is now {new}" for old, new in names.values()]
    detail = (
        f"under its stored name: {join_limited(changes, 200)}. If you renamed it, rename it back or start its Node. "
        "If another resource got its ID, see captf why"
    )
    return Stop([*names], detail, is_about_names=True)


def _while_ready(addresses: Sequence[str], ready: Sequence[str]) -> Stop | None:
    """Stop for the missing `addresses` if there are any, and if any Node is `ready`."""
    detail = (
        f"although the Node of {join_limited(ready, 100)} is Ready. CAPTF retries until the instance is found "
        "or the Node is no longer Ready"
    )
    return Stop(addresses, detail) if addresses and ready else None
