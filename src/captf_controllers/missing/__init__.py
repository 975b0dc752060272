"""The manager's part of the rule for "not found" in docs/missing-resources.md. `runner.missing` has the rest.

Terraform treats a resource that it cannot find as deleted. The cause may also be a migration, a fault of the platform,
or a wrong account or region. A Job therefore lists such a resource in the state, where it stays until it is released.

* `release` is the table that decides. `situation` collects its facts, and `check_series` counts a pool's checks.
* `settings` and `tested_credentials` show whether a Job has a doubt. `credential_tests` asks for a test.
* `requests` passes all of that to a Job, and `explanation` describes the verdicts to users.
"""
