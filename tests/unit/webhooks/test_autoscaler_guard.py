"""Each condition of the guard that keeps groups with data disks from the cluster autoscaler."""

from __future__ import annotations

from functools import reduce
from typing import Any

import pytest
from tests.support.admission_reviews import DELETING
from tests.support.class_clusters import DISKS, autoscaled, cluster
from tests.support.memory_api import MemoryApi

from captf_controllers.api.annotations import ALLOW_DELETION, SKIP_REMEDIATION
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    MACHINE_DEPLOYMENT,
    MACHINE_POOL,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    TERRAFORM_MACHINE_TEMPLATE,
)
from captf_controllers.api.labels import DEPLOYMENT_NAME
from captf_controllers.observe.exemptions import HAS_DATA
from captf_controllers.webhooks.autoscaler import (
    check_group,
    check_infrastructure,
    check_topology,
    gets_data_disks,
)
from captf_runtime.clock import SYSTEM_CLOCK
from captf_runtime.objects import Object
from captf_runtime.testing.fake.objects import merge

AUTOSCALED = autoscaled()
OVERRIDDEN = {"metadata": {"annotations": {ALLOW_DELETION: "true"}}}
RESTORED = {"metadata": {"labels": {"velero.io/restore-name": "a"}}}
OF_TOPOLOGY = {"metadata": {"labels": {"topology.cluster.x-k8s.io/owned": ""}}}
PAUSED = {"spec": {"paused": True}}
IN_PAUSED_CLUSTER = {"spec": {"clusterName": "paused"}}
#: The group of this name has a Machine with data disks, whatever its template is.
WITH_DATA = {"metadata": {"name": "stateful"}}


def named(name: str, *patches: Object) -> Object:
    return reduce(merge, patches, {"metadata": {"name": name, "namespace": "team-a"}})


def template(name: str, variables: Object) -> Object:
    return named(name, {"spec": {"template": {"spec": {"variables": variables}}}})


def group(template_name: str, *patches: Object, kind: str = TERRAFORM_MACHINE_TEMPLATE.kind) -> Object:
    machine = {"infrastructureRef": {"kind": kind, "name": template_name}}
    return named("workers", {"spec": {"template": {"spec": machine}}}, *patches)


@pytest.fixture
def api() -> Any:
    api = MemoryApi(SYSTEM_CLOCK)
    for name, variables in (("plain", {}), ("disks", DISKS), ("more-disks", DISKS)):
        api.put(TERRAFORM_MACHINE_TEMPLATE, template(name, variables))
    api.put(CLUSTER, named("paused", PAUSED))
    marks = {"labels": {DEPLOYMENT_NAME: "stateful"}, "annotations": {SKIP_REMEDIATION: HAS_DATA}}
    api.put(MACHINE, named("db", {"metadata": marks}))
    return api


AT_RISK = cluster(workers=AUTOSCALED, machineVariables=DISKS)


@pytest.mark.parametrize(
    ("old", "patch", "is_denied"),
    [
        (None, {}, True),
        (AT_RISK, {}, False),
        *((None, patch, False) for patch in (PAUSED, RESTORED)),
        *((cluster(), patch, True) for patch in (PAUSED, RESTORED)),
        *((cluster(), patch, False) for patch in (OVERRIDDEN, DELETING)),
    ],
)
def test_topology_cannot_add_an_autoscaled_group_with_disks(
    old: Object | None, patch: Object, is_denied: bool
) -> None:
    assert bool(check_topology(merge(AT_RISK, patch), old)) == is_denied


@pytest.mark.parametrize(
    ("old", "new", "is_denied"),
    [
        (None, group("disks"), False),
        (None, group("plain", AUTOSCALED), False),
        (None, group("disks", AUTOSCALED), True),
        (None, group("disks", AUTOSCALED, OF_TOPOLOGY), False),
        (None, group("disks", AUTOSCALED, IN_PAUSED_CLUSTER), False),
        (group("disks"), group("disks", AUTOSCALED, IN_PAUSED_CLUSTER), True),
        (group("disks"), group("plain", AUTOSCALED), True),
        (group("plain"), group("plain", AUTOSCALED, WITH_DATA), True),
        (group("plain", AUTOSCALED), group("disks", AUTOSCALED), True),
        (group("disks", AUTOSCALED), group("more-disks", AUTOSCALED), False),
    ],
)
def test_group_is_denied_only_for_a_new_risk(
    api: Any, old: Object | None, new: Object, is_denied: bool
) -> None:
    assert bool(check_group(MACHINE_DEPLOYMENT, api, new, old)) == is_denied


def test_scaling_an_autoscaled_group_needs_no_lookup(api: Any) -> None:
    scaled = group("disks", AUTOSCALED)
    assert (check_group(MACHINE_DEPLOYMENT, api, scaled, scaled), api.requests) == ([], [])


@pytest.mark.parametrize(
    ("stored", "is_update", "patch", "is_denied"),
    [
        (group("new", AUTOSCALED), False, {}, True),
        (group("new", AUTOSCALED), False, OVERRIDDEN, False),
        (group("new"), False, {}, False),
        (group("other", AUTOSCALED), False, {}, False),
        (group("new", AUTOSCALED, kind="DockerMachineTemplate"), False, {}, False),
        (group("new", AUTOSCALED, OVERRIDDEN), False, {}, False),
        (group("new", AUTOSCALED, WITH_DATA), False, {}, False),
        (group("new", AUTOSCALED, IN_PAUSED_CLUSTER), False, {}, False),
        (group("new", AUTOSCALED, IN_PAUSED_CLUSTER), True, {}, True),
    ],
)
def test_template_of_an_autoscaled_group_cannot_get_disks(
    api: Any, stored: Object, is_update: bool, patch: Object, is_denied: bool
) -> None:
    api.put(MACHINE_DEPLOYMENT, stored)
    new, old = merge(template("new", DISKS), patch), template("new", {}) if is_update else None
    assert bool(check_infrastructure(TERRAFORM_MACHINE_TEMPLATE, api, new, old)) == is_denied


def test_autoscaled_pool_cannot_get_disks(api: Any) -> None:
    api.put(MACHINE_POOL, group("new", AUTOSCALED, kind=TERRAFORM_MACHINE_POOL.kind))
    assert check_infrastructure(TERRAFORM_MACHINE_POOL, api, named("new"), named("new"))


def test_only_the_first_disks_of_a_template_or_of_a_pool_with_machines_count() -> None:
    with_machines = {"spec": {"machinePoolMachines": True}}
    with_disks = {"spec": {"variables": DISKS}}
    pool = merge(with_machines, with_disks)
    assert gets_data_disks(TERRAFORM_MACHINE_TEMPLATE, template("new", DISKS), None)
    assert gets_data_disks(TERRAFORM_MACHINE_POOL, pool, with_machines)
    assert not gets_data_disks(TERRAFORM_MACHINE_POOL, pool, pool)
    assert not any(gets_data_disks(TERRAFORM_MACHINE_POOL, new, None) for new in (with_machines, with_disks))
    assert not gets_data_disks(TERRAFORM_MACHINE, pool, None)
