"""A group of the class gets a warning if the cluster autoscaler can erase its data, and a denial if that is new."""

from __future__ import annotations

import pytest
from tests.support.admission_reviews import review
from tests.support.class_clusters import DISKS, autoscaled, cluster, overrides

from captf_controllers.api.annotations import KEEP_DATA
from captf_controllers.api.kinds import CLUSTER
from captf_controllers.capi.vms_class import autoscaler_warnings
from captf_runtime.objects import Object

WORKERS = {"class": "workers"}
STATEFUL = {"class": "stateful"}


@pytest.mark.parametrize(
    "at_risk",
    [
        cluster(workers=STATEFUL | autoscaled() | {"name": "x" * 63}),
        cluster(workers=WORKERS | autoscaled(), machineVariables=DISKS),
        cluster(workers=WORKERS | autoscaled() | overrides(machineVariables=DISKS)),
    ],
)
def test_group_at_risk_gets_one_warning_that_kubectl_shows_whole(at_risk: Object) -> None:
    (warning,) = autoscaler_warnings(at_risk)
    assert "The cluster autoscaler can delete" in warning
    assert len(warning) <= 256


@pytest.mark.parametrize(
    "safe",
    [
        cluster(workers=WORKERS, control_plane={"replicas": 3}, machineVariables=DISKS),
        cluster(workers=WORKERS | autoscaled(), machineVariables={"data_disks_gib": []}),
        cluster(
            workers=WORKERS | autoscaled() | overrides(machineVariables={"cpus": 2}), machineVariables=DISKS
        ),
        cluster(workers=WORKERS | autoscaled()),
        cluster(workers=STATEFUL | autoscaled("3", "3")),
        cluster(workers=STATEFUL | autoscaled(maximum="")),
        # Cluster API rejects these values, but it may call its own webhook second.
        cluster(workers=WORKERS | autoscaled(), machineVariables=4),
        {"metadata": {"name": "prod"}},
    ],
)
def test_other_groups_get_no_warning(safe: Object) -> None:
    assert list(autoscaler_warnings(safe)) == []


EXPOSED = cluster(workers=WORKERS | autoscaled(), machineVariables=DISKS)
CACHE = {"metadata": {"annotations": autoscaled()["metadata"]["annotations"] | {KEEP_DATA: "false"}}}


@pytest.mark.parametrize(
    ("new", "old", "is_denied"),
    [
        (EXPOSED, None, True),
        (EXPOSED, cluster(workers=WORKERS, machineVariables=DISKS), True),
        (EXPOSED, cluster(workers=WORKERS | autoscaled()), True),
        (EXPOSED, cluster(workers=WORKERS | CACHE, machineVariables=DISKS), True),
        (EXPOSED, cluster(workers=WORKERS | autoscaled("2", "9"), machineVariables=DISKS), False),
        (EXPOSED | {"spec": EXPOSED["spec"] | {"paused": True}}, None, False),
        (EXPOSED | {"metadata": {"name": "prod", "labels": {"velero.io/restore-name": "r"}}}, None, False),
        (cluster(workers=WORKERS | CACHE, machineVariables=DISKS), None, False),
        (cluster(workers=STATEFUL | autoscaled()), None, False),
    ],
)
def test_only_a_new_risk_to_data_disks_is_denied(new: Object, old: Object | None, is_denied: bool) -> None:
    assert review(CLUSTER, new, old).allowed != is_denied
