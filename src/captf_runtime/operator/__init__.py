"""The high-level API: build a complete operator from decorated functions.

An `Operator` collects the handlers of one or more kinds. From their declarations it derives the controllers, the
webhooks, the RBAC rules and the installation manifests. Each handler gets a `Run`, through which it reads and applies
objects and reports its result. See docs/first-controller.md.

## Status writes in detail

docs/operator.md has the usual cases. These rules cover the rare ones.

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

## Removing conditions

If the status type declares `conditions`, a returned list removes conditions by these rules:

- A new list removes only the conditions that the reconcile handler returned earlier. Conditions from other controllers
  or from `set_condition` are preserved.
- Their types are recorded in `status.returnedConditions`, a field that `manifests` adds to the CRD. If the CRD lacks
  the field, the first reconcile after a restart cannot remove a condition. Return it as `False` instead.
- An edited copy of the stored list, such as `obj.conditions.without("Degraded").items`, replaces the stored list. The
  operator recognizes a copy by its unchanged `Ready` entry.
"""

from captf_runtime.operator.operator import Operator
from captf_runtime.operator.run import Run

__all__ = ["Operator", "Run"]
