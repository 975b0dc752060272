"""``captf rescue``: taking deletions out of a namespace in which no Job can start any more.

Three steps, each of which can be repeated: copy everything; let the originals go; delete the copies. A copy has no
owner, so the manager runs nothing for it before it is deleted, and by then no original is left to be copied again.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

import click

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names
from captf_controllers.api.finalizers import STATE_PROTECTION, finalizer_of
from captf_controllers.api.kinds import CLUSTER, WORKLOAD_KINDS, workload_kind
from captf_controllers.api.owner import Owner
from captf_controllers.cli.following import ask
from captf_controllers.deletion.cleanup import find_kept
from captf_controllers.state.ownership import relabel
from captf_controllers.state.protection import discard
from captf_runtime.client import AlreadyExists, NotFound, retry_on_conflict
from captf_runtime.client.patches import remove_finalizer
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    NAMESPACE,
    POD,
    SECRET,
    Kind,
    Object,
    annotations_of,
    has_finalizer,
    is_deleting,
    labels_of,
    name_of,
    owner_references,
)


@dataclass(frozen=True, slots=True)
class Rescue:
    """A rescue from the namespace ``source`` to ``target``; with ``retain`` nothing is destroyed there."""

    client: Verbs
    source: str
    target: str
    retain: bool = False

    def run(self, *, yes: bool) -> None:
        """Check, show, ask, and take the three steps. Raises click.ClickException for what stands in the way."""
        self._check_namespaces()
        originals = self._objects(self.source)
        self._check_at_rest(originals)
        copies = [self._copy_of(obj) for obj in originals]
        self._check_room(copies)
        shown = {_title(obj): obj for obj in (*copies, *self._waiting())}
        if not shown:
            click.echo(f"Namespace {self.source} holds nothing to rescue.")
            return
        for title, obj in shown.items():
            click.echo(f"{title}: {self._fate(obj)}")
        ask(yes, f"Take them to namespace {self.target}?")
        taken = [self._take(Owner.of(obj), copy) for obj, copy in zip(originals, copies, strict=True)]
        self._take_credentials()
        for obj, secrets in zip(originals, taken, strict=True):
            self._let_go(Owner.of(obj), secrets)
        for obj in self._waiting():
            kind = workload_kind(obj["kind"])
            if self.retain:
                self.client.patch(kind, name_of(obj), {"spec": {"deletionPolicy": "Retain"}}, self.target)
            self.client.delete(kind, name_of(obj), self.target, propagation_policy="Background")
        click.echo(
            f"Their deletion goes on in {self.target}; captf why KIND NAME -n {self.target} tells how far it is."
        )

    # Checks

    def _check_namespaces(self) -> None:
        source, target = (self._find(NAMESPACE, name) for name in (self.source, self.target))
        if source is not None and not is_deleting(source):
            raise click.ClickException(
                f"namespace {self.source} is not being deleted: destroys can run in it"
            )
        if target is None or is_deleting(target):
            raise click.ClickException(
                f"--to: namespace {self.target} does not exist or is being deleted: create it, or name another"
            )
        if source is None and not self._waiting():
            raise click.ClickException(f"namespace {self.source} does not exist")

    def _check_at_rest(self, originals: Sequence[Object]) -> None:
        """Nothing may write a state any more, and the manager has taken note of what ran."""
        busy = [f"{_title(obj)} is not deleted yet" for obj in originals if not is_deleting(obj)]
        busy += [f"{_title(obj)} still has a Job" for obj in originals if _status(obj).get("activeJob")]
        for pod in self.client.list(POD, self.source, label_selector=labels.OWNER_KIND):
            if _status(pod).get("phase") not in ("Succeeded", "Failed"):
                busy.append(f"pod {name_of(pod)} has not ended")
        if busy:
            raise click.ClickException(f"{busy[0]}: try again in a moment")

    def _check_room(self, copies: Sequence[Object]) -> None:
        """Nothing of the target may be overwritten, nor be taken for a part of what arrives."""
        titles, clusters = set(map(_title, copies)), set(map(_cluster, copies)) - {""}
        there: list[Object | None] = [self._find(CLUSTER, name, self.target) for name in sorted(clusters)]
        there += [
            obj for obj in self._objects(self.target) if _title(obj) in titles or _cluster(obj) in clusters
        ]
        for copy in copies:
            there += self._kept(Owner(copy["kind"], self.target, name_of(copy), uid=""))
        for secret in self._credentials():
            found = self._find(SECRET, name_of(secret), self.target)
            if found is not None and found.get("data") != secret.get("data"):
                raise self._in_the_way(found)
        for found in there:
            if found is not None and not self._is_copy(found):
                raise self._in_the_way(found)

    def _in_the_way(self, obj: Object) -> click.ClickException:
        return click.ClickException(
            f"{_title(obj)} of namespace {self.target} is in the way: give --to a namespace that is empty"
        )

    # Steps

    def _copy_of(self, obj: Object) -> Object:
        """The object for the target. What only its status and its owners said is written on it."""
        status, spec = _status(obj), dict(obj["spec"])
        meta = self._metadata(obj, Owner.of(obj))
        meta["finalizers"] = [finalizer_of(obj["kind"])]
        if _cluster(obj):
            meta["labels"][labels.CLUSTER_NAME] = _cluster(obj)
        if status.get("initialization", {}).get("provisioned"):
            meta["annotations"][keys.APPLIED_AS] = names.state_suffix(self.target, obj["kind"], name_of(obj))
        # Also what a move left behind: a cluster that runs elsewhere may stand on it.
        if any(
            (told["type"], told["status"]) == (types.PAUSED, types.TRUE)
            for told in status.get("conditions", ())
        ):
            meta["annotations"][keys.PAUSED] = ""
        if status.get("effectiveDeletionPolicy") == "Retain":
            spec.setdefault("deletionPolicy", "Retain")
        return {"apiVersion": obj["apiVersion"], "kind": obj["kind"], "metadata": meta, "spec": spec}

    def _metadata(self, obj: Object, of: Owner) -> Object:
        """Name, labels and annotations for the target, where the state has another suffix."""
        suffix = names.state_suffix(self.target, of.kind, of.name)
        notes = {key: value.replace(of.suffix, suffix) for key, value in annotations_of(obj).items()}
        return {
            "name": name_of(obj).replace(of.suffix, suffix),
            "labels": {key: value.replace(of.suffix, suffix) for key, value in labels_of(obj).items()},
            "annotations": {**notes, keys.RESCUED_FROM: self.source},
        }

    def _take(self, original: Owner, copy: Object) -> list[str]:
        """Copy an object and its Secrets; their names in the source."""
        owner = Owner.of(self._create(workload_kind(original.kind), copy))
        relabel(self.client, self.source, original.suffix)
        taken = [name_of(item) for item in self._kept(original)]
        for name in taken:
            secret = self.client.get(SECRET, name, self.source)
            meta = self._metadata(secret, original)
            if labels.RETAINED_FROM_UID not in meta["labels"]:
                meta |= {"ownerReferences": [owner.reference().to_dict()], "finalizers": [STATE_PROTECTION]}
            self._create(SECRET, {**secret, "metadata": meta})
        return taken

    def _take_credentials(self) -> None:
        """Copy the credentials that objects use in place; they go with the last of the copies."""
        owners = [Owner.of(obj).reference().to_dict() for obj in self._waiting()]
        for secret in self._credentials():
            meta = {"name": name_of(secret), "ownerReferences": owners}
            with suppress(AlreadyExists):
                self.client.create(SECRET, {**secret, "metadata": meta}, self.target)

    def _create(self, kind: Kind, obj: Object) -> Object:
        try:
            return self.client.create(kind, obj, self.target)
        except AlreadyExists:
            found = self.client.get(kind, name_of(obj), self.target)
        if not self._is_copy(found) or found.get("data") != obj.get("data"):
            raise self._in_the_way(found)
        return found

    def _let_go(self, original: Owner, secrets: Sequence[str]) -> None:
        kind = workload_kind(original.kind)

        def release() -> None:
            obj = self.client.get(kind, original.name, self.source)
            remove_finalizer(self.client, kind, obj, finalizer_of(original.kind))

        with suppress(NotFound):
            retry_on_conflict(release)
        for name in secrets:
            discard(self.client, self.source, name)

    # What there is

    def _objects(self, namespace: str) -> list[Object]:
        """The objects that CAPTF answers for, clusters first."""
        return [
            obj
            for kind in WORKLOAD_KINDS
            for obj in self.client.list(kind, namespace)
            if has_finalizer(obj, finalizer_of(kind.kind))
        ]

    def _waiting(self) -> list[Object]:
        return [obj for obj in self._objects(self.target) if self._is_copy(obj)]

    def _is_copy(self, obj: Object) -> bool:
        """Whether this rescue made it, and not an earlier one from a namespace of the same name."""
        ended = is_deleting(obj) or labels.RETAINED_FROM_UID in labels_of(obj)
        return annotations_of(obj).get(keys.RESCUED_FROM) == self.source and not ended

    def _kept(self, of: Owner) -> list[Object]:
        kept = find_kept(self.client, of)
        return [{**item, "kind": SECRET.kind} for item in (*kept.states, *kept.backups, *kept.inputs)]

    def _credentials(self) -> list[Object]:
        return self.client.list(SECRET, self.source, label_selector=labels.LOCAL_CREDENTIALS).items

    def _find(self, kind: Kind, name: str, namespace: str = "") -> Object | None:
        try:
            return self.client.get(kind, name, namespace) if names.may_name_object(name) else None
        except NotFound:
            return None

    def _fate(self, copy: Object) -> str:
        if keys.PAUSED in annotations_of(copy):
            return f"stays paused until you take the annotation {keys.PAUSED} off"
        if self.retain or copy["spec"].get("deletionPolicy") == "Retain":
            return "its infrastructure runs on, its state is kept"
        return "its infrastructure will be destroyed"


def _title(obj: Object) -> str:
    return f"{obj['kind']} {name_of(obj)}"


def _status(obj: Object) -> Object:
    return obj.get("status") or {}


def _cluster(obj: Object) -> str:
    owners = (owner.name for owner in owner_references(obj) if owner.kind == CLUSTER.kind)
    return labels_of(obj).get(labels.CLUSTER_NAME) or names.label_value(next(owners, ""))
