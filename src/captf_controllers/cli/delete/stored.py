"""Reads the states and the inputs of many objects with a constant number of lists."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import workload_kind
from captf_controllers.api.owner import Owner
from captf_controllers.capi.owners import find_owners
from captf_controllers.ledger import storage
from captf_controllers.observe import observer
from captf_controllers.observe.evidence import Evidence, record_names, retained_by
from captf_controllers.state.descriptions import Resources, managed_resources
from captf_controllers.state.parsing import StateReading, StateUnreadable, classify, metadata_of
from captf_runtime.client import Client, Forbidden, NotFound
from captf_runtime.objects import SECRET, Kind, Object, labels_of, name_of, namespace_of, parse_label_selector

_STATES = f"{labels.TFSTATE}={labels.TRUE},{labels.TFSTATE_WORKSPACE}=default"
_BACKUPS = f"{labels.STATE_BACKUP}={labels.TRUE}"
_INPUTS = f"{labels.OWNER_KIND},!{labels.TFSTATE},!{labels.STATE_BACKUP}"


@dataclass(frozen=True, slots=True)
class Stored:
    """The evidence about one object, without its Jobs. `resources` is None if the state cannot be read."""

    evidence: Evidence
    resources: Resources | None


def read_stored(client: Client, objects: Sequence[Object], now: datetime) -> list[Stored]:
    """Return what the deletion of each object depends on. The objects belong to one Cluster.

    Only an object with an emptied state or an interrupted apply needs a request of its own, as `find_hold` describes.
    """
    if not objects:
        return []
    namespace = namespace_of(objects[0])
    owners = [Owner.of(obj) for obj in objects]
    # The machines and pools of a Cluster inherit from the same TerraformCluster.
    of_cluster = replace(find_owners(client, workload_kind(owners[0].kind), objects[0]), owner=None)
    is_terminating = False
    with suppress(Forbidden):
        is_terminating = observer.is_namespace_terminating(client, namespace)
    inputs = _read_inputs(client, owners)
    states = read_states(client, namespace, _narrowed(owners, labels.TFSTATE_SECRET_SUFFIX), _any_of(owners))
    readings = {one.suffix: classify(one.suffix, states.get(one.suffix, ())) for one in owners}
    backups = _read_backups(client, [one for one in owners if readings[one.suffix].state is None])

    found = []
    for obj, owner in zip(objects, owners, strict=True):
        evidence = Evidence(obj=obj, now=now, owners=of_cluster, namespace_terminating=is_terminating)
        chunks = states.get(owner.suffix, ())
        is_job_running = evidence.status.active_job is not None
        evidence.ledger = storage.load(inputs, evidence.ledger, job_running=is_job_running)
        evidence.state_secrets = [metadata_of(one) for one in chunks]
        evidence.backup_secrets = backups.get(owner.suffix, ())
        _check_state(client, evidence, readings[owner.suffix])
        found.append(Stored(evidence, resources_in(owner.suffix, chunks) if evidence.state else None))
    return found


def _check_state(client: Client, evidence: Evidence, reading: StateReading) -> None:
    evidence.state = reading.state
    evidence.retained_by = retained_by(evidence.secrets, other_than=evidence.uid)
    if not evidence.destroy_confirmed:
        evidence.side_effect = evidence.previous.side_effect
    # A running Job is still writing the state, and the controller checks it only afterwards.
    if not evidence.retained_by and evidence.status.active_job is None:
        hold = observer.find_hold(client, evidence, reading)
        evidence.state_hold = None if evidence.confirms(hold) else hold


def read_states(
    client: Client, namespace: str, selector: str, is_wanted: Callable[[Object], bool]
) -> dict[str, list[Object]]:
    """Return the wanted state Secrets that match a label selector, by the suffix of their state."""
    secrets = _list(client, namespace, f"{_STATES},{selector}", is_wanted)
    return _by_label(secrets, labels.TFSTATE_SECRET_SUFFIX)


def resources_in(suffix: str, chunks: Sequence[Object]) -> Resources | None:
    """Return the resources in the Secrets of a state, or None if the state is unreadable."""
    try:
        return managed_resources(names.state_secret(suffix), chunks)
    except StateUnreadable:
        return None


def _read_backups(client: Client, owners: Sequence[Owner]) -> dict[str, list[Object]]:
    if not owners:
        return {}
    selector = f"{_BACKUPS},{_narrowed(owners, labels.STATE_BACKUP_SUFFIX)}"
    secrets = client.list(SECRET, owners[0].namespace, label_selector=selector, metadata_only=True)
    return _by_label(secrets, labels.STATE_BACKUP_SUFFIX)


class _ListedSecrets:
    """A `Reader` for Secrets that were listed before."""

    def __init__(self, secrets: Iterable[Object]) -> None:
        self._by_name = {name_of(one): one for one in secrets}

    def get(self, kind: Kind, name: str, namespace: str = "") -> Object:
        if name not in self._by_name:
            raise NotFound(f'{kind.plural} "{name}" not found')
        return self._by_name[name]

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "") -> Sequence[Object]:
        selector = parse_label_selector(label_selector)
        return [one for one in self._by_name.values() if selector.matches(labels_of(one))]


def _read_inputs(client: Client, owners: Sequence[Owner]) -> _ListedSecrets:
    wanted = {name for owner in owners for name in record_names(owner)}
    selector = _INPUTS
    if len(owners) == 1:
        selector += f",{labels.OWNER_NAME}={names.label_value(owners[0].name)}"
    return _ListedSecrets(_list(client, owners[0].namespace, selector, lambda one: name_of(one) in wanted))


def _narrowed(owners: Sequence[Owner], suffix_label: str) -> str:
    """Return the selector for the Secrets of these objects. The cluster's label may be missing or outdated there."""
    return f"{suffix_label}={owners[0].suffix}" if len(owners) == 1 else suffix_label


def _any_of(owners: Iterable[Owner]) -> Callable[[Object], bool]:
    suffixes = {one.suffix for one in owners}
    return lambda secret: labels_of(secret)[labels.TFSTATE_SECRET_SUFFIX] in suffixes


def _list(client: Client, namespace: str, selector: str, is_wanted: Callable[[Object], bool]) -> list[Object]:
    """List Secrets page by page, so that the data of other clusters does not stay in memory."""
    found: list[Object] = []
    for page in client.pages(SECRET, namespace, label_selector=selector):
        if page.restarted:
            found.clear()
        found += filter(is_wanted, page.items)
    return found


def _by_label(secrets: Iterable[Object], label: str) -> dict[str, list[Object]]:
    groups: defaultdict[str, list[Object]] = defaultdict(list)
    for secret in secrets:
        groups[labels_of(secret).get(label, "")].append(secret)
    return groups
