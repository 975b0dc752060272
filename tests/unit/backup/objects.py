"""Builds the objects of a backup."""

from __future__ import annotations

from captf_runtime.objects import (
    Kind,
    Object,
    owner_reference_to,
)

TERMINATING = {"deletionTimestamp": "2026-01-01T00:00:00Z"}


def make(kind: Kind, name: str, *owners: Object, spec: Object | None = None, **metadata: object) -> Object:
    place = {"namespace": "team"} if kind.namespaced else {}
    references = [owner_reference_to(owner).to_dict() for owner in owners]
    metadata = {"name": name, "uid": f"{kind.kind}/{name}", "ownerReferences": references} | place | metadata
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, "spec": spec or {}}
