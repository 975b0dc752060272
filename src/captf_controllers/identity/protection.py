"""Protect an identity's Secret or a copy from deletion while it is in use, because a destroy needs it.

A protected Secret has a finalizer and a label with the same key. The label makes it possible to list these Secrets.
Both are removed as soon as no object uses the Secret, whether or not it is terminating.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from captf_controllers.api import labels
from captf_controllers.api.commands import kubectl
from captf_runtime.client import ApiError, Conflict, NotFound, retry_on_conflict
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    SECRET,
    Object,
    finalizers_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    resource_version_of,
)

logger = get_logger(__name__)


def protect(client: Verbs, secret: Object, mark: str) -> None:
    """Protect a credentials Secret from deletion, unless it is already terminating.

    `mark` is the key of both the finalizer and the label that are added.

    A failure is logged and does not block Jobs. The next reconcile tries again.
    """
    if is_deleting(secret) or (mark in finalizers_of(secret) and mark in labels_of(secret)):
        return
    try:
        with suppress(Conflict):  # usually another user of the Secret has just protected it
            _set_protection(client, secret, mark, protected=True)
    except ApiError as error:
        logger.warning(
            "failed to add the finalizer to the credential Secret", name=name_of(secret), err=error
        )


def release(client: Verbs, secret: Object, mark: str) -> None:
    """Allow a Secret to be deleted again, by removing the finalizer and the label whose key is `mark`.

    Conflicts are retried.
    """
    read = partial(client.get, SECRET, name_of(secret), namespace_of(secret), metadata_only=True)
    with suppress(NotFound):
        retry_on_conflict(lambda: _set_protection(client, read(), mark, protected=False))


def deleted_message(secret: Object) -> str:
    """Return the condition message for a credential Secret that is terminating."""
    namespace, name = namespace_of(secret), name_of(secret)
    command = kubectl(
        "patch", "secret", namespace, name, """--type merge -p '{"metadata":{"finalizers":null}}'"""
    )
    return (
        f"Secret {namespace}/{name} is terminating and serves only deletions; to create it again, first "
        f"remove its finalizers: {command}"
    )


def _set_protection(client: Verbs, secret: Object, mark: str, *, protected: bool) -> None:
    others = [item for item in finalizers_of(secret) if item != mark]
    changes = {
        "resourceVersion": resource_version_of(secret),
        "finalizers": [*others, mark] if protected else others or None,
        "labels": {mark: labels.TRUE if protected else None},
    }
    client.patch(SECRET, name_of(secret), {"metadata": changes}, namespace_of(secret))
