"""Connect a command to the API server, and turn API errors into one-line messages."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import click

from captf_controllers.api.kinds import workload_kind
from captf_controllers.api.names import is_valid_object_name
from captf_controllers.cli.target import Target
from captf_controllers.runner.text import printable
from captf_controllers.server_clock import ServerClock
from captf_runtime.client import Client
from captf_runtime.client.config import ConfigError
from captf_runtime.client.errors import ApiError, ConnectionFailed, Forbidden, NotFound, Unauthorized
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import Object
from captf_runtime.resources import ObjectShapeError

_PATH = re.compile(r"/(?:api|apis/([^/]+))/[^/]+(?:/namespaces/([^/]+))?/([^/]+)/?([^/]*)(.*)")


@dataclass(frozen=True, slots=True)
class Connection:
    """An open API client and the namespace of the command. ``pause`` sleeps between two polls."""

    client: Client
    namespace: str
    clock: Clock
    pause: Callable[[float], object]

    def get(self, target: Target) -> Object:
        """Return the object that the command line names. Raises click.ClickException if it does not exist."""
        kind = workload_kind(target.kind)
        if not is_valid_object_name(target.name):
            raise click.UsageError(
                f"{target.name!r} is not a valid name: list the objects with kubectl get {kind.plural}"
            )
        try:
            return self.client.get(kind, target.name, self.namespace)
        except NotFound as error:
            text = f'{target.resource} "{target.name}" not found in namespace {self.namespace}'
            if error.details.get("name") != target.name:
                text = (
                    f"the cluster does not serve {kind.resource}: install CAPTF, or choose another --context"
                )
            raise click.ClickException(text) from None


@contextmanager
def connect(
    kubeconfig: str,
    context: str,
    namespace: str,
    clock: Clock | None = None,
    pause: Callable[[float], object] | None = None,
) -> Iterator[Connection]:
    """Open a connection. An API error inside the block ends the command with a one-line message.

    If ``namespace`` is empty, the namespace of the kubeconfig context is used, or else ``default``. Without a
    ``clock``, the command uses the time of the API server.
    """
    if namespace and not is_valid_object_name(namespace):
        raise click.UsageError(
            f"{namespace!r} is not a valid namespace name: list the namespaces with kubectl get namespaces"
        )
    try:
        with Client.from_config(
            kubeconfig=kubeconfig or None, context=context or None, user_agent="captf-cli", pool_size=2
        ) as client:
            clock = clock or ServerClock(SYSTEM_CLOCK, client.server_time)
            yield Connection(client, namespace or client.namespace or "default", clock, pause or clock.sleep)
    except (ConfigError, ObjectShapeError) as error:
        raise click.ClickException(one_line(str(error))) from None
    except ApiError as error:
        raise click.ClickException(explain(error)) from None


def explain(error: ApiError) -> str:
    """Describe a failed API request for the user, in one line."""
    if isinstance(error, Forbidden):
        return one_line(f"forbidden: you may not {permission(error)}. {error.message}")
    if isinstance(error, Unauthorized):
        return "the API server does not accept your credentials: log in again or choose another --context"
    if isinstance(error, ConnectionFailed):
        return one_line(f"the API server cannot be reached: {error.message}")
    return one_line(str(error))


def permission(error: ApiError) -> str:
    """Return the permission that a denied request needs, for example ``list secrets in namespace team-a``."""
    if not (parts := _PATH.fullmatch(error.path)):
        return f"get {error.path}"
    group, namespace, resource, name, subresource = parts.groups("")
    verbs = {"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}
    verb, what = verbs.get(error.method, "get" if name else "list"), f"{resource}{subresource}.{group}"
    return " ".join(filter(None, (verb, what.rstrip("."), name, namespace and f"in namespace {namespace}")))


def one_line(text: str) -> str:
    """Return the text without line breaks and control characters, so that it is safe to print on a terminal."""
    return printable(" ".join(text.split()))
