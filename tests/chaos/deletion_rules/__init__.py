"""The promises of docs/deletion.md as invariants, with one module for each of its five topics.

Each check runs after every reconcile, and raises AssertionError. Some say what a reconcile must never do. The others
say what a deletion must not wait for. No check calls the code that it judges.
"""

from tests.chaos.deletion_rules import cleanup, destroy, holds, retain, terminating_namespace

DELETION_RULES = [*retain.RULES, *holds.RULES, *terminating_namespace.RULES, *destroy.RULES, *cleanup.RULES]
