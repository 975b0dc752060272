"""Owner references, protection and labels of the Secrets that CAPTF keeps for an object.

The backend writes state without an owner, and a move or an object made again under its old name leaves
references with an earlier uid. A Secret without the right reference is not collected with its object.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from captf_controllers.api import labels, names
from captf_controllers.api.owner import Owner
from captf_runtime.client.errors import ApiError, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    SECRET,
    Object,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    parse_label_selector,
    resource_version_of,
)
from captf_runtime.resources.owners import references_with

from .protection import protection
from .reading import MAX_SECRETS

_log = get_logger(__name__)


def misowned(secret: Mapping[str, Any], owner: Owner) -> bool:
    """Say whether a Secret lacks a reference to the object, or names an earlier uid of it."""
    return [each.uid for each in owner_references(secret) if owner.is_named_by(each)] != [owner.uid]


def unowned(secret: Mapping[str, Any], owner: Owner) -> bool:
    """Say whether no reference of a Secret names the object, under whatever uid."""
    return not any(map(owner.is_named_by, owner_references(secret)))


def mending(
    secret: Object, owner: Owner, wanted: Mapping[str, str] | None = None, *, protect: bool = True
) -> Object:
    """Return the metadata that a Secret of the object lacks: its owner, the `wanted` labels, its protection."""
    changes = protection(secret) if protect else {}
    if misowned(secret, owner):
        changes["ownerReferences"] = references_with(secret, owner.reference())
    if wanted and not wanted.items() <= labels_of(secret).items():
        changes["labels"] = dict(wanted)
    return changes


def chunk_mendings(
    chunks: Sequence[Object], owner: Owner, cluster: str | None
) -> list[tuple[Object, Object]]:
    """Return the state Secrets that lack something, each with what; `cluster` as in `repair_owners`.

    A stray, or a chunk behind a gap, is only owned: deleting it is how such a state is repaired.
    """
    present = {name_of(chunk) for chunk in chunks}
    proper = set(takewhile(present.__contains__, _chunk_names(owner.suffix)))
    wanted = names.backend_labels(owner.suffix)
    if cluster is not None:
        wanted |= names.state_labels(owner.kind, owner.name, cluster)
    found = [
        (
            chunk,
            mending(chunk, owner, wanted)
            if name_of(chunk) in proper
            else mending(chunk, owner, protect=False),
        )
        for chunk in chunks
    ]
    return [(chunk, changes) for chunk, changes in found if changes]


def relabel(client: Verbs, namespace: str, suffix: str) -> bool:
    """Find the chunks of a state by name and give back the labels that it is listed by; True if one lacked any."""
    wanted, changed = names.backend_labels(suffix), False
    selector = parse_label_selector(names.state_selector(suffix))
    with suppress(NotFound):
        for name in _chunk_names(suffix):
            if not selector.matches(labels_of(client.get(SECRET, name, namespace, metadata_only=True))):
                client.patch(SECRET, name, {"metadata": {"labels": wanted}}, namespace)
                changed = True
    return changed


def _chunk_names(suffix: str) -> Iterator[str]:
    return (names.state_chunk(suffix, index) for index in range(MAX_SECRETS))


@dataclass(frozen=True, slots=True)
class Repaired:
    """How many Secrets of each sort got their owner reference, and which did not."""

    states: int = 0
    backups: int = 0
    inputs: int = 0
    plan_keys: int = 0
    failures: tuple[str, ...] = ()

    @property
    def total(self) -> int:
        """Secrets that were changed."""
        return self.states + self.backups + self.inputs + self.plan_keys

    def describe(self) -> str:
        """Return the counts for an event: `2 state Secrets, 1 inputs Secret`."""
        counted = (
            (self.states, "state"),
            (self.backups, "backup"),
            (self.inputs, "inputs"),
            (self.plan_keys, "plan key"),
        )
        return ", ".join(
            f"{count} {what} Secret{'s' if count > 1 else ''}" for count, what in counted if count
        )


def repair_owners(
    client: Verbs,
    owner: Owner,
    *,
    states: Sequence[Object],
    others: Sequence[Object],
    backups: Sequence[Object] = (),
    skip_states: bool = False,
    cluster: str | None = None,
) -> Repaired:
    """Give every Secret of the object the right owner reference and its protection, and the state its labels.

    The caller makes sure that no Job runs, that the object is not held on retained state and that no
    retention is in progress. The backups and the plan key cost requests and are looked at only when another
    Secret of the object turns out to lack something: what does that to one does it to all. Where the
    caller has listed the backups anyway, because nothing else may be left, those that no object owns are repaired
    too; one that names an earlier uid is not: it is about to be collected. A failure is logged and left for the
    next pass.

    Args:
        states: metadata of the state chunks as read in this pass.
        others: metadata of the inputs records as read in this pass; the plan key may be among them.
        backups: metadata of the state backups, as far as this pass has listed them.
        skip_states: whether the chunks were patched in this pass already.
        cluster: name of the Cluster; None leaves the labels alone that are not the backend's own.
    """
    plan_key = names.plan_key_secret(owner.kind, owner.name)

    def lacking(secrets: Sequence[Object]) -> list[tuple[Object, Object]]:
        found = [(secret, mending(secret, owner, protect=name_of(secret) != plan_key)) for secret in secrets]
        return [(secret, changes) for secret, changes in found if changes]

    failures: list[str] = []
    wrong_states = chunk_mendings(states, owner, cluster)
    backups = [secret for secret in backups if unowned(secret, owner)]
    if wrong_states or lacking(others):
        try:
            more = _costly(client, owner, plan_key, known={name_of(secret) for secret in others})
        except ApiError as error:
            _log.warning("cannot read the state backups and the plan key to repair their owners", err=error)
            failures.append("the state backups and the plan key")
        else:
            backups = [secret for secret in more if name_of(secret) != plan_key]
            others = [*others, *(secret for secret in more if name_of(secret) == plan_key)]

    def repair(wrong: Sequence[tuple[Object, Object]]) -> int:
        return sum(_repair(client, secret, changes, owner, failures) for secret, changes in wrong)

    return Repaired(
        states=0 if skip_states else repair(wrong_states),
        backups=repair(lacking(backups)),
        inputs=repair(lacking([secret for secret in others if name_of(secret) != plan_key])),
        plan_keys=repair(lacking([secret for secret in others if name_of(secret) == plan_key])),
        failures=tuple(failures),
    )


def _costly(client: Verbs, owner: Owner, plan_key: str, known: set[str]) -> list[Object]:
    listed = client.list(
        SECRET, owner.namespace, label_selector=names.backup_selector(owner.suffix), metadata_only=True
    ).items
    if plan_key in known:
        return listed
    try:
        return [*listed, client.get(SECRET, plan_key, owner.namespace, metadata_only=True)]
    except NotFound:
        return listed


def _repair(client: Verbs, secret: Object, changes: Object, owner: Owner, failures: list[str]) -> int:
    if labels.RETAINED_FROM_UID in labels_of(secret):
        # Retained Secrets belong to nobody until they are adopted, whatever the caller checked before.
        return 0
    patch: Object = {"metadata": {"resourceVersion": resource_version_of(secret), **changes}}
    try:
        client.patch(SECRET, name_of(secret), patch, namespace_of(secret) or owner.namespace)
    except ApiError as error:
        _log.warning("cannot repair the owner reference", secret=name_of(secret), err=error)
        failures.append(f"Secret {name_of(secret)}")
        return 0
    return int("ownerReferences" in changes)
