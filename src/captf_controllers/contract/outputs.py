"""Validates a state's outputs against the module contract and maps them to object fields. The module does no I/O.

Output values may be secret. A message therefore names the output and its problem, but never quotes the value.

Terraform and OpenTofu omit a null root output from the state. An absent output is treated as null if the contract
allows null, and as a contract violation otherwise.

The size of an output is checked before it is decoded, because a decoded value can need 50 times the memory of its JSON.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any, Final, TypeVar

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.canonical import (
    MAX_DEPTH,
    MAX_INPUT_DEPTH,
    Json,
    JsonError,
    compact,
    parse,
    without_nulls,
)
from captf_controllers.api.cluster import MAX_EXPORTS_BYTES, Endpoint, FailureDomain
from captf_controllers.api.machine import AddressType, MachineAddress
from captf_controllers.api.machinepool import MAX_INSTANCES, MAX_PROVIDER_IDS, InstanceState, PoolInstance
from captf_controllers.contract.shapes import (
    ContractError,
    Shape,
    boolean,
    list_of,
    map_of,
    object_of,
    one_of,
    string,
    whole,
)
from captf_controllers.runner.plan.summary import SENSITIVE_EXPORTS
from captf_controllers.runner.redaction import REPLACEMENT
from captf_controllers.state.parsing import Output
from captf_controllers.status.observation import Observation

T = TypeVar("T")

_HEALTH: Final[Mapping[InstanceState, tuple[types.Status, str]]] = {
    "pending": (types.FALSE, reasons.INSTANCE_PENDING),
    "running": (types.FALSE, reasons.INSTANCE_UNHEALTHY),  # unless it is healthy
    "degraded": (types.FALSE, reasons.INSTANCE_DEGRADED),
    "stopped": (types.FALSE, reasons.INSTANCE_STOPPED),
    "terminated": (types.FALSE, reasons.INSTANCE_TERMINATED),
    "unknown": (types.UNKNOWN, reasons.HEALTH_UNKNOWN),
}
HEALTH_STATES: Final = tuple(_HEALTH)
ADDRESS_ORDER: Final[tuple[AddressType, ...]] = (
    "InternalIP",
    "InternalDNS",
    "ExternalIP",
    "ExternalDNS",
    "Hostname",
)
MAX_FAILURE_DOMAINS: Final = 100
MAX_ADDRESSES: Final = 256
MAX_OUTPUT_VALUES: Final = 300_000
"""The maximum number of JSON values in an output of the contract. That is 30 for each instance of the largest pool."""

MAX_FIELD_BYTES: Final = 1 << 20
"""The maximum size of a list that is copied to the object as a whole. etcd stores objects of up to 1.5 MiB."""

MAX_POOL_BYTES: Final = 1408 << 10
"""The maximum size of `spec.providerIDList` and `status.instances` together. The instances are truncated to fit."""

MAX_HEALTH_TEXT: Final = 32_768
"""The maximum number of characters in the message and the reasons of `health`, which is the limit of a condition."""

#: Outputs with more values than this are decoded one at a time, to bound the memory of concurrent reconciles.
_MANY_VALUES: Final = 10_000
_LARGE_OUTPUT_LOCK: Final = threading.Lock()
_UNREADABLE: Final = "is not readable: it is nested too deeply, damaged, or holds a number out of range"


@dataclass(frozen=True, slots=True)
class Health:
    """The `health` output, which every module role has."""

    state: InstanceState
    healthy: bool
    message: str = ""
    reasons: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class OutputFacts:
    """The facts about an object that its outputs are validated against.

    Args:
        provider_id: A machine's `spec.providerID`, or "" if it is not set.
        failure_domain: The failure domain that the Machine requests, or "".
        applied: Whether the state has an inputs hash, which means that an apply completed and wrote all outputs.
        resources: The number of resources in a machine's state.
        provisioned_resources: That number when the machine was provisioned, or 0 before then.
        provisioned: Whether the machine has been provisioned.
        adopted_and_checked: Whether the machine has adopted its state, and a check has updated the outputs since.
    """

    provider_id: str = ""
    failure_domain: str = ""
    applied: bool = True
    resources: int = 0
    provisioned_resources: int = 0
    provisioned: bool = True
    adopted_and_checked: bool = False


@dataclass(frozen=True, slots=True)
class ClusterOutputs:
    """The outputs of a cluster module. A field is None if its output is invalid, and the object keeps its old value.

    Args:
        endpoint: The control plane endpoint. It is also None if the output is null.
        failure_domains: The failure domains, which are empty if the output is null.
        exports: The value for `status.exports`, without null members. It is also None if the exports are too large.
        exports_size: The size of the exports as compact JSON in bytes, or 0 if the output is invalid.
    """

    endpoint: Endpoint | None = None
    failure_domains: tuple[FailureDomain, ...] | None = None
    exports: Any = field(default=None, repr=False)
    exports_size: int = 0

    @property
    def exports_valid(self) -> bool:
        """Whether the `exports` output is valid, so that `status.exports` is updated from it."""
        return self.exports_size > 0

    @property
    def exports_too_large(self) -> bool:
        """Whether `status.exports` is cleared because the module's `exports` output exceeds its size limit."""
        return self.exports_size > MAX_EXPORTS_BYTES


@dataclass(frozen=True, slots=True)
class MachineOutputs:
    """The outputs of a machine module. A field is None if its output is invalid, and the object keeps its old value.

    Args:
        provider_id: The provider ID, or "" if the output is null or empty.
        addresses: The addresses, sorted by `ADDRESS_ORDER`, and in the module's order within each type.
        failure_domain: The failure domain, or "" if the output is null.
        interruptible: Whether the instance can be interrupted. A null output means False.
    """

    provider_id: str | None = None
    addresses: tuple[MachineAddress, ...] | None = None
    failure_domain: str | None = None
    interruptible: bool | None = None


@dataclass(frozen=True, slots=True)
class PoolOutputs:
    """The outputs of a pool module. A field is None if its output is invalid, and the object keeps its old value.

    Args:
        provider_id: The provider ID of the group, or "" if the output is null.
        provider_id_list: The provider IDs of the members, sorted and without duplicates.
        replicas: The observed number of replicas.
        desired_replicas: The desired capacity of an autoscaled pool. It is also None if the output is null.
        instances: The first `MAX_INSTANCES` members, or as many as fit into the object.
        members: All instances by their attribute `member`. It is also None if an instance lacks that attribute.
    """

    provider_id: str | None = None
    provider_id_list: tuple[str, ...] | None = None
    replicas: int | None = None
    instances: tuple[PoolInstance, ...] | None = None
    members: Mapping[str, PoolInstance] | None = None
    desired_replicas: int | None = None


@dataclass(frozen=True, slots=True)
class OutputsResult:
    """The result of validating a state's outputs.

    Args:
        condition: The `OutputsValid` condition.
        health: The reported health, or None if that output is null, absent or invalid.
        satisfies_contract: Whether every output of the contract is present and valid.
        complete: Whether, in addition, the outputs that provisioning needs are not null.
        cluster, machine, pool: The outputs of the object's role. The other two are None.
    """

    condition: Observation
    health: Health | None
    satisfies_contract: bool
    complete: bool
    cluster: ClusterOutputs | None = None
    machine: MachineOutputs | None = None
    pool: PoolOutputs | None = None

    @property
    def provisions(self) -> bool:
        """Whether these outputs let the object become provisioned, given a state with an inputs hash."""
        return self.complete and self.health is not None and self.health.state != "pending"


def _domain(name: str, control_plane: bool = True, attributes: dict[str, str] | None = None) -> FailureDomain:
    return FailureDomain(name=name, control_plane=control_plane, attributes=attributes or None)


def _failure_domains(value: Any) -> tuple[FailureDomain, ...]:
    domain = object_of(_domain, {"name": string(1, 256)}, control_plane=boolean, attributes=map_of(string()))
    domains = list_of(domain, MAX_FAILURE_DOMAINS)(value)
    if len({domain.name for domain in domains}) != len(domains):
        raise ContractError("names a failure domain twice")
    return _fitting(domains)


def _fitting(field_value: T) -> T:
    if (size := _json_size(field_value)) > MAX_FIELD_BYTES:
        raise ContractError(
            f"has {size} bytes as JSON, more than the {MAX_FIELD_BYTES} that fit into the object"
        )
    return field_value


def _json_size(value: object) -> int:
    return len(msgspec.json.encode(value))


def _health(state: InstanceState, healthy: bool, message: str = "", reasons: tuple[str, ...] = ()) -> Health:
    # Truncating the text could cut a secret, whose first part would then not be redacted.
    if len(message) + len(",".join(reasons)) > MAX_HEALTH_TEXT:
        return Health(
            state, healthy, f"The module's message is hidden: it has more than {MAX_HEALTH_TEXT} characters"
        )
    return Health(state, healthy, message, reasons)


def _addresses(value: Any) -> tuple[MachineAddress, ...]:
    found = list_of(_ADDRESS, MAX_ADDRESSES)(value)
    return tuple(sorted(found, key=lambda item: ADDRESS_ORDER.index(item.type)))


def _provider_ids(value: Any) -> tuple[str, ...]:
    return _fitting(list_of(str, MAX_PROVIDER_IDS)(sorted(set(list_of(string(1, 512))(value)))))


_NO_DOMAINS: Final[tuple[FailureDomain, ...]] = ()
_ADDRESS: Final = object_of(MachineAddress, {"type": one_of(ADDRESS_ORDER), "address": string(1, 256)})
_ENDPOINT: Final = object_of(Endpoint, {"host": string(1, 512), "port": whole(1, 65535)})
_REPORT: Final = object_of(
    _health, {"state": one_of(HEALTH_STATES), "healthy": boolean}, message=string(), reasons=list_of(string())
)
_INSTANCE: Final = object_of(
    lambda **found: PoolInstance(**{name: value for name, value in found.items() if value}),
    {"provider_id": string(1, 512)},
    instance_id=string(0, 256),
    member=string(0, 256),
    addresses=_addresses,
    failure_domain=string(0, 256),
    kubernetes_version=string(0, 256),
    state=one_of(HEALTH_STATES),
)

#: The reasons of `OutputsValid` other than success, with their status, in order of precedence.
_FINDINGS: Final[Mapping[str, types.Status]] = {
    reasons.OUTPUTS_MISSING: types.FALSE,
    reasons.OUTPUTS_INVALID: types.FALSE,
    reasons.FAILURE_DOMAIN_MISMATCH: types.FALSE,
    reasons.PROVIDER_ID_CHANGED: types.FALSE,
    reasons.OUTPUTS_PENDING: types.UNKNOWN,
    reasons.INSTANCES_TRUNCATED: types.TRUE,
}


class _Collector:
    """Reads outputs and collects their problems.

    Terraform writes no output whose resources failed, so an absent output is the module's fault only if `applied`.
    """

    def __init__(self, outputs: Mapping[str, Output], *, applied: bool) -> None:
        self._outputs, self._applied = outputs, applied
        self._incomplete = False
        self._found: dict[str, list[str]] = {reason: [] for reason in _FINDINGS}

    def note(self, reason: str, text: str) -> None:
        self._found[reason].append(text)

    def read(self, name: str, shape: Shape[T], *, null: T | None = None) -> T | None:
        """Return a validated output, or None if it is invalid. A null output is valid only if `null` is given."""
        if name not in self._outputs and null is None:
            self._incomplete = True
            if self._applied:
                problem = f"output {name} is missing: the module must declare it with a value"
                self.note(reasons.OUTPUTS_MISSING, problem)
            else:
                self.note(reasons.OUTPUTS_PENDING, f"output {name} has no value until an apply succeeds")
            return None
        try:
            return _read(self._outputs, name, shape, null)
        except ContractError as error:
            self.note(reasons.OUTPUTS_INVALID, str(error))
            return None

    def result(self, **of_role: Any) -> OutputsResult:
        health, found = self.read("health", _REPORT), self._found
        reason = next((reason for reason, texts in found.items() if texts), reasons.OUTPUTS_VALID)
        message = "; ".join(text for texts in found.values() for text in texts)
        condition = Observation(types.OUTPUTS_VALID, _FINDINGS.get(reason, types.TRUE), reason, message)
        kept = not (self._incomplete or found[reasons.OUTPUTS_INVALID])
        return OutputsResult(condition, health, kept, kept and not found[reasons.OUTPUTS_PENDING], **of_role)


def _read(outputs: Mapping[str, Output], name: str, shape: Shape[T], null: T | None) -> T:
    text = outputs[name].value if name in outputs else b"null"
    try:
        values = 1 + sum(map(text.count, (b",", b"[", b"{")))  # an upper bound
        if values > MAX_OUTPUT_VALUES:
            raise ContractError(f"has more than {MAX_OUTPUT_VALUES} values")
        with _LARGE_OUTPUT_LOCK if values > _MANY_VALUES else nullcontext():
            value = decode(text)
            return null if value is None and null is not None else shape(value)
    except ContractError as error:
        raise ContractError(f"output {name} {error}") from None


def decode(value: bytes) -> Any:
    """Decode an output's JSON value.

    Raises:
        ContractError: The value is nested too deeply, is malformed, or has a number that is out of range.
    """
    try:
        return msgspec.json.decode(value)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise ContractError(_UNREADABLE) from None


def map_outputs(kind: str, outputs: Mapping[str, Output], facts: OutputFacts) -> OutputsResult:
    """Map the outputs of a state to the fields of an object.

    Raises:
        ValueError: the kind has no module role.
    """
    if not outputs and not facts.applied:
        # The backend may write an empty state before the first apply ends, and a destroy leaves one.
        condition = Observation(
            types.OUTPUTS_VALID, types.UNKNOWN, reasons.OUTPUTS_PENDING, "The state holds no outputs yet"
        )
        return OutputsResult(condition, None, satisfies_contract=False, complete=False)
    collector = _Collector(outputs, applied=facts.applied)
    match kind:
        case "TerraformCluster":
            return _map_cluster(collector, outputs)
        case "TerraformMachine":
            return _map_machine(collector, facts)
        case "TerraformMachinePool":
            return _map_pool(collector)
        case _:
            raise ValueError(f"unknown kind {kind!r}: only clusters, machines and pools have outputs")


def _map_cluster(collector: _Collector, outputs: Mapping[str, Output]) -> OutputsResult:
    endpoint = collector.read("control_plane_endpoint", _ENDPOINT, null=Endpoint())
    domains = collector.read("failure_domains", _failure_domains, null=_NO_DOMAINS)
    exports: Any = None
    size = 0
    try:
        text = _exports_text(outputs)
        # An escape such as \u003c is up to five bytes longer than its character.
        if len(text) - 5 * text.count(b"\\u") <= MAX_EXPORTS_BYTES:
            text = compact(_parse_exports(text, MAX_DEPTH)).encode()
        size = len(text)
        # A merge patch cannot store a null member. The status would never match, and every reconcile would patch it.
        exports = without_nulls(decode(text)) if size <= MAX_EXPORTS_BYTES else None
        if (hidden := read_sensitive_exports(outputs)) is True:
            exports = exports and REPLACEMENT
        elif hidden and isinstance(exports, dict):
            exports = {key: REPLACEMENT if key in hidden else value for key, value in exports.items()}
    except ContractError as error:
        collector.note(reasons.OUTPUTS_INVALID, f"output exports {error}")
    endpoint = endpoint if endpoint is not None and endpoint.complete else None
    return collector.result(cluster=ClusterOutputs(endpoint, domains, exports, size))


def read_exports(outputs: Mapping[str, Output]) -> Json:
    """Return the `exports` output of a cluster's state, with numbers kept exact. A null or absent output is `{}`.

    Raises:
        ContractError: The exports are too large or nested too deeply to be the input of a module.
    """
    return _parse_exports(_exports_text(outputs), MAX_INPUT_DEPTH)


def read_sensitive_exports(outputs: Mapping[str, Output]) -> frozenset[str] | bool:
    """Return the members of the exports that Terraform marked as sensitive, or whether a value without members is."""
    output = outputs.get(SENSITIVE_EXPORTS)
    try:
        found = msgspec.json.decode(output.value, type=dict[str, bool] | bool) if output else False
    except msgspec.DecodeError:
        return True
    return found if isinstance(found, bool) else frozenset(key for key in found if found[key])


def _exports_text(outputs: Mapping[str, Output]) -> bytes:
    """Return the JSON of the exports without whitespace. No value is decoded."""
    try:
        return msgspec.json.format(outputs["exports"].value, indent=-1) if "exports" in outputs else b"{}"
    except (msgspec.DecodeError, RecursionError):
        raise ContractError(_UNREADABLE) from None


def _parse_exports(text: bytes, max_depth: int) -> Json:
    try:
        value = parse(text, max_depth)
    except JsonError as error:
        raise ContractError(f"cannot be passed to other modules: {error}") from None
    return {} if value is None else value


def read_provider_ids(outputs: Mapping[str, Output]) -> frozenset[str]:
    """Return the provider IDs in the outputs of a machine or pool. An output that is invalid has none."""
    found: set[str] = set()
    with suppress(ContractError):
        found.add(_read(outputs, "provider_id", string(0, 512), ""))
    with suppress(ContractError):
        found.update(_read(outputs, "provider_id_list", _provider_ids, ()))
    return frozenset(found - {""})


def read_domain_names(outputs: Mapping[str, Output]) -> tuple[str, ...]:
    """Return the sorted names of the failure domains in a cluster's state.

    Raises:
        ContractError: The `failure_domains` output is invalid.
    """
    domains = _read(outputs, "failure_domains", _failure_domains, _NO_DOMAINS)
    return tuple(sorted(domain.name for domain in domains))


def _map_machine(collector: _Collector, facts: OutputFacts) -> OutputsResult:
    provider_id = collector.read("provider_id", string(0, 512), null="")
    fewer = facts.provisioned_resources - facts.resources
    if facts.applied and fewer > 0 and (provider_id == "" or not facts.resources):
        # A missing resource stays in the state, so a user has removed these, for example with `captf state rm`.
        return _terminated(
            f"{fewer} of its {facts.provisioned_resources} resources are no longer in the state"
        )
    addresses = collector.read("addresses", _addresses)
    domain = collector.read("failure_domain", string(1, 256), null="")
    interruptible = collector.read("interruptible", boolean, null=False)
    if provider_id == "":
        collector.note(reasons.OUTPUTS_PENDING, "output provider_id is not known yet")
    elif facts.provider_id and provider_id not in (None, facts.provider_id):
        collector.note(
            reasons.PROVIDER_ID_CHANGED, "output provider_id differs from spec.providerID, which is kept"
        )
    if facts.failure_domain and domain not in (None, facts.failure_domain):
        found = "is null" if not domain else "has a different value"
        text = f"the Machine requests failure domain {facts.failure_domain}; output failure_domain {found}"
        collector.note(reasons.FAILURE_DOMAIN_MISMATCH, text)
    result = collector.result(machine=MachineOutputs(provider_id, addresses, domain, interruptible))
    if provider_id == "" and _will_never_provision(result.health, facts):
        return _terminated(
            "the state has no provider ID, and a machine is never applied again. Check on your platform that the "
            "instance is deleted. Then delete its Machine, which destroys the "
            "remaining resources unless spec.deletionPolicy is Retain"
        )
    return result


def _will_never_provision(health: Health | None, facts: OutputFacts) -> bool:
    """Return whether a machine without a provider ID has no instance that it could wait for.

    For example, it has adopted the state of a destroy that Retain stopped after the VM and before its disks.
    """
    if facts.provisioned or not facts.applied:
        return False
    state = health.state if health is not None else None
    if state == "terminated":
        return True
    # A module that cannot observe health always reports "running". Any other state comes from an existing instance.
    return facts.adopted_and_checked and state in (None, "running")


def _terminated(how: str) -> OutputsResult:
    """Return the result for a machine whose instance was deleted outside of Terraform.

    The outputs that refer to the missing resource are null or outdated, which is not a contract violation.
    """
    message = f"The instance no longer exists: {how}"
    condition = Observation(
        types.OUTPUTS_VALID,
        types.UNKNOWN,
        reasons.INSTANCE_TERMINATED,
        "The outputs are not checked because the instance was not found",
    )
    return OutputsResult(
        condition, Health("terminated", False, message), satisfies_contract=False, complete=False
    )


def _map_pool(collector: _Collector) -> OutputsResult:
    provider_id = collector.read("provider_id", string(0, 512), null="")
    members = collector.read("provider_id_list", _provider_ids)
    replicas = collector.read("replicas", whole(0, 2**31 - 1))
    listed = collector.read("instances", list_of(_INSTANCE))
    by_member = None
    if listed is not None and all(instance.member for instance in listed):
        by_member = {instance.member or "": instance for instance in listed}
    if listed and len(listed) > (count := _instances_that_fit(listed, members)):
        text = f"output instances has {len(listed)} entries; status.instances holds the first {count}"
        collector.note(reasons.INSTANCES_TRUNCATED, text)
        listed = listed[:count]
    desired = collector.read("desired_replicas", whole(0, 2**31 - 1), null=-1)
    desired = None if desired == -1 else desired
    return collector.result(pool=PoolOutputs(provider_id, members, replicas, listed, by_member, desired))


def _instances_that_fit(instances: Sequence[PoolInstance], provider_ids: Sequence[str] | None) -> int:
    # If the provider IDs are invalid, the object keeps its earlier list.
    room = MAX_POOL_BYTES - (MAX_FIELD_BYTES if provider_ids is None else _json_size(provider_ids))
    sizes = accumulate(_json_size(instance) + 1 for instance in instances[:MAX_INSTANCES])
    return sum(size <= room for size in sizes)


def health_observation(health: Health | None) -> Observation:
    """Return the `InfrastructureHealthy` condition for a `health` output. None means that the health is unknown."""
    health = health or Health("unknown", False)
    status, reason = _HEALTH[health.state]
    if health.state == "running" and health.healthy:
        status, reason = types.TRUE, reasons.HEALTHY
    parts = (health.message, f"reasons: {', '.join(health.reasons)}" if health.reasons else "")
    return Observation(types.INFRASTRUCTURE_HEALTHY, status, reason, "; ".join(filter(None, parts)) or reason)
