"""Compares the state before and after the refresh of a saved plan, and builds the states that the runner stores.

Terraform compares numbers with far more digits than a float has, so each fraction in a state is a `Number`.
"""

from __future__ import annotations

import re
import zipfile
import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, NamedTuple

from captf_controllers.runner.plan.loss_history import NO_HISTORY, LossHistory, among
from captf_controllers.runner.plan.provider_table import WITHOUT_ACCOUNT, is_instance_type, is_job_file
from captf_controllers.runner.plan.resource_types import block_of, without_keys
from captf_controllers.runner.plan.summary import MISSING_OUTPUT, Number, Plan, PlanError
from captf_controllers.runner.text import at, json_object, list_at, quoted, text_at

_MAX_STATE_BYTES = 128 << 20
# Captures the namespace with the type, and the alias. The registry differs between Terraform and OpenTofu.
_PROVIDER = re.compile(r'provider\["[^"/]*/([^"]+)"\](.*)')
#: The outputs that follow the refresh while resources are missing. All others keep their last complete values.
_OBSERVED_OUTPUTS = ("health", "provider_id", "provider_id_list", "instances", "replicas", "desired_replicas")
_DEGRADED = {
    "value": {"state": "degraded", "healthy": False, "message": "Resources of the module were not found"},
    "type": ["object", {"state": "string", "healthy": "bool", "message": "string"}],
}
_LIST = ["list", "string"]
#: The attributes of `MISSING_OUTPUT`. See `state.missing.Missing`.
_MISSING_TYPES = {"addresses": _LIST, "removed": _LIST, "remaining": "number", "mayIncludeInstance": "bool"}
_UNKNOWN_LAYOUT = "a state in the saved plan has an unknown layout, so the resources could not be verified"

State = Mapping[str, Any]


class ResourceType(NamedTuple):
    """A type of resource in one configuration of a provider. Each alias may select another region."""

    provider: str
    alias: str
    name: str


@dataclass(frozen=True)
class RefreshResult:
    """The outcome of the refresh in a plan. It covers only the resources that are in an account.

    Attributes:
        found, missing: the type of each resource instance that the refresh did or did not find, by address.
        reused: the missing resources whose ID may belong to another resource now. No Job may act on them.
        outputs: the outputs after the refresh, without the unknown ones. None unless `with_outputs` has set them.
    """

    before: State = field(repr=False)
    after: State = field(repr=False)
    found: Mapping[str, ResourceType]
    missing: Mapping[str, ResourceType]
    reused: frozenset[str] = frozenset()
    outputs: Mapping[str, Any] | None = field(default=None, repr=False)
    history: LossHistory = NO_HISTORY

    @classmethod
    def of(cls, before: State, after: State, history: LossHistory = NO_HISTORY) -> RefreshResult:
        """Compare two states. Raise `PlanError` if one has an unknown layout.

        Some platforms reuse IDs. A resource that a Job has missed, and that returns with another name, is not found,
        unless the history of the Node shows that it was renamed.
        """
        listed = resource_types(before)
        remaining = resource_types(after)
        found = {address: type_ for address, type_ in listed.items() if address in remaining}
        missing = {address: type_ for address, type_ in listed.items() if address not in remaining}
        returned = _recorded(before, "addresses").intersection(found) | among(found, history.missed)
        reused = _renamed(before, after, returned - among(returned, history.renamable))
        return cls(before, after, found, missing, history=history).with_reused(reused)

    def with_reused(self, addresses: Collection[str]) -> RefreshResult:
        """Count those of the addresses that were found as missing, because their IDs may belong to other resources."""
        reused = {address: type_ for address, type_ in self.found.items() if address in addresses}
        found = {address: type_ for address, type_ in self.found.items() if address not in reused}
        return replace(self, found=found, missing={**self.missing, **reused}, reused=frozenset(reused))

    def with_outputs(self, plan: Plan) -> RefreshResult:
        """Add the outputs of a refresh-only plan. Its state still has the old value of each unknown output."""
        changes = at(plan.document, "output_changes")
        outputs = (self.after.get("outputs") or {}).items()
        known = {name: one for name, one in outputs if not _any_true(at(changes, name, "after_unknown"))}
        return replace(self, outputs=known)

    @cached_property
    def missed_before(self) -> frozenset[str]:
        """The known losses: the addresses that the previous check did not find."""
        return _recorded(self.before, "addresses")

    @property
    def newly_missing(self) -> list[str]:
        return sorted(self.missing.keys() - self.missed_before)

    @property
    def lost(self) -> list[str]:
        """The missing resources, and those that `remove_reused_from` has removed since the last apply."""
        return sorted(self.missing.keys() | _recorded(self.before, "removed"))

    @property
    def providers(self) -> set[str]:
        return self.found_providers | {type_.provider for type_ in self.missing.values()}

    @property
    def found_providers(self) -> set[str]:
        return {type_.provider for type_ in self.found.values()}

    @property
    def witnessed(self) -> set[str]:
        """The providers of which a resource of every type was found, apart from known losses.

        One resource is not enough, because some types, such as a role, are visible in every region.
        """
        unseen = {self.missing[address] for address in self.newly_missing} - set(self.found.values())
        return self.found_providers - {type_.provider for type_ in unseen}

    @property
    def has_new_names(self) -> bool:
        return bool(_renamed(self.before, self.after, self.found))

    @property
    def likely_instances(self) -> set[str]:
        """The lost resources that may be a machine's instance, judged by their types or else by their dependents.

        If `provider_id` ends with the `id` of a resource that was found, as `digitalocean://123` does, that resource is
        the instance. This also decides between several resources whose types are VMs.
        """
        if self._provider_id_is_found and not self._has_no_instance_type_left:
            return set()
        if (typed := _instance_types(self.lost)) or _instance_types(self.found):
            return typed
        # An instance depends on its disks and networks, so a resource that a found one depends on is probably not one.
        found = (instance for address, _, instance in _instances(self.before) if address in self.found)
        needed = {block for instance in found for block in list_at(instance, "dependencies")}
        return {address for address in self.lost if without_keys(address) not in needed}

    @property
    def possible_instances(self) -> set[str]:
        """The `likely_instances`, or all lost resources if only the outputs show that the instance is among them."""
        if self.outputs is None or self._outputs_show_instance or _instance_types(self.lost):
            return self.likely_instances
        return set(self.lost)

    @property
    def _provider_id_is_found(self) -> bool:
        """Whether the stored provider ID ends with the ID of a resource that was found."""
        id_ = text_at(self.before, "outputs", "provider_id", "value").rpartition("/")[2]
        found = (instance for address, _, instance in _instances(self.before) if address in self.found)
        return bool(id_) and any(text_at(instance, "attributes", "id") == id_ for instance in found)

    @property
    def _has_no_instance_type_left(self) -> bool:
        return bool(_instance_types(self.lost)) and not _instance_types(self.found)

    @property
    def _outputs_show_instance(self) -> bool:
        has_health = at(self.outputs, "health", "value", "state") not in (None, "terminated")
        return bool(self.found and has_health and at(self.outputs, "provider_id", "value"))

    def lost_instances(self, names: Collection[str]) -> list[str]:
        """Return which of a pool's members, or whether the one machine, has lost its instance. This needs `outputs`."""
        if self.found and at(self.before, "outputs", "instances") is not None:
            if at(self.outputs, "instances") is None:
                return []
            lost = _members(self.before["outputs"]) - _members(self.outputs)
            return sorted(lost.intersection(names))
        # Generated outputs do not depend on the instance.
        return [] if self._outputs_show_instance and not self._has_no_instance_type_left else sorted(names)

    def state_with_missing(self) -> dict[str, Any]:
        """Return the next serial of the refreshed state, with the missing resources put back. This needs `outputs`."""
        state = {**self.after, "serial": self.after["serial"] + 1}
        if not self.lost:
            return state | {
                "outputs": {name: one for name, one in state["outputs"].items() if name != MISSING_OUTPUT}
            }
        resources = {_block(one): one | {"instances": [*one["instances"]]} for one in self.after["resources"]}
        for address, resource, instance in _instances(self.before):
            if address in self.missing:
                kept = resources.setdefault(_block(resource), resource | {"instances": []})
                kept["instances"].append(instance)
        outputs = dict(self.before.get("outputs") or {}) | {"health": _DEGRADED}
        outputs.pop("provider_id", None)
        outputs |= {name: one for name in _OBSERVED_OUTPUTS if (one := at(self.outputs, name))}
        likely = self.likely_instances
        value = {
            "addresses": self.lost,
            "removed": sorted(_recorded(self.before, "removed")),
            "remaining": _count_managed(self.after["resources"]),
            "mayIncludeInstance": bool(likely - among(likely, self.history.outlived)),
        }
        outputs[MISSING_OUTPUT] = {"value": value, "type": ["object", _MISSING_TYPES]}
        return state | {"outputs": outputs, "resources": [*resources.values()]}

    def remove_reused_from(self, stored: State) -> dict[str, Any]:
        """Return the next serial of the stored state, without the `reused` resources. They stay listed as missing."""
        resources = [
            one | {"instances": kept}
            for one in stored["resources"]
            if (kept := [each for each in one["instances"] if _block(one) + _index(each) not in self.reused])
        ]
        # A Job that was blocked has recorded nothing, and the checks of v0.4.1 did not record `mayIncludeInstance`.
        value: dict[str, Any] = {"remaining": _count_managed(resources), "mayIncludeInstance": False}
        value |= at(stored, "outputs", MISSING_OUTPUT, "value") or {}
        value["addresses"] = sorted(_recorded(stored, "addresses") | self.reused)
        value["removed"] = sorted(_recorded(stored, "removed") | self.reused)
        outputs = stored["outputs"] | {MISSING_OUTPUT: {"value": value, "type": ["object", _MISSING_TYPES]}}
        return {**stored, "serial": stored["serial"] + 1, "outputs": outputs, "resources": resources}

    def put_back_into(self, state: State) -> dict[str, Any] | None:
        """Return the state that a destroy has left with the missing resources in it, or None if it still has them."""
        listed = resource_types(state)
        dropped = {address: type_ for address, type_ in self.missing.items() if address not in listed}
        return replace(self, after=state, missing=dropped).state_with_missing() if dropped else None


def observe(saved_plan: str, history: LossHistory = NO_HISTORY) -> RefreshResult:
    """Read the result of the refresh from a plan file.

    A plan file is a ZIP archive that contains both states, with `moved` blocks already applied. That format is not a
    documented interface, but `show -json` starts every provider again, and it omits the missing resources of a destroy
    plan.

    Raises:
        PlanError: the file does not contain both states in the known layout.
    """
    try:
        with zipfile.ZipFile(saved_plan) as archive:
            return RefreshResult.of(
                _read_state(archive, "tfstate-prev"), _read_state(archive, "tfstate"), history
            )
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
        type_ = ResourceType(provider[1], provider[2], text_at(resource, "type"))
        is_file = is_job_file(type_.provider, type_.name, at(instance, "attributes") or ())
        if type_.provider not in WITHOUT_ACCOUNT and not is_file:
            types[address] = type_
    return types


def tainted_addresses(state: State) -> list[str]:
    """Return the addresses of the tainted resource instances. Raise `PlanError` for an unknown layout."""
    return [address for address, _, instance in _instances(state) if at(instance, "status") == "tainted"]


def _read_state(archive: zipfile.ZipFile, name: str) -> State:
    with archive.open(name) as file:
        state = json_object(file.read(_MAX_STATE_BYTES), parse_float=Number)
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


def _recorded(state: State, name: str) -> frozenset[str]:
    """Return a list of addresses from `MISSING_OUTPUT`."""
    return frozenset(map(str, list_at(state, "outputs", MISSING_OUTPUT, "value", name)))


def _count_managed(resources: Iterable[Mapping[str, Any]]) -> int:
    return sum(one["mode"] == "managed" and bool(one["instances"]) for one in resources)


def _instance_types(addresses: Iterable[str]) -> set[str]:
    return {address for address in addresses if is_instance_type(block_of(address)[0])}


def _renamed(before: State, after: State, addresses: Collection[str]) -> set[str]:
    return {address for address, _ in _names(before, addresses) - _names(after, addresses)}


def _names(state: State, addresses: Collection[str]) -> set[tuple[str, str]]:
    """Return the given addresses, each with its attribute `name`."""
    instances = _instances(state) if addresses else ()
    return {
        (address, text_at(one, "attributes", "name")) for address, _, one in instances if address in addresses
    }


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
