"""Writes and reads state Secrets as Terraform's backend does."""

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Mapping
from typing import Any

from tests.support import state_secrets
from tests.support.environment.defaults import TEAM
from tests.support.environment.objects import ObjectActions

from captf_controllers.api import names
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import SECRET, Object, name_of


class StateActions(ObjectActions):
    """The methods of ``Harness`` for states and their backups."""

    def write_state(
        self,
        kind: str,
        name: str,
        *,
        outputs: Mapping[str, Any] | None = None,
        resources: int = 1,
        cluster: str = "prod",
        namespace: str = TEAM,
        serial: int | None = None,
        payload: bytes | None = None,
    ) -> None:
        """Write the state Secret as Terraform's backend does. An existing Secret keeps its metadata."""
        suffix = names.state_suffix(namespace, kind, name)
        if serial is None:
            serial = self.serial(kind, name, namespace) + 1
        content = payload
        if content is None:
            content = state_secrets.payload(
                state_secrets.document(serial=serial, outputs=outputs or {}, resources=resources)
            )
        made = state_secrets.secret(
            names.state_secret(suffix),
            content,
            suffix=suffix,
            namespace=namespace,
            labels=names.state_labels(kind, name, cluster),
        )
        try:
            self.client.create(SECRET, made, namespace)
        except AlreadyExists:
            self.client.patch(SECRET, name_of(made), {"data": made["data"]}, namespace)

    def serial(self, kind: str, name: str, namespace: str = TEAM) -> int:
        """Return the serial of the stored state, or 0 if there is no readable state."""
        suffix = names.state_suffix(namespace, kind, name)
        try:
            found = self.reader.get(SECRET, names.state_secret(suffix), namespace)
        except NotFound:
            return 0
        data = base64.b64decode(found.get("data", {}).get("tfstate", ""))
        try:
            return int(json.loads(gzip.decompress(data))["serial"])
        except (OSError, EOFError, ValueError, KeyError):
            return 0

    def state_secrets(self, kind: str, name: str, namespace: str = TEAM) -> list[Object]:
        suffix = names.state_suffix(namespace, kind, name)
        return self.reader.list(SECRET, namespace, label_selector=names.state_selector(suffix))

    def backups(self, kind: str, name: str, namespace: str = TEAM) -> list[Object]:
        suffix = names.state_suffix(namespace, kind, name)
        return self.reader.list(SECRET, namespace, label_selector=names.backup_selector(suffix))
