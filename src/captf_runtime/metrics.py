"""The library's own series, declared once, in a registry of their own.

A `Metrics` object belongs to one manager, so two managers in one process do not collide. Everything that
counts takes one and falls back to a private one, so no call site asks whether metrics are on.

Series that follow from the state of a queue are computed when they are scraped (`add_queue`): a depth that is
counted up and down beside the queue drifts as soon as one path forgets it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from copy import copy
from dataclasses import dataclass
from itertools import accumulate
from typing import Final, Literal

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    GCCollector,
    Histogram,
    PlatformCollector,
    ProcessCollector,
    generate_latest,
)
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

__all__ = [
    "CONTENT_TYPE",
    "QUEUE_DURATION_BUCKETS",
    "RECONCILE_TIME_BUCKETS",
    "RESULTS",
    "SERIES",
    "DurationCounts",
    "Metrics",
    "QueueStats",
    "Series",
]

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
"""Media type of `Metrics.exposition`."""

RECONCILE_TIME_BUCKETS: Final = (
    *(0.005, 0.01, 0.025, 0.05, 0.1, 0.15, 0.2, 0.25, 0.3, 0.35, 0.4, 0.45, 0.5),
    *(0.6, 0.7, 0.8, 0.9, 1.0, 1.25, 1.5, 1.75, 2.0, 2.5, 3.0, 3.5, 4.0, 4.5),
    *(5.0, 6.0, 7.0, 8.0, 9.0, 10.0, 15.0, 20.0, 25.0, 30.0, 40.0, 50.0, 60.0),
)
"""Upper bounds, in seconds, of the duration of one reconcile."""

QUEUE_DURATION_BUCKETS: Final = (1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 1e-1, 1.0, 10.0, 100.0, 1000.0)
"""Upper bounds, in seconds, of waiting in a queue and of working on an item."""

REQUEST_DURATION_BUCKETS: Final = (0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0)

RESULTS: Final = ("error", "requeue", "requeue_after", "success")
"""Values of the label `result` of `controller_runtime_reconcile_total`."""


@dataclass(frozen=True, slots=True)
class Series:
    """Declaration of one series: what it is called, what it counts, by what."""

    name: str
    type: Literal["counter", "gauge", "histogram"]
    labels: tuple[str, ...]
    help: str
    buckets: tuple[float, ...] = ()


_FAMILIES = {"counter": CounterMetricFamily, "gauge": GaugeMetricFamily, "histogram": HistogramMetricFamily}
_QUEUE: Final = ("controller", "name")

_OF_QUEUES: Final = {
    "depth": Series("workqueue_depth", "gauge", _QUEUE, "Items ready to be worked on."),
    "adds": Series("workqueue_adds_total", "counter", _QUEUE, "Items that became ready."),
    "retries": Series("workqueue_retries_total", "counter", _QUEUE, "Adds delayed by the rate limiter."),
    "queue_duration": Series(
        "workqueue_queue_duration_seconds",
        "histogram",
        _QUEUE,
        "Time an item was ready before a worker took it.",
        QUEUE_DURATION_BUCKETS,
    ),
    "work_duration": Series(
        "workqueue_work_duration_seconds",
        "histogram",
        _QUEUE,
        "Time from taking an item to giving it back.",
        QUEUE_DURATION_BUCKETS,
    ),
    "unfinished": Series(
        "workqueue_unfinished_work_seconds",
        "gauge",
        _QUEUE,
        "Sum of the time that items now being worked on have taken so far.",
    ),
    "longest_running": Series(
        "workqueue_longest_running_processor_seconds",
        "gauge",
        _QUEUE,
        "Time that the longest item now being worked on has taken so far.",
    ),
    "depth_by_priority": Series(
        "captf_runtime_workqueue_depth",
        "gauge",
        ("controller", "priority"),
        "Items ready to be worked on, by priority.",
    ),
}
"""The series of a queue, by the field of `QueueStats` that each shows."""


@dataclass(frozen=True, slots=True)
class DurationCounts:
    """A histogram's content: observations per bucket (the last one is above all bounds) and their sum."""

    counts: tuple[int, ...]
    total: float


@dataclass(frozen=True, slots=True)
class QueueStats:
    """What a queue tells about itself at one moment; durations in seconds."""

    depth: int
    depth_by_priority: Mapping[int, int]
    adds: int
    retries: int
    unfinished: float
    longest_running: float
    queue_duration: DurationCounts
    work_duration: DurationCounts


@dataclass(slots=True)
class Tally:
    """The reconciles of one worker that succeeded within the first of `RECONCILE_TIME_BUCKETS`.

    The client library's locks would be a sixth of such a reconcile, so they join their series at the scrape.
    """

    controller: str
    count: int = 0
    seconds: float = 0.0


class Metrics:
    """The series of one manager, ready to be counted on; thread-safe.

    Args:
        registry: where the series are registered; default a new one. Registering a second `Metrics` in the
            same registry raises `ValueError`.
        process: also expose the `process_*` and the interpreter's series.
    """

    def __init__(self, registry: CollectorRegistry | None = None, *, process: bool = False) -> None:
        # auto_describe is off in a fresh registry; collectors computed at scrape describe themselves.
        self.registry: Final = registry if registry is not None else CollectorRegistry()
        self._series: list[Series] = []
        counter, gauge, histogram = self._counter, self._gauge, self._histogram
        self.reconciles = counter(
            "controller_runtime_reconcile_total",
            ["controller", "result"],
            "Reconciles that ended, by result.",
        )
        self.reconcile_errors = counter(
            "controller_runtime_reconcile_errors_total", ["controller"], "Reconciles that failed."
        )
        self.terminal_errors = counter(
            "controller_runtime_terminal_reconcile_errors_total",
            ["controller"],
            "Reconciles that failed in a way that a retry cannot mend.",
        )
        self.panics = counter(
            "controller_runtime_reconcile_panics_total",
            ["controller"],
            "Reconciles that ended in an exception nobody expected.",
        )
        self.reconcile_timeouts = counter(
            "controller_runtime_reconcile_timeouts_total",
            ["controller"],
            "Reconciles that ran past their time limit.",
        )
        self.reconcile_time = histogram(
            "controller_runtime_reconcile_time_seconds",
            ["controller"],
            "Duration of a reconcile.",
            RECONCILE_TIME_BUCKETS,
        )
        self.max_concurrent = gauge(
            "controller_runtime_max_concurrent_reconciles",
            ["controller"],
            "Number of workers of a controller.",
        )
        self.active_workers = gauge(
            "controller_runtime_active_workers", ["controller"], "Workers that are reconciling now."
        )
        self.webhook_requests = counter(
            "controller_runtime_webhook_requests_total",
            ["webhook", "code"],
            "Admission requests, by path and HTTP code.",
        )
        self.webhook_latency = histogram(
            "controller_runtime_webhook_latency_seconds",
            ["webhook"],
            "Duration of an admission request.",
            RECONCILE_TIME_BUCKETS,
        )
        self.webhook_in_flight = gauge(
            "controller_runtime_webhook_requests_in_flight",
            ["webhook"],
            "Admission requests being answered now.",
        )
        self.rest_requests = counter(
            "rest_client_requests_total",
            ["code", "method", "host"],
            "Requests to the API server; the code is <error> when there was no answer.",
        )
        self.rest_duration = histogram(
            "rest_client_request_duration_seconds",
            ["verb", "host"],
            "Duration of a request to the API server.",
            REQUEST_DURATION_BUCKETS,
        )
        self.rest_retries = counter(
            "rest_client_request_retries_total",
            ["code", "verb", "host"],
            "Requests to the API server that were repeated.",
        )
        self.leader = gauge(
            "leader_election_master_status", ["name"], "1 while this process is the leader, else 0."
        )
        self.thread_failures = counter(
            "captf_runtime_thread_failures_total",
            ["component"],
            "Exceptions that left the main function of a thread.",
        )
        self.watch_idle = counter(
            "captf_runtime_watch_idle_total", ["kind"], "Watches closed because nothing came through them."
        )
        self.handler_failures = counter(
            "captf_runtime_handler_failures_total",
            ["kind"],
            "Exceptions raised by event handlers, predicates, indexers and transforms.",
        )
        self.events_dropped = counter(
            "captf_runtime_events_dropped_total", ["reason"], "Events that were not written, by reason."
        )
        self.informer_objects = gauge("captf_runtime_informer_objects", ["kind"], "Objects in the store.")
        self.informer_synced = gauge(
            "captf_runtime_informer_synced", ["kind"], "1 once the first list has been handled."
        )
        self.informer_last_event = gauge(
            "captf_runtime_informer_last_event_seconds",
            ["kind"],
            "Unix time of the last event that came through the watch.",
        )
        self.informer_relists = counter(
            "captf_runtime_informer_relists_total", ["kind"], "Lists after the first."
        )
        self.informer_reconnects = counter(
            "captf_runtime_informer_reconnects_total", ["kind"], "Watches opened after the first."
        )
        self.informer_decode_errors = counter(
            "captf_runtime_informer_decode_errors_total", ["kind"], "Watch lines that were no event."
        )
        self.tallies: list[Tally] = []
        for series in (self.reconciles, self.reconcile_time):
            self.registry.unregister(series)
            self.registry.register(_WithTallies(series, self.tallies))
        self._queues = _QueueCollector()
        self.registry.register(self._queues)
        if process:
            ProcessCollector(registry=self.registry)
            PlatformCollector(registry=self.registry)
            GCCollector(registry=self.registry)

    def add_queue(self, name: str, read: Callable[[], QueueStats]) -> None:
        """Expose a queue under a name (the controller's).

        Raises:
            ValueError: the name is taken.
        """
        if name in self._queues.readers:
            raise ValueError(f"name: a queue named {name!r} is already exposed")
        self._queues.readers[name] = read

    def remove_queue(self, name: str) -> None:
        """Stop exposing a queue; unknown names are fine."""
        self._queues.readers.pop(name, None)

    def exposition(self) -> bytes:
        """All series of the registry in the text format, see `CONTENT_TYPE`."""
        return generate_latest(_WithoutCreated(self.registry))

    def _counter(self, name: str, labels: list[str], help: str) -> Counter:
        self._series.append(Series(name, "counter", tuple(labels), help))
        return Counter(name, help, labels, registry=self.registry)

    def _gauge(self, name: str, labels: list[str], help: str) -> Gauge:
        self._series.append(Series(name, "gauge", tuple(labels), help))
        return Gauge(name, help, labels, registry=self.registry)

    def _histogram(self, name: str, labels: list[str], help: str, buckets: tuple[float, ...]) -> Histogram:
        self._series.append(Series(name, "histogram", tuple(labels), help, buckets))
        return Histogram(name, help, labels, registry=self.registry, buckets=buckets)


class _WithoutCreated(CollectorRegistry):
    """A view of a registry without the creation times that the client library adds to counters.

    They double the number of series, and nothing reads them. The client library's own switch would act on
    the whole process.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        super().__init__()
        self._registry = registry

    def collect(self) -> Iterator[Metric]:
        for metric in self._registry.collect():
            if metric.type in ("counter", "histogram", "summary"):
                metric.samples = [sample for sample in metric.samples if not sample.name.endswith("_created")]
            yield metric


class _WithTallies(Collector):
    def __init__(self, series: Collector, tallies: list[Tally]) -> None:
        self._series = series
        self._tallies = tallies

    def collect(self) -> Iterator[Metric]:
        (family,) = self._series.collect()
        for tally in map(copy, self._tallies):
            for place, sample in enumerate(family.samples):
                labels = (sample.labels["controller"], sample.labels.get("result", "success"))
                if labels == (tally.controller, "success") and not sample.name.endswith("_created"):
                    more = tally.seconds if sample.name.endswith("_sum") else tally.count
                    family.samples[place] = sample._replace(value=sample.value + more)
        yield family

    describe = collect


class _QueueCollector(Collector):
    """Computes the series of all queues at the moment of the scrape."""

    def __init__(self) -> None:
        self.readers: dict[str, Callable[[], QueueStats]] = {}

    def collect(self) -> Iterator[Metric]:
        queues = {name: read() for name, read in self.readers.copy().items()}
        for field, series in _OF_QUEUES.items():
            family = _FAMILIES[series.type](series.name, series.help, labels=series.labels)
            for name, stats in queues.items():
                value = getattr(stats, field)
                if isinstance(value, DurationCounts):
                    buckets = zip([*map(repr, series.buckets), "+Inf"], accumulate(value.counts), strict=True)
                    family.add_metric([name, name], list(buckets), value.total)
                elif isinstance(value, Mapping):
                    for priority, depth in sorted(value.items()):
                        family.add_metric([name, str(priority)], depth)
                else:
                    family.add_metric([name, name], value)
            yield family

    describe = collect


SERIES: Final = (*Metrics()._series, *_OF_QUEUES.values())
"""Every series of the library."""
