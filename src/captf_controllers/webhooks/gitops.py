"""Warns about manual changes that Flux or Argo CD may undo. All functions are pure."""

from __future__ import annotations

from typing import Final

from captf_runtime.objects import Object, annotations_of, is_deleting, labels_of

#: The labels and annotations with which each tool marks the objects that it manages.
_TOOLS: Final = {
    "kustomize.toolkit.fluxcd.io/name": "Flux",
    "helm.toolkit.fluxcd.io/name": "Flux",
    "argocd.argoproj.io/tracking-id": "Argo CD",
    "argocd.argoproj.io/instance": "Argo CD",
}


def retain_warnings(new: Object, old: Object | None, requester: str) -> list[str]:
    """Return a warning if a person sets `deletionPolicy: Retain` on an object that is managed from Git.

    Both tools write as a ServiceAccount. A terminating object is usually no longer in Git.
    """
    if old is None or is_deleting(new) or requester.startswith("system:serviceaccount:"):
        return []
    marks = labels_of(new).keys() | annotations_of(new).keys()
    tool = next((tool for key, tool in _TOOLS.items() if key in marks), None)
    before = _retain_fields(old)
    return [
        f"{tool} manages this object and may undo this change. Set {field}: Retain in Git, or a later "
        "deletion may destroy the infrastructure."
        for field in _retain_fields(new)
        if tool is not None and field not in before
    ]


def _retain_fields(obj: Object) -> list[str]:
    spec = obj.get("spec") or {}
    levels = {"spec": spec, "spec.defaults": spec.get("defaults") or {}}
    return [
        f"{path}.deletionPolicy" for path, level in levels.items() if level.get("deletionPolicy") == "Retain"
    ]
