"""``captf top``: show the status of all clusters, machines and pools on one screen. It reads no other kinds."""

from __future__ import annotations

import json
import shutil
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Final, NamedTuple

import click
import msgspec

from captf_controllers.api import labels
from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.cli.connection import Connection
from captf_controllers.cli.diagnosis import age
from captf_controllers.cli.documents import FORMATS, print_document
from captf_controllers.cli.screens.canvas import Line, Span, as_text, draw, in_colour, on_terminal, table
from captf_controllers.cli.screens.keyboard import has_keyboard, wait_for_key
from captf_controllers.cli.screens.object_status import STATES, URGENCY, ObjectStatus, State, status_summary
from captf_controllers.cli.target import Target
from captf_runtime.cache import Cache, Deleted, Event
from captf_runtime.objects import Object, format_time, labels_of, name_of, namespace_of

#: If not all rows fit, at most this many clusters with the same reason take precedence over less urgent rows.
_MAX_WITH_SAME_REASON: Final = 3
#: On a screen narrower than this, the summary of an object is printed on its own line.
_WIDE: Final = 110


class Row(NamedTuple):
    """One object in the table. ``cluster`` is the namespace and the name of its Cluster."""

    cluster: tuple[str, str]
    target: Target
    status: ObjectStatus

    @classmethod
    def of(cls, obj: Object) -> Row:
        cluster = namespace_of(obj), labels_of(obj).get(labels.CLUSTER_NAME, "")
        return cls(cluster, Target(obj["kind"], name_of(obj)), status_summary(obj))

    def order(self) -> tuple[int, float, str]:
        """Return the sort key: the most urgent state first, and within a state the oldest first."""
        since = self.status.since
        return URGENCY[self.status.state], since.timestamp() if since else 0.0, self.target.name


def show(connection: Connection, namespace: str, output: str, *, once: bool) -> None:
    """Show a live view on a terminal. With ``once``, another format or no terminal, print the table once."""
    if output in FORMATS:
        document = as_document(read(connection, namespace), connection.clock.now())
        print_document(json.dumps(document, indent=2), output)
    elif output == "text" and on_terminal() and not once:
        follow(connection, namespace)
    else:
        width = shutil.get_terminal_size().columns if output == "text" and on_terminal() else _WIDE
        draw(screen(read(connection, namespace), connection.clock.now(), width=width), output)


def read(connection: Connection, namespace: str) -> Iterator[Row]:
    """Yield a row for each object in the namespace, or in all namespaces if it is ""."""
    for kind in WORKLOAD_KINDS:
        rows: list[Row] = []
        for page in connection.client.pages(kind, namespace):
            if page.restarted:
                rows.clear()
            rows += map(Row.of, page.items)
        yield from rows


def follow(connection: Connection, namespace: str) -> None:
    """Redraw the table every second until q or Ctrl-C. After the initial lists, watches deliver only the changes."""
    rows: dict[object, Row] = {}

    def on_event(event: Event) -> None:
        key = event.obj.kind, event.obj.key
        if isinstance(event, Deleted):
            rows.pop(key, None)
        else:
            rows[key] = Row.of(event.obj.decode())

    cache = Cache(connection.client, resync_period=0)
    for kind in WORKLOAD_KINDS:
        # Fail early on a missing permission or a wrong context, which an informer would retry forever.
        next(connection.client.pages(kind, namespace, limit=1))
        cache.informer(kind, namespace=namespace).add_handler(on_event, name="top")
    cache.start(threading.Event())
    try:
        click.echo("\n" * shutil.get_terminal_size().lines, nl=False)
        while True:
            width, height = shutil.get_terminal_size()
            footer, begun = _footer(cache), rows or cache.has_synced()
            lines = screen(rows.copy().values(), connection.clock.now(), height - 2, width) if begun else []
            frame = "".join(
                f"\x1b[2K{as_text(line, width, colour=in_colour())}\n" for line in (*lines, footer)
            )
            # Draw from the top with wrapping off. Each frame resets the mode, so any exit leaves the terminal intact.
            click.echo(f"\x1b[H\x1b[?7l{frame}\x1b[?7h\x1b[J", nl=False, color=True)
            seconds = 1.0 if begun else 0.2
            if not has_keyboard():
                connection.pause(seconds)
            elif b"q" in wait_for_key(seconds).lower():
                return
    except (KeyboardInterrupt, EOFError):
        pass
    finally:
        cache.shutdown()


def _footer(cache: Cache) -> Line:
    for informer in cache.informers:
        if error := informer.last_error:
            return [Span(f"Not up to date: {error}", "red")]
    if not cache.has_synced():
        return [Span("Loading…", "yellow")]
    return [Span("Run captf why KIND/NAME -n NAMESPACE for details. Press q or Ctrl-C to quit.", "faint")]


def screen(rows: Iterable[Row], now: datetime, height: int = sys.maxsize, width: int = _WIDE) -> list[Line]:
    """Render one line per cluster and per object that is not ready, limited to the ``height`` most urgent."""
    counts: defaultdict[tuple[str, str], Counter[State]] = defaultdict(Counter)
    listed = []
    for row in rows:
        counts[row.cluster][row.status.state] += 1
        if row.status.state != "ready":
            listed.append(row)
    listed.sort(key=Row.order)
    total = _counts(sum(counts.values(), Counter[State]())) or [
        Span("  no objects (use -A for all namespaces)")
    ]
    room, tall = max(height - 4, 0), width < _WIDE
    shown = _fitting(listed, room, tall)
    heads = [Span(head, "faint") for head in ("  OBJECT", "STATE", "AGE", "RETRY", "" if tall else "DETAILS")]
    head, *cells = table([heads, *(_cells(row, now) for row in shown)])
    under: defaultdict[tuple[str, str], list[Line]] = defaultdict(list)
    for row, line in zip(shown, cells, strict=True):
        under[row.cluster] += [line[:-1], [Span("    "), line[-1]]] if tall else [line]
    others = sorted(
        counts.keys() - under, key=lambda key: (min(URGENCY[state] for state in counts[key]), key)
    )
    body: list[Line] = []
    for cluster in (*under, *others):
        body.append(
            [Span(f"{cluster[0]}/{cluster[1] or '(no cluster)'}", "strong"), *_counts(counts[cluster])]
        )
        body += under.get(cluster, ())
    time = f"{now:%H:%M:%S} UTC" if tall else format_time(now)
    lines = [[Span(time, "faint"), *total], [], *([head] if shown else []), *body[:room]]
    hidden = {"object": len(listed) - len(shown), "cluster": len(body[room:])}
    if more := ", ".join(f"{n} more {what}{'s' if n > 1 else ''}" for what, n in hidden.items() if n):
        lines.append([Span(f"… and {more}: use --once to print all rows", "faint")])
    return lines


def _fitting(rows: list[Row], room: int, tall: bool) -> list[Row]:
    """Select the rows that fit in ``room`` lines. With ``tall``, each row takes two.

    The selection alternates between clusters and reasons, so that one problem that affects a thousand machines or every
    cluster does not hide the others.
    """
    seen: Counter[object] = Counter()
    ranked = []
    for place, row in enumerate(rows):
        reason = row.status.reason
        turn = seen[row.cluster, reason] = seen[row.cluster, reason] + 1
        seen[reason] += turn == 1
        ranked.append((turn, turn == 1 and seen[reason] > _MAX_WITH_SAME_REASON, place))
    clusters: set[tuple[str, str]] = set()
    taken: list[int] = []
    for *_, place in sorted(ranked):
        clusters.add(rows[place].cluster)
        room -= 2 if tall else 1
        if len(clusters) > room:
            break
        taken.append(place)
    return [rows[place] for place in sorted(taken)]


def _counts(counts: Counter[State]) -> Line:
    return [Span(f"  {counts[state]} {state}", tone) for state, tone in STATES.items() if counts[state]]


def _cells(row: Row, now: datetime) -> Line:
    status = row.status
    retry = status.retry_time and (f"in {age(status.retry_time - now)}" if status.retry_time > now else "due")
    return [
        Span(f"  {row.target.short}"),
        Span(status.state, STATES[status.state]),
        Span(age(now - status.since) if status.since else ""),
        Span(retry or ""),
        Span(status.summary.removeprefix("the next Job is ")),
    ]


def as_document(rows: Iterable[Row], now: datetime) -> Object:
    """Return the JSON output, which lists every object, the most urgent first."""
    objects = [
        {
            "namespace": namespace,
            "cluster": cluster,
            **msgspec.to_builtins(target),
            **msgspec.to_builtins(status),
        }
        for (namespace, cluster), target, status in sorted(rows, key=Row.order)
    ]
    return {"time": format_time(now), "objects": objects}
