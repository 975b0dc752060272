"""Hypothesis settings for the randomized tests. The default profile is deterministic.

Environment variables:

- `CAPTF_CHAOS_EXAMPLES`: the number of examples per test, or per starting point in `test_invariants.py`.
- `CAPTF_CHAOS_STEPS`: the number of steps in one example of the state machine.
- `CAPTF_CHAOS_SEED`: a number or `random`, for other examples than the fixed ones.
- `CAPTF_CHAOS_SHRINK=0`: report a failed example without reducing it.
"""

from __future__ import annotations

import os

from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from tests.support.seeds import seed_of_run

from captf_controllers.api.kinds import ALL_KINDS, OWNER_KINDS
from captf_runtime.objects import (
    CONFIG_MAP,
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
)

_BUILT_IN = CONFIG_MAP, JOB, LEASE, NAMESPACE, POD, ROLE_BINDING, SECRET, SERVICE_ACCOUNT
WATCHED = [
    kind.kind for kind in (*ALL_KINDS, *OWNER_KINDS.values(), *_BUILT_IN) if "Template" not in kind.kind
]
#: The lag of each informer in seconds: both shorter and longer than a reconcile waits to see its own write.
lags = st.fixed_dictionaries(dict.fromkeys(WATCHED, st.sampled_from([0, 1, 3, 8])))


def chaos_profile(examples: int, steps: int = 30) -> settings:
    """Return the settings of one test. It runs `examples` examples in CI, and half as many elsewhere."""
    if not os.environ.get("CI"):
        examples //= 2
    phases = [Phase.explicit, Phase.generate]
    if os.environ.get("CAPTF_CHAOS_SHRINK") != "0":
        phases.append(Phase.shrink)
    return settings(
        max_examples=int(os.environ.get("CAPTF_CHAOS_EXAMPLES", str(examples))),
        stateful_step_count=int(os.environ.get("CAPTF_CHAOS_STEPS", str(steps))),
        derandomize=seed_of_run() is None,
        database=None,
        deadline=None,
        print_blob=True,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        phases=phases,
    )
