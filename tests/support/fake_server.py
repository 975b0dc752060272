"""The fake API server of the test environment. It enforces CAPTF's CRD schemas and the shipped ClusterRole."""

from __future__ import annotations

import functools
import re
from collections import deque
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, unquote

import yaml
from hack.manifests import crds
from tests.support.paths import REPOSITORY

from captf_runtime.client import Client
from captf_runtime.client.transport import RawResponse
from captf_runtime.objects import Kind, Object
from captf_runtime.testing.fake import FakeApiServer, ServerSnapshot
from captf_runtime.testing.fake.store import Change
from captf_runtime.testing.front.http_server import BODY_LIMIT, HttpRequest, Response
from captf_runtime.testing.front.server import Call
from captf_runtime.testing.front.status import forbidden

#: The user that has exactly the permissions of the shipped ClusterRole.
MANAGER = "captf-manager"
#: The user of the validators' lookups. It has the manager's permissions, but a fault of the manager does not match it.
WEBHOOKS = "captf-webhooks"

_TYPES = {"object": dict, "array": list, "string": str, "integer": int, "boolean": bool}
_SIZES = {dict: "Properties", list: "Items", str: "Length"}


@functools.cache
def documents(path: str) -> list[Object]:
    """Return the objects in a manifest of the repository. The result is cached and must not be modified."""
    return list(yaml.load_all((REPOSITORY / path).read_text(), getattr(yaml, "CSafeLoader", yaml.SafeLoader)))


@functools.cache
def definitions() -> list[Object]:
    """Return CAPTF's CRDs and minimal Cluster API CRDs. The result is cached and must not be modified."""
    return [*crds.definitions(), *documents("src/captf_controllers/localenv/cluster-api.yaml")]


class ValidatingApiServer(FakeApiServer):
    """A fake API server that validates each write, so every reconcile test also checks writes against the CRDs."""

    def __init__(self, **options: Any) -> None:
        super().__init__(crds=definitions(), history_limit=1000, **options)
        self.objects.validators.append(self._schema_violations)
        #: The latest changes and their times, from which a lagging cache reconstructs older versions.
        self.changes: deque[tuple[float, Change]] = deque(maxlen=1000)
        self.objects.listeners.append(lambda change: self.changes.append((self.clock.monotonic(), change)))
        self._schemas = {
            spec["names"]["kind"]: spec["versions"][0]["schema"]["openAPIV3Schema"]["properties"]
            for spec in (definition["spec"] for definition in definitions())
        }
        self._allowed = {
            (verb, group, resource)
            for role in documents("config/rbac/manager_role.yaml")
            for rule in role.get("rules", ())
            if "resourceNames" not in rule
            for verb in rule["verbs"]
            for group in rule["apiGroups"]
            for resource in rule["resources"]
        }

    def client(self, user: str = "admin", **options: Any) -> Client:
        """Return a client that bypasses HTTP unless a fault is set. Sockets dominate the cost of a reconcile."""
        client = Client.from_config(kubeconfig=self.kubeconfig(user=user), **options)
        transport = client._transport
        over_http = transport._attempt

        def attempt(pool: Any, request: Any, authorization: str) -> RawResponse:
            body = request.body or b""
            # A validator runs while the store is locked, so another thread could not serve its lookups.
            if (
                (len(self.faults) and user != WEBHOOKS)
                or len(body) > BODY_LIMIT
                or transport._stopped(request)
            ):
                return over_http(pool, request, authorization)
            if request.before_sending is not None:
                request.before_sending()
            path, query = _split_target(request.target)
            headers = {name.lower(): value for name, value in request.headers.items()}
            headers |= {"authorization": authorization, "user-agent": transport.agent}
            exchange = _Exchange(HttpRequest(request.method, path, list(query), headers, body))
            self._handle(exchange)
            transport._observe(request, str(exchange.response.status), transport.clock.monotonic())
            return exchange.response

        transport._attempt = attempt
        return client

    def roll_back(self, snapshot: ServerSnapshot) -> None:
        """Restore a snapshot with its resourceVersions, which `restore` changes. Watchers are not notified."""
        with self.objects.lock:
            self.objects._content.clear()
            self.objects._content.update({kind: dict(table) for kind, table in snapshot.content.items()})
            self.objects.version += 1
            self.compact()
            self._due = True

    def _respond(self, call: Call) -> Response | None:
        info = call.info
        resource = f"{info.resource}/{info.subresource}".rstrip("/")
        if call.user.name in (MANAGER, WEBHOOKS) and (info.verb, info.group, resource) not in self._allowed:
            raise forbidden(info.resource, info.group, info.name, f"the role lacks {info.verb} of {resource}")
        return super()._respond(call)

    def _schema_violations(self, kind: Kind, new: Object, old: Object | None) -> Iterator[tuple[str, str]]:
        for part, schema in self._schemas.get(kind.kind, {}).items():
            if part in ("spec", "status"):
                yield from schema_violations(schema, new.get(part), (old or {}).get(part), part)


@functools.lru_cache(1024)
def _split_target(target: str) -> tuple[str, tuple[tuple[str, str], ...]]:
    path, _, query = target.partition("?")
    return unquote(path), tuple(parse_qsl(query))


class _Exchange:
    def __init__(self, request: HttpRequest) -> None:
        self.request = request

    def respond(self, response: Response) -> None:
        self.response = RawResponse(response.status, {"Content-Type": response.content_type}, response.body)


def schema_violations(schema: Object, value: Any, old: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yield the path and the error for each schema violation in a changed value. CEL rules and formats are ignored."""
    if value is None or value == old:
        return
    if _TYPES.get(schema.get("type", ""), type(value)) is not type(value):
        yield path, f"must be of type {schema['type']}"
        return
    size, unit = (len(value), _SIZES[type(value)]) if type(value) in _SIZES else (value, "imum")
    if not schema.get(f"min{unit}", size) <= size <= schema.get(f"max{unit}", size):
        yield path, f"{size} is out of bounds"
    if value not in schema.get("enum", [value]):
        yield path, "Unsupported value"
    if isinstance(value, str) and not re.search(schema.get("pattern", ""), value):
        yield path, f"should match {schema['pattern']}"
    if isinstance(value, list) and "items" in schema:
        for index, item in enumerate(value):
            if item not in (old or ()):
                yield from schema_violations(schema["items"], item, None, f"{path}[{index}]")
        keys = schema.get("x-kubernetes-list-map-keys")
        if keys and len({tuple(map(item.get, keys)) for item in value}) < size:
            yield path, "Duplicate value"
    if isinstance(value, dict):
        for name in schema.get("required", ()):
            if value.get(name) is None:
                yield f"{path}.{name}", "Required value"
        for name, item in value.items():
            if inner := schema.get("properties", {}).get(name, schema.get("additionalProperties")):
                yield from schema_violations(inner, item, (old or {}).get(name), f"{path}.{name}")
            elif not schema.get("x-kubernetes-preserve-unknown-fields"):
                yield f"{path}.{name}", "unknown field: a real server would drop it"
