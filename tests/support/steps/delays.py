"""The requeue delays that scenarios expect, and the times that they wait, in seconds.

The values are not imported from the controller, so that an accidental change there fails a test.
"""

#: The reconcile continues almost at once, for example after a conflict.
IMMEDIATE = 1
#: The reconcile waits for something that ends soon, such as a lagging cache or the release of a run lease.
LAG = 5
#: The object waits for a Job slot. The controller adds jitter.
JOB_SLOT = 15
#: The object waits for credentials, a lease, its owner or its dependents.
BLOCKED = 30
#: A Job is running, or the object is held.
POLL = 60
#: No Job can start until a user changes something.
NEEDS_USER = 600

#: The backoff after one failed Job, after two, and its upper limit.
FIRST_BACKOFF = 60
SECOND_BACKOFF = 120
MAX_BACKOFF = 600

#: Longer than the first backoff, and than the grace periods for a lease without a Job and a Job without a Secret.
OVER_A_MINUTE = 61
#: The default interval between drift checks, before jitter.
DRIFT_INTERVAL = 1800
