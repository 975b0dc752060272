"""How long chaos lasts: a fixed profile for every build, longer ones by the environment.

`CAPTF_CHAOS_EXAMPLES` is the number of stories that each test tells, `CAPTF_CHAOS_STEPS` the length of a story
of the state machine; `CAPTF_CHAOS_SEED=random` tells other stories than the fixed ones. A story that failed
says how to tell it again.
"""

from __future__ import annotations

import os

from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st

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
#: Seconds by which each informer trails the server: within and beyond what a pass waits for its own write.
lags = st.fixed_dictionaries(dict.fromkeys(WATCHED, st.sampled_from([0, 1, 3, 8])))


def chaos_profile(examples: int, steps: int = 30) -> settings:
    """The settings of one chaos test, with its number of stories in CI; elsewhere it tells half as many."""
    if not os.environ.get("CI"):
        examples //= 2
    return settings(
        max_examples=int(os.environ.get("CAPTF_CHAOS_EXAMPLES", str(examples))),
        stateful_step_count=int(os.environ.get("CAPTF_CHAOS_STEPS", str(steps))),
        derandomize=os.environ.get("CAPTF_CHAOS_SEED", "fixed") != "random",
        database=None,
        deadline=None,
        print_blob=True,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        phases=(Phase.explicit, Phase.generate, Phase.shrink),
    )
