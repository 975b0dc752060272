"""Report a finalizer that the operator cannot remove, because its Role was deleted with a watched namespace.

Kubernetes deletes the contents of a namespace in no particular order, and accepts no new object in it. The operator can
then write neither the status nor an event there, so the event is stored in its own namespace.

With `get` and `patch` on the kind in `cluster_rbac_rules`, the operator can remove its finalizer without that Role.
"""

from __future__ import annotations

import json

from captf_runtime.log import get_logger
from captf_runtime.objects import DEPLOYMENT, Object, finalizers_of
from captf_runtime.operator.target import Target

_logger = get_logger(__name__)


def report_denied_finalization(target: Target, obj: Object) -> None:
    """Log and record the cause and the remedy of an RBAC denial for a terminating object in a watched namespace."""
    dependencies, kind, finalizer = (
        target.dependencies,
        target.registration.kind,
        target.registration.finalizer,
    )
    if not (dependencies.caches.is_restricted and finalizer and target.namespace):
        return
    if finalizer.name not in finalizers_of(obj):
        return
    note = (
        f"The operator has no permission to finalize {kind.kind} {target.namespace}/{target.name}. "
        "If that namespace is terminating, Kubernetes has deleted the operator's Role in it. "
    )
    if target.state.finalized:
        path = f"/metadata/finalizers/{finalizers_of(obj).index(finalizer.name)}"
        patch = [{"op": "test", "path": path, "value": finalizer.name}, {"op": "remove", "path": path}]
        note += (
            f"The cleanup has finished. Remove the finalizer: kubectl patch {kind.resource} {target.name} "
            f"-n {target.namespace} --type=json -p '{json.dumps(patch, separators=(',', ':'))}'"
        )
    else:
        note += (
            "The cleanup has not finished. In that case, temporarily grant the rules of that Role to the "
            f"ServiceAccount {dependencies.namespace}/{dependencies.name} with a ClusterRole and a ClusterRoleBinding."
        )
    _logger.error(note)
    metadata = {"name": dependencies.name, "namespace": dependencies.namespace}
    deployment = {"apiVersion": DEPLOYMENT.api_version, "kind": DEPLOYMENT.kind, "metadata": metadata}
    dependencies.recorder.emit(deployment, "Warning", "FinalizeForbidden", "Finalize", note, related=obj)
