"""kubectl's connection flags. They can be given before or after a subcommand, and the last value counts."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

import click

from captf_controllers.cli.completion import FLAGS_KEY, complete_contexts, complete_namespaces
from captf_controllers.durations import parse_duration

F = TypeVar("F", bound=Callable[..., Any])

#: The client ends every request after five minutes.
_MAX_TIMEOUT: Final = 300.0
#: The flags that replace the kubeconfig field with the same name.
_OVERRIDES: Final = (
    "as",
    "as-uid",
    "certificate-authority",
    "client-certificate",
    "client-key",
    "cluster",
    "password",
    "tls-server-name",
    "token",
    "user",
    "username",
)


def given_flags(context: click.Context) -> dict[str, Any]:
    """Return the values of the flags as keyword arguments for `connect`."""
    overrides = dict(context.meta.get(FLAGS_KEY, {}))
    selection = {name: overrides.pop(name, "") for name in ("kubeconfig", "context", "namespace")}
    timeout = overrides.pop("request-timeout", None)
    return {**selection, "overrides": overrides, "request_timeout": timeout and _seconds(timeout)}


def _seconds(text: str) -> float:
    """Parse the value of `--request-timeout`. As in kubectl, a whole number needs no unit."""
    with suppress(ValueError):
        if (seconds := parse_duration(f"{text}s" if text.isdecimal() else text)) >= 0:
            return min(seconds, _MAX_TIMEOUT)
    raise click.BadParameter(
        f"{text!r} is not a timeout: specify a duration such as 10s or 2m", param_hint="--request-timeout"
    )


def _flag(field: str, *names: str, **settings: Any) -> Callable[[F], F]:
    def remember(context: click.Context, _parameter: click.Parameter, value: Any) -> None:
        values = context.meta.setdefault(FLAGS_KEY, {})
        if value and isinstance(value, tuple):
            values[field] = [*values.get(field, ()), *value]
        elif value:
            values[field] = value

    hidden = "help" not in settings
    names = names or (f"--{field}",)
    return click.option(*names, callback=remember, expose_value=False, hidden=hidden, **settings)


def namespace_flag(function: F) -> F:
    """Add `--namespace` to a command."""
    return namespace_flag_with("Namespace. Default: the namespace of the context.")(function)


def namespace_flag_with(text: str) -> Callable[[F], F]:
    """Return a decorator that adds `--namespace` with this help text to a command."""
    return _flag("namespace", "-n", "--namespace", help=text, shell_complete=complete_namespaces)


def cluster_flags(function: F) -> F:
    """Add the flags that select a cluster and a user to a command."""
    flags: list[Callable[[F], F]] = [
        *map(_flag, _OVERRIDES),
        _flag("server", "-s", "--server"),
        _flag("request-timeout"),
        _flag("as-groups", "--as-group", multiple=True),
        _flag("insecure-skip-tls-verify", is_flag=True),
        _flag(
            "context",
            help="Kubeconfig context. Default: the current context. kubectl's flags for the cluster and the user "
            "work too, such as --server, --token and --as.",
            shell_complete=complete_contexts,
        ),
        _flag(
            "kubeconfig",
            type=click.Path(readable=False),
            metavar="TEXT",
            help="Path of the kubeconfig file. Default: $KUBECONFIG, the in-cluster configuration, then "
            "$HOME/.kube/config.",
        ),
    ]
    for flag in flags:
        function = flag(function)
    return function
