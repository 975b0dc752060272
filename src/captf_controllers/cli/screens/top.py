"""``captf top``: show the status of all clusters, machines and pools on one screen.

It also reads the Clusters, the Machines, the managers' Leases and the retained states, but works without them.
"""

from __future__ import annotations

import json
import shutil
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import click
import msgspec

from captf_controllers.advice.classification import (
    URGENCY,
    Classification,
    State,
    classify,
    classify_machine,
    machine_name,
    with_machine,
)
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    WORKLOAD_KINDS,
)
from captf_controllers.cli.connection import Connection
from captf_controllers.cli.documents import FORMATS, print_document
from captf_controllers.cli.election import read_managers
from captf_controllers.cli.pasting import pasteable_text
from captf_controllers.cli.screens.canvas import (
    Line,
    Span,
    Tone,
    as_text,
    draw,
    in_colour,
    on_terminal,
    table,
    wrapped,
)
from captf_controllers.cli.screens.keyboard import has_keyboard, wait_for_key
from captf_controllers.cli.target import Target
from captf_controllers.cli.why.diagnosis import age
from captf_controllers.observe.retained_states import retained_keys
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import (
    Kind,
    Object,
    deletion_timestamp_of,
    format_time,
    labels_of,
    name_of,
    namespace_of,
)

if TYPE_CHECKING:
    from captf_runtime.cache import Cache, Event

#: The colour of each state, ordered from the most urgent to the least urgent.
_TONES: Final[dict[State, Tone]] = {
    "attention": "magenta",
    "failed": "red",
    "running": "blue",
    "waiting": "yellow",
    "paused": "faint",
    "ready": "green",
}
#: How often the live view checks whether a manager is running.
_LEASE_READ_SECONDS: Final = 10.0
#: How often it counts the retained states. The API server reads every Secret for that.
_RETAINED_READ_SECONDS: Final = 300.0
#: If not all rows fit, at most this many clusters with the same reason take precedence over less urgent rows.
_MAX_WITH_SAME_REASON: Final = 3
#: On a screen narrower than this, the summary of an object is printed on its own line.
_WIDE: Final = 110
#: The kinds that add details to the rows, if the user may list them.
_OPTIONAL_KINDS: Final = (MACHINE, CLUSTER)


class Row(NamedTuple):
    """One object in the table. ``cluster`` is the namespace and the name of its Cluster.

    ``cluster_deleted`` is when the deletion of that Cluster began.
    """

    cluster: tuple[str, str]
    target: Target
    status: Classification
    machine: str = ""
    cluster_deleted: datetime | None = None

    @classmethod
    def of(cls, obj: Object) -> Row:
        cluster = namespace_of(obj), labels_of(obj).get(labels.CLUSTER_NAME, "")
        return cls(cluster, Target(obj["kind"], name_of(obj)), classify(obj), machine_name(obj))

    def order(self) -> tuple[int, float, str]:
        """Return the sort key: the most urgent state first, and within a state the oldest first."""
        since = self.status.since
        return URGENCY[self.status.state], since.timestamp() if since else 0.0, self.target.name


class Deletion(NamedTuple):
    """A Cluster that is being deleted, and the numbers of its remaining machines and pools."""

    namespace: str
    name: str
    since: datetime
    machines: int
    pools: int

    def describe(self, now: datetime) -> str:
        counts = {"machine": self.machines, "pool": self.pools}
        left = " and ".join(f"{n} {what}{'s' if n > 1 else ''}" for what, n in counts.items() if n)
        return f"deleting for {age(now - self.since)}, {left or 'only its own infrastructure'} left"


def deletions(rows: Iterable[Row]) -> dict[tuple[str, str], Deletion]:
    """Return the progress of each Cluster that is being deleted."""
    kinds: defaultdict[tuple[str, str, datetime], Counter[str]] = defaultdict(Counter)
    for row in rows:
        if row.cluster_deleted:
            kinds[*row.cluster, row.cluster_deleted][row.target.kind] += 1
    return {
        key[:2]: Deletion(*key, left[TERRAFORM_MACHINE.kind], left[TERRAFORM_MACHINE_POOL.kind])
        for key, left in sorted(kinds.items())
    }


class Fleet:
    """The rows of all objects, and the owners that can change a row. Watches may update it during a read."""

    def __init__(self) -> None:
        self._rows: dict[tuple[str, str, str], Row] = {}
        self._machines: dict[tuple[str, str], Object] = {}
        self._deleted_clusters: dict[tuple[str, str], datetime | None] = {}

    def put(self, obj: Object, now: datetime) -> None:
        kind, namespace, name = obj["kind"], namespace_of(obj), name_of(obj)
        if kind == CLUSTER.kind:
            self._deleted_clusters[namespace, names.label_value(name)] = deletion_timestamp_of(obj)
        elif kind != MACHINE.kind:
            self._rows[kind, namespace, name] = Row.of(obj)
        elif classify_machine(obj, now):
            self._machines[namespace, name] = obj
        else:
            self.remove(kind, namespace, name)

    def remove(self, kind: str, namespace: str, name: str) -> None:
        if kind == MACHINE.kind:
            self._machines.pop((namespace, name), None)
        elif kind == CLUSTER.kind:
            self._deleted_clusters.pop((namespace, names.label_value(name)), None)
        else:
            self._rows.pop((kind, namespace, name), None)

    def rows(self, now: datetime) -> list[Row]:
        rows = []
        for row in self._rows.copy().values():
            if deleted := self._deleted_clusters.get(row.cluster):
                row = row._replace(cluster_deleted=deleted)
            machine = self._machines.get((row.cluster[0], row.machine))
            rows.append(row._replace(status=with_machine(row.status, machine, now)) if machine else row)
        return rows


def show(connection: Connection, namespace: str, output: str, *, once: bool) -> None:
    """Show a live view on a terminal. With ``once``, another format or no terminal, print the table once."""
    is_terminal = output == "text" and on_terminal()
    if is_terminal and not once:
        follow(connection, namespace)
        return
    rows = read(connection, namespace)
    warnings = _warnings(connection)
    retained = _count_retained(connection, namespace)
    notes = _retained_note(retained, namespace)
    now = connection.clock.now()
    if output in FORMATS:
        document = as_document(rows, now, warnings) | {"retainedStates": retained}
        print_document(json.dumps(document, indent=2), output)
    elif is_terminal:
        width = shutil.get_terminal_size().columns
        lines = [*_banner(warnings), *screen(rows, now, width=width, namespace=namespace), *notes]
        draw([part for line in lines for part in wrapped(line, width)], output)
    else:
        draw([*_banner(warnings), *screen(rows, now, namespace=namespace), *notes], output)


def read(connection: Connection, namespace: str) -> list[Row]:
    """Return a row for each object in the namespace, or in all namespaces if it is ""."""
    fleet = Fleet()
    for kind in WORKLOAD_KINDS:
        _read_kind(connection, kind, namespace, fleet)
    for kind in _OPTIONAL_KINDS:
        with suppress(ApiError):
            _read_kind(connection, kind, namespace, fleet)
    return fleet.rows(connection.clock.now())


def _read_kind(connection: Connection, kind: Kind, namespace: str, fleet: Fleet) -> None:
    added: list[tuple[str, str]] = []
    for page in connection.client.pages(kind, namespace):
        while page.restarted and added:
            fleet.remove(kind.kind, *added.pop())
        now = connection.clock.now()
        for obj in page.items:
            fleet.put(obj, now)
            added.append((namespace_of(obj), name_of(obj)))


def _warnings(connection: Connection) -> list[str]:
    managers = read_managers(connection.client, connection.clock.now()) or ()
    return [
        f"The manager is not running, so the states may be outdated: {manager.description}."
        for manager in managers
        if manager.is_down
    ]


def _count_retained(connection: Connection, namespace: str) -> int | None:
    """Return the number of retained and orphaned states, or None if the Secrets cannot be listed."""
    try:
        return len(retained_keys(connection.client, namespace))
    except ApiError:
        return None


def _retained_note(count: int | None, namespace: str) -> list[Line]:
    if not count:
        return []
    command = pasteable_text(f"captf state retained {f'-n {namespace}' if namespace else '-A'}")
    return [[Span(f"{count} retained state{'s' if count > 1 else ''}: {command}", "yellow")]]


def _banner(warnings: Iterable[str]) -> list[Line]:
    return [[Span(warning, "red")] for warning in warnings]


def follow(connection: Connection, namespace: str) -> None:
    """Redraw the table every second until q or Ctrl-C. After the initial lists, watches deliver only the changes."""
    fleet, clock = Fleet(), connection.clock
    cache = _watch(connection, namespace, fleet)
    warnings: list[str] = []
    notes: list[Line] = []
    next_lease_read = next_retained_read = clock.monotonic()
    try:
        click.echo("\n" * shutil.get_terminal_size().lines, nl=False)
        while True:
            if clock.monotonic() >= next_lease_read and not _watch_error(cache):
                next_lease_read = clock.monotonic() + _LEASE_READ_SECONDS
                warnings = _warnings(connection)
            if clock.monotonic() >= next_retained_read and not _watch_error(cache):
                next_retained_read = clock.monotonic() + _RETAINED_READ_SECONDS
                notes = _retained_note(_count_retained(connection, namespace), namespace)
            width, height = shutil.get_terminal_size()
            lines = [part for line in _banner(warnings) for part in wrapped(line, width)]
            footer, rows = _footer(cache), fleet.rows(clock.now())
            begun = rows or cache.has_synced()
            if begun:
                lines += screen(rows, clock.now(), height - 2 - len(lines) - len(notes), width, namespace)
                lines += notes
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


def _watch(connection: Connection, namespace: str, fleet: Fleet) -> Cache:
    """Start the informers that keep `fleet` up to date."""
    from captf_runtime.cache import Cache, Deleted

    def on_event(kind: Kind, event: Event) -> None:
        if isinstance(event, Deleted):
            fleet.remove(kind.kind, *event.obj.key)
        else:
            fleet.put(event.obj.decode(), connection.clock.now())

    # Fail early on a missing permission or a wrong context, which an informer would retry forever.
    kinds = list(WORKLOAD_KINDS)
    for kind in kinds:
        next(connection.client.pages(kind, namespace, limit=1))
    for kind in _OPTIONAL_KINDS:
        with suppress(ApiError):
            next(connection.client.pages(kind, namespace, limit=1))
            kinds.append(kind)
    cache = Cache(connection.client, resync_period=0)
    for kind in kinds:
        cache.informer(kind, namespace=namespace).add_handler(partial(on_event, kind), name="top")
    cache.start(threading.Event())
    return cache


def _watch_error(cache: Cache) -> str:
    """Return why the view is outdated, or "". The informer of a user who may not watch Machines keeps listing them."""
    errors = (informer.last_error for informer in cache.informers if informer.scope.kind in WORKLOAD_KINDS)
    return str(next(filter(None, errors), ""))


def _footer(cache: Cache) -> Line:
    if error := _watch_error(cache):
        return [Span(f"Not up to date: {error}", "red")]
    if not cache.has_synced():
        return [Span("Loading…", "yellow")]
    return [Span("Run captf why KIND/NAME -n NAMESPACE for details. Press q or Ctrl-C to quit.", "faint")]


def screen(
    rows: Sequence[Row], now: datetime, height: int = sys.maxsize, width: int = _WIDE, namespace: str = ""
) -> list[Line]:
    """Render one line per cluster and per object that is not ready, limited to the ``height`` most urgent.

    ``namespace`` is where the rows were read, or "" for all namespaces.
    """
    counts: defaultdict[tuple[str, str], Counter[State]] = defaultdict(Counter)
    listed = []
    for row in rows:
        counts[row.cluster][row.status.state] += 1
        if row.status.state != "ready":
            listed.append(row)
    listed.sort(key=Row.order)
    scope = f"namespace {namespace} (use -A for all namespaces)" if namespace else "any namespace"
    total = _counts(sum(counts.values(), Counter[State]())) or [Span(f"  no objects in {scope}")]
    room, tall = max(height - 4, 0), width < _WIDE
    shown = _fitting(listed, room, tall)
    heads = [Span(head, "faint") for head in ("  OBJECT", "STATE", "AGE", "RETRY", "" if tall else "DETAILS")]
    head, *cells = table([heads, *(_cells(row, now) for row in shown)])
    under: defaultdict[tuple[str, str], list[Line]] = defaultdict(list)
    for row, line in zip(shown, cells, strict=True):
        under[row.cluster] += [line[:-1], [Span("    "), line[-1]]] if tall else [line]
    deleting = deletions(rows)
    others = sorted(
        counts.keys() - under,
        key=lambda key: (min(URGENCY[state] for state in counts[key]), key not in deleting, key),
    )
    body: list[Line] = []
    for cluster in (*under, *others):
        title = [Span(f"{cluster[0]}/{cluster[1] or '(no cluster)'}", "strong")]
        if deletion := deleting.get(cluster):
            title.append(Span(f"  {deletion.describe(now)}:", "yellow"))
        body.append([*title, *_counts(counts[cluster])])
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
    return [Span(f"  {counts[state]} {state}", tone) for state, tone in _TONES.items() if counts[state]]


def _cells(row: Row, now: datetime) -> Line:
    status = row.status
    retry = status.retry_time and (f"in {age(status.retry_time - now)}" if status.retry_time > now else "due")
    return [
        Span(f"  {row.target.short}"),
        Span(status.state, _TONES[status.state]),
        Span(age(now - status.since) if status.since else ""),
        Span(retry or ""),
        Span(status.summary.removeprefix("the next Job is ")),
    ]


def as_document(rows: Sequence[Row], now: datetime, warnings: Iterable[str] = ()) -> Object:
    """Return the JSON output, which lists every object, the most urgent first."""
    objects = [
        {
            "namespace": namespace,
            "cluster": cluster,
            "kind": target.kind,
            "name": target.name,
            "state": status.state,
            "reason": status.reason,
            "summary": status.summary,
            "since": status.since,
            "job": status.job,
            "progress": status.progress,
            "retryTime": status.retry_time,
        }
        for (namespace, cluster), target, status, *_ in sorted(rows, key=Row.order)
    ]
    return {
        "time": format_time(now),
        "warnings": list(warnings),
        "deletingClusters": msgspec.to_builtins([one._asdict() for one in deletions(rows).values()]),
        "objects": msgspec.to_builtins(objects),
    }
