"""The high-level API: build a complete operator from decorated functions.

An `Operator` collects the handlers of one or more kinds. From their declarations it derives the controllers, the
webhooks, the RBAC rules and the installation manifests. Each handler gets a `Run`, through which it reads and applies
objects and reports its result. See docs/first-controller.md.

docs/operator.md has the usual cases. The following rules cover the rare ones.

## Merging a status

The fields that differ between the given and the returned status are stored, even if the object has changed meanwhile.
An omitted field equals its default in this comparison. All other fields keep their stored value, and so do fields that
the status type does not declare.

An entry of a list is identified by its `name` if the handler saw exactly one entry of that name, and otherwise by its
content. If the merged list is invalid, for example too long, that is a conflict too.

Whether the operator merges depends on the other writer:

1. **Changes from outside the operator are merged.** These come from other processes, including the previous leader, and
   from clients that you create.
2. **The operator's own handlers replace each other's values,** even if the response to the earlier write was lost. If
   that drops an entry which the handler never saw, the event is recorded. There are two exceptions, which are merged:
    - The writes of an object's daemons are merged with each other.
    - A reconcile handler's result is merged with the writes of other objects' handlers.
3. **Another handler's write with `optimistic_lock=True` is always merged.** It wins a conflict, except against a
   daemon's new value.

These are the results for one field. "Event" is `StatusOverwritten`.

| Handler | Saw | Stored meanwhile | By | Returns | Result |
| --- | --- | --- | --- | --- | --- |
| Reconcile | `[a]` | `[a,b]` | Another process | `[c]` | `[c,b]` |
| Reconcile | `x` | `y` | Another process | `z` | `z`, event |
| Reconcile | `x` | `y` | Another object's handler, locked | `z` | `y`, event |
| Reconcile | `[a]` | `[a,b]` | A daemon | `[c]` | `[c]`, event |
| Daemon | `[a]` | `[a,b]` | A daemon | `[c]` | `[c,b]` |
| Reconcile, copying | `old` | `new` | Its `run.client` | `old` | `new` |
| Reconcile, with a delay | `Synced` | `Syncing` | Its `run.client` | `Synced` | `Synced`, after a second run |

## A failed `run.update_status`

1. The call repeats the write at once. If that succeeds, the handler continues normally.
2. Otherwise the call raises the error, so the handler's next statement does not run. The operator keeps repeating the
   write.
3. The handler's retry waits up to 15 seconds for that write. If the value is stored by then, the handler sees it. If
   not, the handler runs without it. Only a finalize handler sees a value that is not stored yet.

## Status writes in detail

- **A daemon reads its object again.** After it has read the entries of other handlers with `run.get`, its next status
  replaces them.
- **A handler has called `run.update_status`.** Each later status of that call of the handler, or of that daemon,
  restores the fields that it wrote earlier. It does not if other writers only added entries, or used a lock.
- **A handler writes a field with `run.client`, and returns the value that it was given.** That looks like a copy of its
  status, so the written value stays, and a new ID is not lost. But the handler may have assigned the old value, as in
  `Done`, `Running`, `Done`. In that case a reconcile handler runs once more, and can replace the written value. If it
  has called `run.requeue_after`, that run waits for the delay, unless the returned value cannot be a copy. That is true
  of a string that the handler has assigned, but not of an enum member, a `Literal` or a small number.
- **A JSON patch or an apply through `run.client` fails, but may have been stored.** The next change of the status
  counts as that write.

## A CRD without the status subresource

The operator patches the object itself, which takes a second request. Each write raises `metadata.generation`, so only
a change of `spec` counts as a new generation. A JSON patch through `run.client` counts as another writer's.

## Removing conditions

If the status type declares `conditions`, a returned list removes conditions by these rules:

- A new list removes only the conditions that the reconcile handler returned earlier. Conditions from other controllers
  or from `set_condition` are preserved.
- Their types are recorded in `status.returnedConditions`, a field that `manifests` adds to the CRD. If the CRD lacks
  the field, the first reconcile after a restart cannot remove a condition. Return it as `False` instead.
- An edited copy of the stored list, such as `obj.conditions.without("Degraded").items`, replaces the stored list. The
  operator recognizes a copy by its unchanged `Ready` entry.

## Startup and skipped namespaces

The operator starts with a consistent list of each kind, so no handler sees a value that was replaced before the start.
If the API server lags behind etcd, the start waits.

A namespace in `watch_namespaces` that is missing or forbidden at startup is skipped if the kind can be listed in
another one. A `run.list` that covers it raises `ReconcileError`. With `get` on `namespaces` in `cluster_rbac_rules`, a
missing one counts as empty. Each such read then asks the API server whether the namespace is still missing, and raises
`ReconcileError` with the API error if that request fails. Once the namespace exists, reads raise `ReconcileError` until
the operator has listed it.
"""

from captf_runtime.operator.operator import Operator
from captf_runtime.operator.run import Run

__all__ = ["Operator", "Run"]
