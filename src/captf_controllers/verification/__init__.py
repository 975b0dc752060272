"""Establishes whether a Job's access can see the resources, so that "not found" may count as deleted.

CAPTF cannot know which key selects which cloud account or region. A machine whose VM was deleted finds nothing, exactly
like a machine with a key of another account. After a rotation, the two cases are distinguished as follows:

1. A Job with the new key misses resources and stops (`runner.plan.not_found_verification`).
2. The manager requests a refresh of up to three other objects (`blocked_jobs`, `candidates`, `witnesses`).
3. A Job that finds a resource of every type is a *witness*, and the cluster accepts its key (`results`, `accepted`).
4. That ends the backoff of the first Job. Its next attempt receives the accepted key (`requests`, `protocol`).

A first apply has nothing to miss, so it starts at step 2 and waits for at most two minutes (`first_apply`).

Assumes: both objects share an identity, a Job environment and an account group (`account_groups`).
"""
