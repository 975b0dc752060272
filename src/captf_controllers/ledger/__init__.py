"""The ledger: what an object has applied, with which values, and whether an apply is unfinished.

A move, a restore or a terminating namespace can lose the status, the Jobs or any Secret. These facts are therefore
stored in several copies. This package is the only code that knows the copies.

* `model.Ledger` is the immutable value. Its properties merge the copies into facts.
* `storage.load` reads a ledger, and `storage.store` writes the difference between two ledgers in a crash-safe order.
* `transitions`, `exports` and `status_copies` contain pure functions from one ledger to the next.
* `values.choose_values` chooses the files, image, identity and Job environment of a Job.
* `encoding` maps the ledger to annotations and Secret data. All releases share that format.
"""
