"""`run.client`, whose writes to the status of a reconciled object count as the operator's own."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any

from captf_runtime.client import ContextClient
from captf_runtime.controller import Context, Request
from captf_runtime.objects import Kind, Object, key_of, uid_of
from captf_runtime.operator.dependencies import Dependencies
from captf_runtime.operator.initial_fields import leaf_paths
from captf_runtime.operator.live_reads import read_live
from captf_runtime.operator.status import StatusWriter
from captf_runtime.resources.encoding import unstructured, with_paths


class HandlerClient(ContextClient):
    """A client that reads an object before it writes its status, to learn what the request changes."""

    def __init__(self, dependencies: Dependencies, context: Context) -> None:
        super().__init__(dependencies.client, context)
        self._targets = dependencies.targets

    def patch(self, kind: Kind, name: str, patch: Any, namespace: str = "", **options: Any) -> Object:
        """See `Verbs.patch`."""
        send = partial(super().patch, kind, name, patch, namespace, **options)
        key = Request(namespace if kind.namespaced else "", name)
        return self._track(send, kind, key, patch, {"patch_type": "merge", **options})

    def update(self, kind: Kind, obj: Object, **options: Any) -> Object:
        """See `Verbs.update`."""
        send = partial(super().update, kind, obj, **options)
        plain = unstructured(obj) if kind in self._targets else {}
        return self._track(send, kind, Request(*key_of(plain)), plain, options)

    def _track(self, send: Callable[[], Object], kind: Kind, key: Request, body: Any, options: Any) -> Object:
        target = self._targets.get(kind, {}).get(key)
        is_status = options["subresource"] == "status" if options.get("subresource") else "status" in body
        if target and is_status and not options.get("dry_run"):
            with target.state.lock:
                if target.state.unsaved or target.state.running_writers():
                    obj = read_live(self, kind, key.name, key.namespace)
                    if uid_of(obj) == target.state.uid:
                        status = _status_after(obj, body, options.get("patch_type"))
                        writer = StatusWriter(target, self, obj, set())
                        writer.advance(obj)
                        writer.send(send, status, from_client=True)
                        return deepcopy(writer.obj)
        return send()


def _status_after(obj: Object, body: Any, patch_type: str | None) -> Object | None:
    """Return the status that an update or a merge patch stores. Return None for any other patch."""
    if patch_type not in (None, "merge") or not isinstance(body, dict):
        return None
    after = with_paths(obj, unstructured(body), leaf_paths(body)) if patch_type else body
    return after.get("status") or {}
