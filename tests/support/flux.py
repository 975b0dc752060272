"""Reproduces what Flux's kustomize-controller does to the field managers of an object. Needs a real API server."""

from __future__ import annotations

from captf_runtime.client import Client
from captf_runtime.objects import Kind, Object

FLUX = "kustomize-controller"


def sync_like_flux(client: Client, kind: Kind, name: str, namespace: str) -> Object:
    """Take over the fields that kubectl owns, apply a manifest without them, and return the stored object."""
    metadata = {"name": name, "labels": {"kustomize.toolkit.fluxcd.io/name": "fleet"}}
    manifest = {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata}

    def apply() -> Object:
        return client.patch(
            kind, name, manifest, namespace, patch_type="apply", field_manager=FLUX, force=True
        )

    applied = apply()
    entries = applied["metadata"]["managedFields"]
    (own,) = [entry for entry in entries if entry["manager"] == FLUX]
    taken = [
        entry for entry in entries if entry["manager"].startswith("kubectl") and "subresource" not in entry
    ]
    if not taken:
        return applied
    for entry in taken:
        _merge(own["fieldsV1"], entry["fieldsV1"])
    kept = [entry for entry in entries if entry not in taken]
    client.patch(kind, name, {"metadata": {"managedFields": kept}}, namespace)
    return apply()


def _merge(fields: Object, more: Object) -> None:
    for key, children in more.items():
        _merge(fields.setdefault(key, {}), children)
