"""The RBAC permissions that each command of ``captf`` needs, as the last paragraph of its help states them."""

from __future__ import annotations

from typing import Final

_KINDS: Final = "TerraformClusters, TerraformMachines and TerraformMachinePools"
_WHY: Final = (
    f"get and list on {_KINDS}, and on TerraformPlans, Clusters, Machines, MachinePools, Jobs, Pods, Leases and "
    "Secrets."
)
_STOPPED_MANAGER: Final = (
    "The command reports a stopped manager if you may list Leases in all namespaces, or get them in "
    "captf-system."
)
_READ_STATE: Final = "get on the object, and get and list on Secrets."
_REQUEST_RUN: Final = "get and patch on the object."
_READ_PLANS: Final = "get and list on TerraformPlans."
_SHORTENED_PLAN: Final = "Naming the Job of a shortened plan needs list on Jobs."
_CHANGE_OBJECT: Final = "the same as captf why, and patch on the object."
_EDIT_STATE: Final = "the same as captf why, patch on the object, and create on Secrets."
_READ_NAMESPACE: Final = "with --namespace, get on the namespace, and list on each saved kind."

_NEEDS: Final = {
    "top": (
        f"list and watch on {_KINDS}. To show Nodes that are down, also on Machines, and to "
        "show the deletion of a cluster, on Clusters. To count retained "
        f"states, get and list on Secrets. {_STOPPED_MANAGER}"
    ),
    "why": f"{_WHY} {_STOPPED_MANAGER}",
    "timeline": "get on the object, and list on Jobs, TerraformPlans and Events.",
    "refresh": _REQUEST_RUN,
    "drift": _REQUEST_RUN,
    "retry": _REQUEST_RUN,
    "logs": (
        "get on the object and on pods/log, get and list on Jobs, and list on Pods. A saved log and a debug log need "
        "get on Secrets."
    ),
    "unlock": "get on the object and on Pods, get and list on Jobs, and get and patch on Leases.",
    "plan list": _READ_PLANS,
    "plan show": f"{_READ_PLANS} {_SHORTENED_PLAN}",
    "plan approve": f"get, list and patch on TerraformPlans. {_SHORTENED_PLAN}",
    "delete": "the same as captf why, delete on the object, and list on Events.",
    "abandon": _CHANGE_OBJECT,
    "retain": _CHANGE_OBJECT,
    "rescue": (
        f"read access to both namespaces and the identity, and in both create, patch and delete on {_KINDS}, and on "
        "Secrets."
    ),
    "backup": _READ_NAMESPACE,
    "restore": (
        f"{_READ_NAMESPACE} Those kinds also need get, create and patch, and delete to continue a deletion. To resume "
        "a Cluster, it needs patch on the status of its Machines, MachinePools and control plane."
    ),
    "state list": _READ_STATE,
    "state pull": _READ_STATE,
    "state backups": _READ_STATE,
    "state show": f"{_READ_STATE} The command also reads Leases and Pods.",
    "state retained": f"get and list on Secrets, list on {_KINDS}, and get on Clusters.",
    "state notes": "list on Secrets.",
    "state not-found": "list on Secrets.",
    "state destroy": (
        "the same as captf why, and create and delete on the object's kind. It checks other namespaces if you may list "
        "Secrets and Machines in all of them, and the management cluster's Nodes if you may list those."
    ),
    "state restore": _CHANGE_OBJECT,
    "state push": _EDIT_STATE,
    "state replace-provider": _EDIT_STATE,
    "state rm": _EDIT_STATE,
    "state taint": _EDIT_STATE,
    "state untaint": _EDIT_STATE,
}


def permissions_help(command: str) -> str | None:
    """Return the paragraph for a command such as `state list`, or None if the command needs no permissions."""
    return f"Permissions: {_NEEDS[command]}" if command in _NEEDS else None
