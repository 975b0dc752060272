"""Builds the request, the credentials and the states with which a Job judges its missing resources."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.verification import PodCredentials, Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_controllers.runner.protocol.verification import OTHER_PROVIDERS, VerificationRequest

EARLIER, NOW = "2027-01-02T03:00:00Z", "2027-01-02T03:05:00Z"
CLOUD, DNS = "example/cloud", "example/dns"
MACHINE = {"has_instances": True, "machine": "m"}
POOL = {"has_instances": True, "member_prefix": "p"}
A, B = "p-bbbbb", "p-ccccc"


def credentials(key: str) -> PodCredentials:
    return PodCredentials({"KEY": key.encode()}, {"KEY": key}, (), {})


TESTED = ("s", credentials("old").fingerprint("s"))


def pod(key: str = "old", **fields: Any) -> Verification:
    """Return the verification of a cluster's Job. Only the key `old` is tested."""
    usual = {"salt": "s", "now": NOW, "has_resources": True, "tested": {OTHER_PROVIDERS: TESTED}}
    return Verification.of(VerificationRequest(**usual | fields), credentials(key))


def state(addresses: str, listed: Iterable[Entry] = (), **attributes: Any) -> dict[str, Any]:
    """Return a state in which each resource has these attributes. A type with the prefix `dns` has its own provider."""
    resources: dict[str, dict[str, Any]] = {}
    for address in addresses.split():
        block, _, key = address.removesuffix("]").partition("[")
        type_, name = block.split(".")
        provider = f'provider["example.com/{DNS if type_.startswith("dns") else CLOUD}"]'
        empty = {"mode": "managed", "type": type_, "name": name, "provider": provider, "instances": []}
        instance = {"attributes": dict(attributes)} | ({"index_key": json.loads(key)} if key else {})
        resources.setdefault(block, empty)["instances"].append(instance)
    output = MissingList(tuple(listed)).to_output()
    outputs = {MISSING_OUTPUT: output} if output else {}
    return {"version": 4, "serial": 1, "resources": [*resources.values()], "outputs": outputs}


def refresh(
    found: str = "",
    missed: str = "",
    *,
    renamed: str = "",
    unread: str | None = None,
    listed: Iterable[Entry] = (),
) -> RefreshResult:
    """Return the result of a refresh of resources with the ID `1`. With `unread`, the refresh has failed."""
    before = state(f"{found} {missed} {renamed} {unread or ''}", listed, id="1", name="own")
    after = state(f"{found} {unread or ''}", listed, id="1", name="own")
    after["resources"] += state(renamed, id="1", name="other")["resources"]
    refreshed = RefreshResult.of(before, after)
    return refreshed if unread is None else refreshed.failed_after(f"{found} {renamed}".split())


def entry(address: str, machine: str = "", **fields: Any) -> Entry:
    """Return the confirmed entry that an earlier Job has stored for a resource of `refresh`."""
    kind = {"is_vm": address.startswith("vm."), "holds_nothing": address.startswith("dns_record.")}
    return Entry(address, "1", EARLIER, machine, is_confirmed=True, **kind)._replace(**fields)


def of(member: str, type_: str = "vm") -> str:
    return f'{type_}.x["{member}"]'
