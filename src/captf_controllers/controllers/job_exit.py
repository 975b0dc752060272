"""Builds the controller that marks a Job as succeeded when its pod's containers exit. See `jobs.exits`."""

from __future__ import annotations

from captf_controllers.controllers.setup import JOB_SELECTOR, Caches
from captf_controllers.jobs.exits import (
    MARKED_OPERATIONS,
    UNFINISHED_PODS,
    exited_successfully,
    mark_if_succeeded,
)
from captf_controllers.reconcile.environment import Environment
from captf_runtime.cache import Cache, Deleted, Event
from captf_runtime.controller import Context, Controller, Request, Watch, enqueue_owner
from captf_runtime.objects import JOB, POD


def job_exit_controller(env: Environment, caches: Caches, pods: Cache) -> Controller:
    """Build the controller.

    Args:
        pods: an empty cache. It must not be one of `caches`, because it holds only unfinished pods, and a
            reconcile would treat that list as complete.
    """

    def mark(ctx: Context, request: Request) -> None:
        client, now = env.api.bind(ctx), env.clock.now()
        mark_if_succeeded(
            client, caches.main, pods, request.namespace, request.name, now, env.options.watch_filter
        )

    def has_exited(event: Event) -> bool:
        return not isinstance(event, Deleted) and exited_successfully(event.obj.decode())

    selector = f"{JOB_SELECTOR},{MARKED_OPERATIONS}"
    options = caches.options(POD) | {"label_selector": selector, "field_selector": UNFINISHED_PODS}
    return caches.controller(
        JOB,
        "job-exit",
        reconciler=mark,
        watches=[Watch(POD, enqueue_owner(JOB), [has_exited], cache=pods, options=options)],
        predicates=[lambda event: False],
    )
