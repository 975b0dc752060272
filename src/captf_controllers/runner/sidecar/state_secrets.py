"""The Secrets that store a state, in the format of Terraform's `kubernetes` backend."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from captf_controllers.runner import keys
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.api_client import ServiceAccount, path_of
from captf_controllers.runner.state.chunks import unpack
from captf_controllers.runner.state.restoration import MAX_STORED_BYTES, parse_state

_TIMEOUT = 30.0
_SECRET = {"apiVersion": "v1", "kind": "Secret"}


@dataclass(frozen=True, eq=False, repr=False)
class StateSecrets:
    """The Secrets of one state. Methods that send requests raise `ApiError` if one fails."""

    account: ServiceAccount
    namespace: str
    suffix: str
    labels: Mapping[str, str]

    @classmethod
    def of(cls, account: ServiceAccount, request: Request) -> StateSecrets:
        """Return the Secrets that the request names. Raise `ApiError` if it names none."""
        if not request.namespace or not request.state_suffix:
            raise ApiError("the request must set namespace and state_suffix")
        labels = {**request.state_labels, **keys.backend_labels(request.state_suffix)}
        return cls(account, request.namespace, request.state_suffix, labels)

    @property
    def base(self) -> str:
        """The name of the first of the Secrets across which the state is split."""
        return keys.state_secret(self.suffix)

    def present(self) -> list[dict[str, Any]]:
        """List the Secrets with the state's labels. A single Secret without data counts as no state."""
        selector = keys.state_selector(self.suffix)
        found = self.request("GET", f"{self._path()}?labelSelector={quote(selector, safe='')}")
        return self._unless_empty(found.get("items") or [])

    def _unless_empty(self, items: list[dict[str, Any]]) -> list[dict[str, Any]]:
        return (
            items if any(item["metadata"]["name"] != self.base or item.get("data") for item in items) else []
        )

    def claim(self, listed: Sequence[dict[str, Any]] = ()) -> list[dict[str, Any]]:
        """Add the backend's labels and CAPTF's protection finalizer to every Secret (chunk) of the state.

        Return those Secrets. `listed` holds the ones that a list by label has found.

        A state is read by label and written by name. If a chunk lacked a label, the state would seem to be missing and
        the chunk would be overwritten. Chunks that are not in `listed` are therefore read by name until the
        state is complete.
        """
        others = {secret["metadata"]["name"]: secret for secret in listed}
        chunks: list[dict[str, Any]] = []
        while (name := self._chunk(len(chunks))) in others or self.lineage(chunks) is None:
            secret = others.pop(name, None) or self.request("GET", self._path(name), missing_ok=True)
            if not secret:
                break
            chunks.append(secret)
            found = secret["metadata"]
            wanted = {**found, "labels": {**found.get("labels", {}), **self.labels}}
            if keys.STATE_PROTECTION not in found.get("finalizers", ()) and not found.get(
                "deletionTimestamp"
            ):
                wanted["finalizers"] = [*found.get("finalizers", ()), keys.STATE_PROTECTION]
            if wanted != found:
                self.request("PUT", self._path(name), {**secret, **_SECRET, "metadata": wanted})
        return self._unless_empty([*chunks, *others.values()])

    def chunks(self, secrets: Sequence[Mapping[str, Any]]) -> list[bytes]:
        """Return the compressed chunks in order, or an empty list if the Secrets do not form one sequence."""
        data = {secret["metadata"]["name"]: secret.get("data") or {} for secret in secrets}
        try:
            return [base64.b64decode(data[self._chunk(index)][keys.STATE_DATA]) for index in range(len(data))]
        except KeyError:
            return []

    def content(self, secrets: Sequence[Mapping[str, Any]]) -> bytes:
        """Return the JSON of the state in the Secrets. It is empty if they cannot be decompressed."""
        content, _, problem = unpack(self.chunks(secrets), MAX_STORED_BYTES)
        return b"" if problem else content

    def document(self, secrets: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
        """Return the parsed state in the Secrets, or None if it is unreadable."""
        return parse_state(self.content(secrets))

    def lineage(self, secrets: Sequence[Mapping[str, Any]]) -> str | None:
        """Return the lineage (unique ID) of the Terraform state in the Secrets, or None if it is unreadable."""
        document = self.document(secrets)
        return None if document is None else str(document.get("lineage", ""))

    def replace(self, secrets: Sequence[Mapping[str, Any]], chunks: Sequence[bytes]) -> None:
        """Write a compressed Terraform state, split into `chunks`, over the existing state `secrets`.

        Delete the Secrets that are no longer needed.

        The first chunk is written last and surplus chunks are deleted after that. Readers ignore surplus chunks, so a
        state that grows from one chunk, or shrinks to one chunk, is readable after every request.
        """
        present = {str(secret["metadata"]["name"]): secret for secret in secrets}
        names = list(map(self._chunk, range(len(chunks))))
        for name, chunk in reversed(list(zip(names, chunks, strict=True))):
            data = {keys.STATE_DATA: base64.b64encode(chunk).decode()}
            if found := present.get(name) or self.request("GET", self._path(name), missing_ok=True):
                self.request("PUT", self._path(name), {**found, **_SECRET, "data": data})
            else:
                like_backend = {"name": name, "labels": self.labels, "annotations": {"encoding": "gzip"}}
                metadata = {**like_backend, "finalizers": [keys.STATE_PROTECTION]}
                self.request(
                    "POST", self._path(), {**_SECRET, "metadata": metadata, "type": "Opaque", "data": data}
                )
        # Highest index first, because a gap makes the state unreadable.
        for name in sorted(present.keys() - set(names), key=lambda name: (len(name), name), reverse=True):
            left = self.request("DELETE", self._path(name), missing_ok=True)
            if keys.STATE_PROTECTION in left.get("metadata", {}).get("finalizers", ()):
                left["metadata"]["finalizers"].remove(keys.STATE_PROTECTION)
                self.request("PUT", self._path(name), left, missing_ok=True)

    def request(
        self, method: str, path: str, body: object = None, *, missing_ok: bool = False
    ) -> dict[str, Any]:
        """Send a request for a state Secret or the lock. With `missing_ok`, status 404 returns an empty object."""
        about = "the state lock" if "/leases" in path else "the state's Secrets"
        try:
            return self.account.request(method, path, body, about=about, timeout=_TIMEOUT)
        except ApiError as error:
            if missing_ok and error.status == HTTPStatus.NOT_FOUND:
                return {}
            # Without the status. Terraform gives 404 and 409 a meaning, and retries only a server error.
            raise ApiError(str(error)) from None

    def _path(self, *name: str) -> str:
        return path_of("/api/v1", self.namespace, "secrets", *name)

    def _chunk(self, index: int) -> str:
        return keys.chunk_name(self.base, index)
