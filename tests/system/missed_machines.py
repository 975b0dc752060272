"""Lets a real manager release a machine's missing resources without a wait of three minutes."""

from __future__ import annotations

import base64
import gzip
import json
from datetime import UTC, datetime, timedelta

from tests.support.state_secrets import payload

from captf_controllers.api import names
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.runner.missing.states import list_in, with_list
from captf_runtime.client import Client
from captf_runtime.objects import SECRET, format_time

_NODE_CONDITIONS = ("NodeReady", "NodeHealthy")


def backdate_miss(client: Client, namespace: str, name: str) -> None:
    """Move the failure of the Machine's Node, and each first miss, five minutes into the past."""
    earlier = format_time(datetime.now(UTC) - timedelta(minutes=5))
    conditions = {one["type"]: one for one in client.get(MACHINE, name, namespace)["status"]["conditions"]}
    for type_ in _NODE_CONDITIONS:
        unknown = {"type": type_, "status": "Unknown", "reason": f"{type_}Unknown", "message": ""}
        conditions[type_] = conditions.get(type_, unknown) | {"lastTransitionTime": earlier}
    status = {"conditions": [*conditions.values()]}
    client.patch(MACHINE, name, {"status": status}, namespace, subresource="status")

    secret = names.state_secret(names.state_suffix(namespace, TERRAFORM_MACHINE.kind, name))
    stored = base64.b64decode(client.get(SECRET, secret, namespace)["data"]["tfstate"])
    state = json.loads(gzip.decompress(stored))
    listed = list_in(state)
    listed = listed._replace(entries=tuple(entry._replace(since=earlier) for entry in listed.entries))
    edited = payload(json.dumps(with_list(state, listed)).encode())
    client.patch(SECRET, secret, {"data": {"tfstate": base64.b64encode(edited).decode()}}, namespace)
