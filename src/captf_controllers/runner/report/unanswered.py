"""Decides how the runner reports a creation of a VM that got no response. All functions are pure.

Such a VM may exist although the state does not list it, and each retry could leave another one. Usually the whole
object is held, as after a crash. A pool holds only the affected members, so that it can still replace the others.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

from captf_controllers.runner.plan.members import member_pattern
from captf_controllers.runner.plan.provider_table import is_vm, may_be_vm
from captf_controllers.runner.plan.resource_types import block_of
from captf_controllers.runner.terraform.diagnostics import Diagnostic

#: The errors of Go's HTTP client, of a proxy, and of digitalocean/go-libvirt (rpc.go) for a lost response.
_LOST_RESPONSE = re.compile(
    r"deadline exceeded|client\.timeout|i/o timeout|\bEOF\b|connection reset|gateway time-?out|procedure interrupted",
    re.IGNORECASE,
)
#: Go's word for an attempt to connect. No request was sent in that case.
_NOT_SENT = re.compile(r"\bdial\b")


def unanswered_creations(diagnostics: Sequence[Diagnostic], untracked: Collection[str]) -> list[str]:
    """Return the VMs whose error shows that a request was sent, and that its response has not arrived.

    Args:
        untracked: the addresses of the failed creations that the state does not list.
    """
    found = set()
    for error in diagnostics:
        type_ = block_of(error.address)[0]
        if (
            error.severity != "error"
            or error.address not in untracked
            or not (is_vm(type_) or may_be_vm(type_))
        ):
            continue
        text = f"{error.summary} {error.detail}"
        if _LOST_RESPONSE.search(text) and not _NOT_SENT.search(text):
            found.add(error.address)
    return sorted(found)


def members_to_hold(unanswered: Sequence[str], members: Collection[str]) -> list[str]:
    """Return the members of a pool that these addresses name, or none if one address names no member."""
    pattern = member_pattern(members)
    named = [{name for name in pattern.findall(address) if name in members} for address in unanswered]
    return sorted(set().union(*named)) if all(named) else []
