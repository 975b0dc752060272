"""The shared steps of commands that change an object: ask for confirmation, patch it, and poll for the result.

A question can stay open for hours. After the confirmation, a command therefore repeats its reads and its checks, and
raises `OutdatedPreviewError` unless it would act on what it has shown.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass

import click

from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.findings import diagnose
from captf_controllers.cli.why.layout import as_text
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Object, format_time, uid_of

#: Seconds between two polls.
INTERVAL = 2.0


@dataclass(frozen=True, slots=True)
class ConfirmOptions:
    """The values of the `--yes`, `--wait` and `--timeout` flags. The timeout is in seconds."""

    yes: bool
    wait: bool
    timeout: float


class OutdatedPreviewError(click.ClickException):
    """The user has confirmed a preview that no longer holds. `what` is the subject of the message."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} changed after the preview, so nothing was done: run the command again")


def warn_once(text: str) -> None:
    """Print a warning, unless the running command has printed it before it asked for confirmation."""
    context = click.get_current_context(silent=True)
    printed: set[str] = context.meta.setdefault(__name__, set()) if context else set()
    if text not in printed:
        printed.add(text)
        click.echo(f"Warning: {text}", err=True)


def ask(yes: bool, question: str) -> None:
    """Ask the user for confirmation unless ``yes`` is set. The command aborts if the user does not confirm."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise click.ClickException("cannot ask for confirmation without a terminal: pass --yes to continue")
    click.confirm(question, abort=True)


def patch_inspected(inspection: Inspection, annotations: Object | None = None, **parts: Object) -> None:
    """Patch the object. The patch includes the UID, so the API server rejects it if the object was recreated."""
    metadata = {"uid": inspection.uid, "annotations": annotations or {}}
    inspection.client.patch(
        inspection.kind, inspection.name, {"metadata": metadata, **parts}, inspection.namespace
    )


def poll_until(
    inspection: Inspection, timeout: float, reached: Callable[[Inspection], str | None]
) -> str | None:
    """Poll the object and print each change of its status until ``reached`` returns a string, then return that.

    Returns None if the object is deleted or recreated. Raises click.ClickException after ``timeout`` seconds.
    """
    connection, last_summary = inspection.connection, ""
    deadline = connection.clock.monotonic() + timeout
    while True:
        try:
            obj = inspection.client.get(inspection.kind, inspection.name, inspection.namespace)
        except NotFound:
            return None
        if uid_of(obj) != inspection.uid:
            return None
        if (result := reached(now := Inspection(connection, obj))) is not None:
            return result
        if (diagnosis := diagnose(now)).summary != last_summary:
            last_summary = diagnosis.summary
            click.echo(f"{format_time(now.now)} {last_summary}")
        if connection.clock.monotonic() >= deadline:
            click.echo(as_text(diagnosis), nl=False)
            raise click.ClickException(
                f"timed out after {timeout:g} seconds waiting for {inspection.short} (--timeout)"
            )
        connection.pause(INTERVAL)
