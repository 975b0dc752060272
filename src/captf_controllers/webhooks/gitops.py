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
    if tool is None or _retains(old) or not _retains(new):
        return []
    return [
        f"{tool} manages this object and may undo this change. Set spec.deletionPolicy: Retain in Git, or a later "
        "deletion may destroy the infrastructure."
    ]


def _retains(obj: Object) -> bool:
    return (obj.get("spec") or {}).get("deletionPolicy") == "Retain"
