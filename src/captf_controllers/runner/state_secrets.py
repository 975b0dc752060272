"""The state Secrets themselves, for what the runtime cannot do.

No runtime initialises against a state that it cannot read, and one that initialises where there is none
leaves an empty state, which a run that ends there would leave for a state like any other. A restore over a
missing or unreadable state therefore writes the backup's payload into the Secrets first, where the runtime
then finds it; and every other run asks here whether the state is still the one that it was started for.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from captf_controllers.runner.restoration import lineage_of
from captf_controllers.runner.service_account import ApiError, ServiceAccount, path_of
from captf_controllers.runner.text import json_object, text_at

_TIMEOUT = 30.0
_LABEL = re.compile(r'"((?:[^"\\]|\\.)*)"="((?:[^"\\]|\\.)*)"')
_PROTECTION = "captf.io/state-protection"
_SECRET = {"apiVersion": "v1", "kind": "Secret"}
_LOCK_INFO = "app.terraform.io/lock-info"


@dataclass(frozen=True, slots=True)
class StateSecrets:
    """The Secrets that one state is kept in. Whatever asks the API server may raise `ApiError`."""

    account: ServiceAccount
    namespace: str
    suffix: str
    labels: Mapping[str, str]

    @classmethod
    def of(cls, account: ServiceAccount, backend_config: Sequence[str]) -> StateSecrets | None:
        """What the backend is configured to use; None when that is no state in this cluster."""
        values = dict(item.split("=", 1) for item in backend_config if "=" in item)
        if values.get("in_cluster_config") != "true" or not values.get("secret_suffix"):
            return None
        labels = dict(_LABEL.findall(values.get("labels", ""))) | {
            "tfstate": "true",
            "tfstateSecretSuffix": values["secret_suffix"],
            "tfstateWorkspace": "default",
            "app.kubernetes.io/managed-by": "terraform",
        }
        return cls(account, values.get("namespace") or "default", values["secret_suffix"], labels)

    @property
    def base(self) -> str:
        return f"tfstate-default-{self.suffix}"

    def present(self) -> list[dict[str, Any]]:
        """Every Secret with the backend's labels for this state; none when the only one was never filled."""
        selector = f"tfstate=true,tfstateSecretSuffix={self.suffix},tfstateWorkspace=default"
        found = self._ask("GET", f"{self._path()}?labelSelector={quote(selector, safe='')}")
        return self._filled(found.get("items") or [])

    def _filled(self, items: list[dict[str, Any]]) -> list[dict[str, Any]]:
        return (
            items if any(item["metadata"]["name"] != self.base or item.get("data") for item in items) else []
        )

    def claim(self, listed: Sequence[dict[str, Any]] = ()) -> list[dict[str, Any]]:
        """Give every chunk all labels of the backend, and the finalizer that protects it; what is `present` then.

        The backend reads by all of its labels and writes by name: it would take a state that lacks one for none,
        build everything again and overwrite it. So what is not `listed` is asked for by name, until the state is whole.
        """
        others = {secret["metadata"]["name"]: secret for secret in listed}
        chunks: list[dict[str, Any]] = []
        while (name := self._chunk(len(chunks))) in others or self.lineage(chunks) is None:
            if not (secret := others.pop(name, None) or self._ask("GET", self._path(name), missing_ok=True)):
                break
            chunks.append(secret)
            found = secret["metadata"]
            wanted = {**found, "labels": {**found.get("labels", {}), **self.labels}}
            if _PROTECTION not in found.get("finalizers", ()) and not found.get("deletionTimestamp"):
                wanted["finalizers"] = [*found.get("finalizers", ()), _PROTECTION]
            if wanted != found:
                self._ask("PUT", self._path(name), {**secret, **_SECRET, "metadata": wanted})
        return self._filled([*chunks, *others.values()])

    def lineage(self, secrets: Sequence[Mapping[str, Any]]) -> str | None:
        """Lineage of the one state that the Secrets hold in their order; None when no runtime could read one."""
        data = {secret["metadata"]["name"]: secret.get("data") or {} for secret in secrets}
        try:
            return lineage_of([base64.b64decode(data[self._chunk(at)]["tfstate"]) for at in range(len(data))])
        except KeyError:
            return None

    def lock_holder(self) -> str:
        """The ID of the lock on the state; empty when it is free."""
        lease = self._ask("GET", self._lock, missing_ok=True)
        holder = text_at(lease, "spec", "holderIdentity")
        info = json_object(text_at(lease, "metadata", "annotations", _LOCK_INFO))
        return holder and (text_at(info, "ID") or holder)

    def release_lock(self, lock_id: str) -> None:
        """Free the lock if it still is the one of that ID, as the runtime's `force-unlock` does."""
        lease = self._ask("GET", self._lock, missing_ok=True)
        if text_at(lease, "spec", "holderIdentity") != lock_id:
            return
        del lease["spec"]["holderIdentity"]
        (lease["metadata"].get("annotations") or {}).pop(_LOCK_INFO, None)
        self._ask("PUT", self._lock, lease)

    def replace(self, secrets: Sequence[Mapping[str, Any]], pieces: Sequence[bytes]) -> None:
        """Make the Secrets hold these pieces and nothing else.

        The base comes last: until then the state reads as incomplete, never as another one.
        """
        present = {str(secret["metadata"]["name"]): secret for secret in secrets}
        names = list(map(self._chunk, range(len(pieces))))
        for name in sorted(present.keys() - set(names)):
            left = self._ask("DELETE", self._path(name), missing_ok=True)
            if _PROTECTION in left.get("metadata", {}).get("finalizers", ()):
                left["metadata"]["finalizers"].remove(_PROTECTION)
                self._ask("PUT", self._path(name), left, missing_ok=True)
        for name, piece in reversed(list(zip(names, pieces, strict=True))):
            data = {"tfstate": base64.b64encode(piece).decode()}
            if found := present.get(name) or self._ask("GET", self._path(name), missing_ok=True):
                self._ask("PUT", self._path(name), {**found, **_SECRET, "data": data})
            else:
                as_the_backend = {"name": name, "labels": self.labels, "annotations": {"encoding": "gzip"}}
                metadata = {**as_the_backend, "finalizers": [_PROTECTION]}
                self._ask(
                    "POST", self._path(), {**_SECRET, "metadata": metadata, "type": "Opaque", "data": data}
                )

    @property
    def _lock(self) -> str:
        return path_of("/apis/coordination.k8s.io/v1", self.namespace, "leases", f"lock-{self.base}")

    def _path(self, *name: str) -> str:
        return path_of("/api/v1", self.namespace, "secrets", *name)

    def _chunk(self, index: int) -> str:
        return f"{self.base}-part-{index}" if index else self.base

    def _ask(
        self, method: str, path: str, body: object = None, *, missing_ok: bool = False
    ) -> dict[str, Any]:
        try:
            return self.account.ask(method, path, body, about="the state's Secrets", timeout=_TIMEOUT)
        except ApiError as error:
            if missing_ok and error.status == HTTPStatus.NOT_FOUND:
                return {}
            raise
