"""Compares the state before and after the refresh of a saved plan, and builds the state that a check stores."""

from __future__ import annotations

import re
import zipfile
import zlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, NamedTuple

from captf_controllers.runner.plan.summary import MISSING_OUTPUT, Plan, PlanError
from captf_controllers.runner.text import at, json_object, list_at, quoted, text_at

#: Providers that have no account. Their resources can be missing anywhere, such as a local file or an expired timer.
WITHOUT_ACCOUNT = frozenset(
    {"builtin/terraform"}
    | {
        f"{namespace}/{name}"
        for namespace in ("hashicorp", "opentofu")
        for name in ("archive", "cloudinit", "local", "null", "random", "time", "tls")
    }
)

_MAX_STATE_BYTES = 128 << 20
# Captures the namespace with the type, and the alias. The registry differs between Terraform and OpenTofu.
_PROVIDER = re.compile(r'provider\["[^"/]*/([^"]+)"\](.*)')
#: The outputs that follow the observation while resources are missing. All others keep their last complete values.
_OBSERVED_OUTPUTS = ("health", "provider_id", "provider_id_list", "instances", "replicas", "desired_replicas")
_DEGRADED = {
    "value": {"state": "degraded", "healthy": False, "message": "Resources of the module were not found"},
    "type": ["object", {"state": "string", "healthy": "bool", "message": "string"}],
}
_UNKNOWN_LAYOUT = "a state in the saved plan has an unknown layout, so the resources could not be verified"

State = Mapping[str, Any]


class ResourceType(NamedTuple):
    """A type of resource in one configuration of a provider. Each alias may select another region."""

    provider: str
    alias: str
    name: str


@dataclass(frozen=True)
class RefreshResult:
    """The outcome of the refresh in a plan. It covers only the resources of providers that have an account.

    Attributes:
        found, missing: the type of each resource instance that the refresh did or did not find, by address.
        outputs: the outputs after the refresh, without the unknown ones. None unless `with_outputs` has set them.
    """

    before: State = field(repr=False)
    after: State = field(repr=False)
    found: Mapping[str, ResourceType]
    missing: Mapping[str, ResourceType]
    outputs: Mapping[str, Any] | None = field(default=None, repr=False)

    @classmethod
    def of(cls, before: State, after: State) -> RefreshResult:
        """Compare two states. Raise `PlanError` if one has an unknown layout."""
        listed = resource_types(before)
        remaining = resource_types(after)
        found = {address: type_ for address, type_ in listed.items() if address in remaining}
        missing = {address: type_ for address, type_ in listed.items() if address not in remaining}
        return cls(before, after, found, missing)

    def with_outputs(self, plan: Plan) -> RefreshResult:
        """Add the outputs of a refresh-only plan. Its state still has the old value of each unknown output."""
        changes = at(plan.document, "output_changes")
        outputs = (self.after.get("outputs") or {}).items()
        known = {name: one for name, one in outputs if not _any_true(at(changes, name, "after_unknown"))}
        return replace(self, outputs=known)

    @cached_property
    def missed_before(self) -> frozenset[str]:
        """The addresses that the previous check did not find either, and kept in the state."""
        return frozenset(map(str, list_at(self.before, "outputs", MISSING_OUTPUT, "value", "addresses")))

    @property
    def newly_missing(self) -> list[str]:
        return sorted(self.missing.keys() - self.missed_before)

    @property
    def providers(self) -> set[str]:
        return {type_.provider for type_ in (*self.found.values(), *self.missing.values())}

    def witnessed(self, ignoring: Collection[str] = ()) -> set[str]:
        """Return the providers of which a resource of every type was found, apart from the addresses in `ignoring`.

        One resource is not enough, because some types, such as a role, are visible in every region.
        """
        found = set(self.found.values())
        unseen = {type_ for address, type_ in self.missing.items() if address not in ignoring} - found
        return {type_.provider for type_ in found} - {type_.provider for type_ in unseen}

    def lost_instances(self, names: Collection[str]) -> list[str]:
        """Return which of a pool's members, or whether the one machine, has lost its instance. This needs `outputs`."""
        if self.found and at(self.before, "outputs", "instances") is not None:
            if at(self.outputs, "instances") is None:
                return []
            lost = _members(self.before["outputs"]) - _members(self.outputs)
            return sorted(lost.intersection(names))
        has_health = at(self.outputs, "health", "value", "state") not in (None, "terminated")
        return [] if self.found and has_health and at(self.outputs, "provider_id", "value") else sorted(names)

    def state_with_missing(self) -> dict[str, Any]:
        """Return the next serial of the refreshed state, with the missing resources put back. This needs `outputs`."""
        state = {**self.after, "serial": self.after["serial"] + 1}
        if not self.missing:
            return state | {
                "outputs": {name: one for name, one in state["outputs"].items() if name != MISSING_OUTPUT}
            }
        resources = {_block(one): one | {"instances": [*one["instances"]]} for one in self.after["resources"]}
        remaining = sum(one["mode"] == "managed" and bool(one["instances"]) for one in resources.values())
        for address, resource, instance in _instances(self.before):
            if address in self.missing:
                kept = resources.setdefault(_block(resource), resource | {"instances": []})
                kept["instances"].append(instance)
        outputs = dict(self.before.get("outputs") or {}) | {"health": _DEGRADED}
        outputs.pop("provider_id", None)
        outputs |= {name: one for name in _OBSERVED_OUTPUTS if (one := at(self.outputs, name))}
        outputs[MISSING_OUTPUT] = {
            "value": {"addresses": sorted(self.missing), "remaining": remaining},
            "type": ["object", {"addresses": ["list", "string"], "remaining": "number"}],
        }
        return state | {"outputs": outputs, "resources": [*resources.values()]}

    def put_back_into(self, state: State) -> dict[str, Any] | None:
        """Return the state that a destroy has left with the missing resources in it, or None if it still has them."""
        listed = resource_types(state)
        dropped = {address: type_ for address, type_ in self.missing.items() if address not in listed}
        return replace(self, after=state, missing=dropped).state_with_missing() if dropped else None


def observe(saved_plan: str) -> RefreshResult:
    """Read the observation from a plan file.

    A plan file is a ZIP archive that contains both states, with `moved` blocks already applied. That format is not a
    documented interface, but `show -json` starts every provider again, and it omits the missing resources of a destroy
    plan.

    Raises:
        PlanError: the file does not contain both states in the known layout.
    """
    try:
        with zipfile.ZipFile(saved_plan) as archive:
            return RefreshResult.of(_read_state(archive, "tfstate-prev"), _read_state(archive, "tfstate"))
    except (OSError, KeyError, zipfile.BadZipFile, zlib.error):
        raise PlanError("the saved plan cannot be read, so the resources could not be verified") from None


def resource_types(state: State) -> dict[str, ResourceType]:
    """Return the type of each resource instance in an account, by address. Raise `PlanError` for an unknown layout."""
    types = {}
    for address, resource, instance in _instances(state):
        # OpenTofu records the provider on each instance if the provider block has `for_each`.
        provider = _PROVIDER.search(text_at(instance, "provider") or text_at(resource, "provider"))
        if provider is None or address in types:
            raise PlanError(_UNKNOWN_LAYOUT)
        if provider[1] not in WITHOUT_ACCOUNT:
            types[address] = ResourceType(provider[1], provider[2], text_at(resource, "type"))
    return types


def _read_state(archive: zipfile.ZipFile, name: str) -> State:
    with archive.open(name) as file:
        state = json_object(file.read(_MAX_STATE_BYTES))
    if state is None:
        raise PlanError("a state in the saved plan is too large or not JSON")
    return state


def _instances(state: State) -> Iterator[tuple[str, dict[str, Any], object]]:
    """Yield the address, the resource and the instance of each managed resource instance."""
    if state.get("version") != 4 or not isinstance(state.get("resources"), list):
        raise PlanError(_UNKNOWN_LAYOUT)
    for resource in state["resources"]:
        if at(resource, "mode") not in ("managed", "data") or not isinstance(at(resource, "instances"), list):
            raise PlanError(_UNKNOWN_LAYOUT)
        if resource["mode"] == "managed":
            for instance in resource["instances"]:
                yield _block(resource) + _index(instance), resource, instance


def _block(resource: object) -> str:
    mode = "data" if at(resource, "mode") == "data" else ""
    parts = text_at(resource, "module"), mode, text_at(resource, "type"), text_at(resource, "name")
    return ".".join(filter(None, parts))


def _index(instance: object) -> str:
    key, deposed = at(instance, "index_key"), text_at(instance, "deposed")
    index = "" if key is None else f"[{quoted(key) if isinstance(key, str) else key}]"
    return f"{index} (deposed object {deposed})" if deposed else index


def _members(outputs: object) -> set[str]:
    instances = list_at(outputs, "instances", "value")
    return {text_at(one, "member") for one in instances if at(one, "state") != "terminated"}


def _any_true(value: object) -> bool:
    if isinstance(value, dict):
        value = [*value.values()]
    return any(map(_any_true, value)) if isinstance(value, list) else value is True
