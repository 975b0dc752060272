"""Runs the guards: the checks that deny a request which would lose something that its author can hardly have meant.

A guard whose lookup fails admits the request, so that no deletion depends on it. The exceptions are the guards that a
GitOps tool would pass by repeating its request. They also fail closed without a manager (see `configuration`).
The guard of a namespace also denies if it has found a state without an object, and cannot read that state.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.webhooks.control_plane import check_only_control_plane_machine
from captf_controllers.webhooks.deletion import Deletion
from captf_controllers.webhooks.namespace import check_namespace_deletion
from captf_controllers.webhooks.orphaning import check_orphaning
from captf_controllers.webhooks.own_cluster import check_own_cluster
from captf_controllers.webhooks.policy import forbidden
from captf_controllers.webhooks.protection import check_protection
from captf_runtime.client.errors import ApiError
from captf_runtime.client.verbs import Verbs
from captf_runtime.controller import ReconcileTimeout
from captf_runtime.log import get_logger
from captf_runtime.objects import Object, is_deleting, name_of
from captf_runtime.webhook import AdmissionRequest, Violation

logger = get_logger(__name__)


def guard_deletion(client: Verbs, request: AdmissionRequest) -> list[Violation]:
    """Check the deletion of a Cluster or of one of its parts, and log who deletes a Cluster.

    Raises:
        ApiError: A lookup has failed, and the request must not pass for that reason.
        ReconcileTimeout: The same, for a timeout.
    """
    deletion = Deletion(client, request)
    message = ""
    try:
        if not deletion.is_exempt():
            message = check_protection(deletion) or check_own_cluster(deletion)
            with suppress(ApiError, ReconcileTimeout):
                message = message or check_only_control_plane_machine(deletion) or check_orphaning(deletion)
    except (ApiError, ReconcileTimeout):
        if _fails_closed(deletion):
            raise
    if message:
        return [forbidden("metadata", message)]
    if deletion.is_a(CLUSTER) and not (request.dry_run or is_deleting(deletion.obj)):
        subject = f"{deletion.namespace}/{name_of(deletion.obj)}"
        logger.info("admitted the deletion of a Cluster", user=request.user.username, subject=subject)
    return []


def _fails_closed(deletion: Deletion) -> bool:
    # The namespace controller deletes collections, which have no name.
    if not deletion.request.name or deletion.is_a(MACHINE):
        return False
    return deletion.is_a(CLUSTER) or not deletion.is_by_cluster_api


def guard_namespace(client: Verbs, request: AdmissionRequest) -> list[Violation]:
    """Check the deletion of a namespace."""
    with suppress(ApiError, ReconcileTimeout):
        if message := check_namespace_deletion(client, request.old_object or {}):
            return [forbidden("metadata", message)]
    return []


def guard_write(
    check: Callable[[Verbs, Object, Object | None], list[Violation]],
    client: Verbs,
    request: AdmissionRequest,
) -> list[Violation]:
    """Run a check of `autoscaler` for a create or an update."""
    with suppress(ApiError, ReconcileTimeout):
        return check(client, request.object or {}, request.old_object)
    return []
