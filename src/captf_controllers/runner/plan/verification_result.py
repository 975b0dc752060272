"""Builds the member `verification` of a Job's result. `jobs.verification_report` describes its fields."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from captf_controllers.runner.plan.missing import ALL_RESOURCES, MAX_MISSING, resource_id
from captf_controllers.runner.plan.not_found_verification import Step, Verification
from captf_controllers.runner.plan.provider_table import WITHOUT_ACCOUNT
from captf_controllers.runner.plan.refresh_result import RefreshResult

MAX_PROVIDERS = 8
MAX_PROVIDER_LENGTH = 64
_LOCKED_PROVIDER = re.compile(r'^provider "[^"/]*/([^"]+)"', re.MULTILINE)


def verification_result(verification: Verification, refreshed: RefreshResult | None = None) -> dict[str, Any]:
    """Return the credentials of a Job, and what its refresh has seen with them. This function is pure."""
    if not verification.credentials:
        return {}
    result = {"credentials": verification.credentials, "matches": verification.matches}
    if refreshed is None:
        return result
    is_blocked = verification.next_step(refreshed) not in (Step.PROCEED, Step.REMOVE_RENAMED)
    if not refreshed.was_skipped:
        return result | _after_refresh(verification, refreshed) | {"blocked": is_blocked}
    result |= _members_after_failed_refresh(verification, refreshed)
    if is_blocked:
        return result | _stopped_after_failed_refresh(verification, refreshed)
    return result | _continued_after_failed_refresh(refreshed)


def _after_refresh(verification: Verification, refreshed: RefreshResult) -> dict[str, Any]:
    missed = _missed_resources(refreshed)
    result: dict[str, Any] = {
        "resources": missed,
        "providers": provider_list(refreshed.providers),
        "witnessed": provider_list(refreshed.witnessed),
        "found": provider_list(refreshed.found_providers),
        "unproven": provider_list(verification.unaccepted(refreshed)),
        "missing": len(set(missed).intersection(refreshed.newly_missing)),
    }
    if missed:
        instances = refreshed.missing_instances
        first = sorted(missed, key=lambda address: address not in instances)[:MAX_MISSING]
        result["losses"] = {resource_id(address): address in instances for address in first}
    is_in_doubt = verification.stop_for_another_account(refreshed) is not None
    if is_in_doubt:
        result["confirmed"] = False
    elif missed and not refreshed.renamed:
        result["confirmed"] = True
    if is_in_doubt and not _has_found_resource_of_member(verification, refreshed):
        return result
    if (members := refreshed.missed_members) is not None:
        result |= _member_lists(verification, missed=members, unknown=set())
    return result


def _stopped_after_failed_refresh(verification: Verification, planned: RefreshResult) -> dict[str, Any]:
    unaccepted = planned.found_providers - verification.accepted if verification.changed else ()
    result: dict[str, Any] = {"unproven": provider_list(unaccepted), "blocked": True}
    # A report of a renamed resource starts the ten minutes after which its new name is accepted.
    missed = [*sorted(_unseen_instances(planned)), *verification.renamed_in_failed_refresh(planned)]
    if verification.ready and missed:
        instances = planned.instances_by_state
        result["losses"] = {resource_id(address): address in instances for address in missed[:MAX_MISSING]}
    return result


def _continued_after_failed_refresh(planned: RefreshResult) -> dict[str, Any]:
    result: dict[str, Any] = {"resources": _missed_resources(planned)}
    # Once the VM is destroyed, the state no longer shows that these resources are not the instance.
    if accessories := sorted(planned.missing_accessories)[:MAX_MISSING]:
        result["losses"] = dict.fromkeys(map(resource_id, accessories), False)
    if planned.unread:
        result["unread"] = True
    return result


def _missed_resources(refreshed: RefreshResult) -> list[str]:
    return [address for address, one in refreshed.missing.items() if one.counts_as_miss]


def _unseen_instances(planned: RefreshResult) -> set[str]:
    """Return the instances that a failed refresh has missed. The others are from earlier Jobs, or have another name."""
    return planned.instances_by_state.intersection(planned.newly_missing) - planned.renamed


def _has_found_resource_of_member(verification: Verification, refreshed: RefreshResult) -> bool:
    """Return whether a provider that misses a resource has found one that belongs to a pool's member.

    In another account or region, all members would count as moved. A Job can still find a shared role there, or the
    resources of another provider, such as DNS records.
    """
    providers = {refreshed.types[address].provider for address in refreshed.newly_missing}
    found = [address for address, type_ in refreshed.found.items() if type_.provider in providers]
    return bool(refreshed.members_of(found, verification.named_members))


def _members_after_failed_refresh(verification: Verification, planned: RefreshResult) -> dict[str, list[str]]:
    if not planned.is_pool:
        return {}
    ready = verification.ready
    missed = {*planned.members_missed_before(ready), *planned.members_of(_unseen_instances(planned), ready)}
    # In another account, a VM with the same ID and name proves nothing.
    found = planned.read_members if verification.may_skip_refresh(planned) else set()
    unknown = planned.stored_members.union(verification.named_members) - missed - found
    return _member_lists(verification, missed=missed, unknown=unknown)


def _member_lists(verification: Verification, *, missed: set[str], unknown: set[str]) -> dict[str, list[str]]:
    """Return the two lists of a pool's members. A member that is in neither of them counts as found."""
    ready = missed.intersection(verification.ready)
    if len(ready) > MAX_MISSING:
        return {"missedMembers": [ALL_RESOURCES]}
    ready_first = [*sorted(ready), *sorted(missed - ready)]
    is_complete = len(missed) <= MAX_MISSING and len(unknown) <= MAX_MISSING
    return {
        "missedMembers": [*map(resource_id, ready_first[:MAX_MISSING])],
        "unknownMembers": [*map(resource_id, sorted(unknown))] if is_complete else [ALL_RESOURCES],
    }


def provider_list(providers: Iterable[str]) -> list[str]:
    """Return as many providers as fit into a Job's result. Access to an omitted provider is never accepted."""
    return sorted({name for name in providers if len(name) <= MAX_PROVIDER_LENGTH})[:MAX_PROVIDERS]


def installed_providers(root: Path) -> set[str]:
    """Return the providers with an account that `terraform init` has installed for a root module."""
    path = root / ".terraform.lock.hcl"
    text = path.read_text("utf-8", "replace") if path.exists() else ""
    return set(_LOCKED_PROVIDER.findall(text)) - WITHOUT_ACCOUNT
