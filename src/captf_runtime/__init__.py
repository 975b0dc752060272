"""A library for writing Kubernetes controllers and operators in Python.

Start with `Operator`, which builds a complete operator from decorated functions. It is made of lower-level parts that
can also be used directly:

* `Client` calls the API server, and `Cache` keeps watched objects in memory.
* `Controller` turns watch events into reconcile requests. `Watch`, event handlers and predicates select the events.
* `Manager` runs controllers, caches, servers and leader election together.
* `Recorder` records Kubernetes events, and `WebhookServer` serves admission and conversion webhooks.

`captf_runtime.resources` defines custom resources as Python types. `captf_runtime.testing` provides API servers and a
virtual clock for tests. Each name and submodule is imported on first use, so importing this package is cheap.
"""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from captf_runtime.cache import Cache
    from captf_runtime.client import Client
    from captf_runtime.clock import Clock, SystemClock
    from captf_runtime.controller import (
        Channel,
        Context,
        Controller,
        ReconcileError,
        Reconciler,
        Request,
        Result,
        TerminalError,
        Watch,
        enqueue_mapped,
        enqueue_own,
        enqueue_owner,
    )
    from captf_runtime.election import ElectionTimes, NotLeader
    from captf_runtime.events import Recorder
    from captf_runtime.manager import LeaderElectionConfig, Manager
    from captf_runtime.metrics import Metrics
    from captf_runtime.objects import Kind, Object
    from captf_runtime.operator import Operator, Run
    from captf_runtime.webhook import AdmissionRequest, AdmissionResponse, WebhookServer

_EXPORTS = {
    "cache": ("Cache",),
    "client": ("Client",),
    "clock": ("Clock", "SystemClock"),
    "controller": (
        "Channel",
        "Context",
        "Controller",
        "ReconcileError",
        "Reconciler",
        "Request",
        "Result",
        "TerminalError",
        "Watch",
        "enqueue_mapped",
        "enqueue_own",
        "enqueue_owner",
    ),
    "election": ("ElectionTimes", "NotLeader"),
    "events": ("Recorder",),
    "manager": ("LeaderElectionConfig", "Manager"),
    "metrics": ("Metrics",),
    "objects": ("Kind", "Object"),
    "operator": ("Operator", "Run"),
    "webhook": ("AdmissionRequest", "AdmissionResponse", "WebhookServer"),
}
_MODULE_OF = {name: module for module, names in _EXPORTS.items() for name in names}

__all__ = [
    "AdmissionRequest",
    "AdmissionResponse",
    "Cache",
    "Channel",
    "Client",
    "Clock",
    "Context",
    "Controller",
    "ElectionTimes",
    "Kind",
    "LeaderElectionConfig",
    "Manager",
    "Metrics",
    "NotLeader",
    "Object",
    "Operator",
    "ReconcileError",
    "Reconciler",
    "Recorder",
    "Request",
    "Result",
    "Run",
    "SystemClock",
    "TerminalError",
    "Watch",
    "WebhookServer",
    "enqueue_mapped",
    "enqueue_own",
    "enqueue_owner",
]


def __getattr__(name: str) -> object:
    if name in _MODULE_OF:
        value = getattr(import_module(f".{_MODULE_OF[name]}", __name__), name)
    elif name.isidentifier() and not name.startswith("_") and find_spec(f".{name}", __name__):
        value = import_module(f".{name}", __name__)
    else:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
