"""Manages the per-object secret key of plan hashes. The key keeps a hash from revealing the values in a plan."""

from __future__ import annotations

import base64
import secrets
from typing import Final

from captf_controllers.api import names
from captf_controllers.api.owner import Owner
from captf_controllers.ledger.storage import owned_secret
from captf_controllers.state.parsing import data_of
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, resource_version_of

KEY: Final = "key"
KEY_BYTES: Final = 32


def ensure_plan_key(client: Verbs, owner: Owner) -> str:
    """Create the secret key with which the object's plans are hashed, if missing. Return its Secret's name.

    The key is generated once and never rotated. If the Secret has a missing or truncated key, it gets a new one, and
    plans that wait for approval are planned again.

    Raises:
        ApiError: reading or writing failed.
    """
    name = names.plan_key_secret(owner.kind, owner.name)
    try:
        found = client.get(SECRET, name, owner.namespace)
    except NotFound:
        try:
            client.create(SECRET, owned_secret(owner, name, {KEY: _new_key()}), owner.namespace)
        except AlreadyExists:
            found = client.get(SECRET, name, owner.namespace)
        else:
            return name
    if len(data_of(found, KEY)) < KEY_BYTES:
        patch = {"metadata": {"resourceVersion": resource_version_of(found)}, "data": {KEY: _new_key()}}
        client.patch(SECRET, name, patch, owner.namespace)
    return name


def _new_key() -> str:
    return base64.b64encode(secrets.token_bytes(KEY_BYTES)).decode()
