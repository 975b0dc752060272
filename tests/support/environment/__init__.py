"""A test environment that runs CAPTF's reconcilers against the fake API server, on a virtual clock.

Example::

    with Harness() as harness:
        harness.provisioned("TerraformMachine", "m1")   # Create and apply the machine.
        harness.delete("TerraformMachine", "m1")
        harness.reconcile("TerraformMachine", "m1")     # Start the destroy Job.
        harness.finish_job(harness.running_job("m1"))     # The destroy succeeds.
        harness.settle("TerraformMachine", "m1")

``Harness`` inherits its methods from the modules ``objects``, ``states``, ``jobs`` and ``leases``.

Guarantees:

- Each reconcile is one synchronous call and Jobs end only when the test ends them, so the test controls the order.
- The cache lags only if the test asks for that with ``cache.lag``.
- Every request reaches the server, where the test can read the request log and inject faults.
"""

from tests.support.environment.defaults import (
    DIGEST,
    FOREIGN_FINALIZER,
    HEALTHY,
    IDENTITY,
    IMAGE,
    KINDS,
    OPERATOR,
    OUTPUTS,
    RUNNER_IMAGE,
    TEAM,
)
from tests.support.environment.harness import Checkpoint, Harness, SkippingClock
from tests.support.environment.jobs import Outcome
from tests.support.environment.objects import secret
from tests.support.environment.observers import Crash

__all__ = [
    "DIGEST",
    "FOREIGN_FINALIZER",
    "HEALTHY",
    "IDENTITY",
    "IMAGE",
    "KINDS",
    "OPERATOR",
    "OUTPUTS",
    "RUNNER_IMAGE",
    "TEAM",
    "Checkpoint",
    "Crash",
    "Harness",
    "Outcome",
    "SkippingClock",
    "secret",
]
