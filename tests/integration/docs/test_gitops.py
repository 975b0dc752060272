"""The documented commands and health checks work for clusters that Flux manages and Velero backs up."""

from __future__ import annotations

import re

import pytest
import yaml
from tests.support.argo_health import argo_health
from tests.support.environment import TEAM, Harness
from tests.support.job_requests import request_of
from tests.support.paths import REPOSITORY
from tests.support.runbooks import examples_of
from tests.support.templates import FLAVORS, generate

from captf_controllers.api import names
from captf_runtime.client import Invalid
from captf_runtime.objects import LEASE, SECRET, Kind, Object, labels_of, name_of

SNIPPET = examples_of(REPOSITORY / "docs/monitoring.md")["flux-health-checks"]
CURRENT = {check["kind"]: check["current"] for check in yaml.safe_load(SNIPPET)["spec"]["healthCheckExprs"]}
PROBE = Kind("test.captf.io", "v1", "HealthProbe", "healthprobes", namespaced=False)


def test_documented_commands_that_set_a_field_name_a_field_manager() -> None:
    sets_a_field = re.compile(r"^[ $]*kubectl (?:patch|annotate|label) (?!job ).*", re.MULTILINE)
    only_removes = re.compile(r"""(?:-|"finalizers":null}}')$""")
    commands = [
        command
        for page in REPOSITORY.glob("docs/*.md")
        for block in re.findall(r"```(?:sh|text)\n(.*?)```", page.read_text(), re.DOTALL)
        for command in sets_a_field.findall(block.replace("\\\n", ""))
        if not only_removes.search(command)
    ]
    assert len(commands) > 10
    assert [command for command in commands if "--field-manager=captf" not in command] == []


def test_velero_skips_everything_that_belongs_to_a_single_run(harness: Harness) -> None:
    def excluded(obj: Object) -> bool:
        return labels_of(obj).get("velero.io/exclude-from-backup") == "true"

    harness.provisioned("TerraformCluster", "x")
    harness.patch("TerraformCluster", "x", {"spec": {"variables": {"size": 2}}})
    harness.settle("TerraformCluster", "x")
    job = harness.running_job("x")
    assert excluded(job)
    assert excluded(job["spec"]["template"])
    assert excluded({"metadata": request_of(job).report_metadata}), "the Secrets of logs and plan diffs"
    assert {
        excluded(lease) for lease in harness.client.list(LEASE, TEAM, label_selector="captf.io/lease")
    } == {True}
    skipped = [name_of(secret) for secret in harness.client.list(SECRET, TEAM) if excluded(secret)]
    assert skipped == [names.per_run_secret(name_of(job))], "the state and the inputs are backed up"


def probe_definition() -> Object:
    """Return a CRD that accepts an object only if the documented expression is true, as the API server's CEL says."""
    text = {"type": "string", "maxLength": 64}
    condition = {"type": "object", "properties": {"type": text, "status": text}}
    status = {
        "type": "object",
        "properties": {"phase": text, "conditions": {"type": "array", "maxItems": 32, "items": condition}},
    }
    checked = {
        kind: status | {"x-kubernetes-validations": [{"rule": rule.replace("status.", "self.")}]}
        for kind, rule in CURRENT.items()
    }
    schema = {"openAPIV3Schema": {"type": "object", "properties": checked}}
    return {
        "metadata": {"name": f"{PROBE.plural}.{PROBE.group}"},
        "spec": {
            "group": PROBE.group,
            "scope": "Cluster",
            "names": {"kind": PROBE.kind, "plural": PROBE.plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


def statuses(failing: str, *, has_pool: bool) -> dict[str, Object]:
    """Return the statuses that Cluster API writes while the machines of the "control plane" or the "workers" fail.

    The phases of a Cluster and a MachineDeployment do not change, and a Cluster's conditions ignore MachinePools.
    """

    def status(phase: str, **conditions: bool) -> Object:
        items = [{"type": name, "status": str(value)} for name, value in conditions.items()]
        return {"phase": phase, "conditions": items}

    workers = failing != "workers"
    return {
        "Cluster": status(
            "Provisioned",
            Available=True,
            ControlPlaneMachinesReady=failing != "control plane",
            WorkerMachinesReady=workers or has_pool,
        ),
        "MachineDeployment": status("Running", Available=True, MachinesReady=workers, MachinesUpToDate=True),
        "MachinePool": status("Running" if workers else "ScalingUp"),
    }


@pytest.mark.real_apiserver
def test_objects_of_each_template_are_healthy_only_if_all_machines_work(harness: Harness) -> None:
    def is_current(kind: str, status: Object) -> bool:
        try:
            harness.client.create(PROBE, {"metadata": {"name": "probe"}, kind: status}, dry_run=True)
        except Invalid as error:
            if "failed rule" not in str(error):
                raise
            return False
        return True

    def is_healthy(obj: Object, status: Object) -> bool:
        stored = obj | {"metadata": {"generation": 1}, "status": status | {"observedGeneration": 1}}
        for_argo = argo_health(stored) == "Healthy"
        assert is_current(obj["kind"], status) == for_argo
        return for_argo

    harness.server.apply_definition(probe_definition())
    for flavor in FLAVORS:
        in_git = {obj["kind"]: obj for obj in generate(flavor, {})}
        for failing in ("", "control plane", "workers"):
            reported = statuses(failing, has_pool="MachinePool" in in_git)
            results = [is_healthy(in_git[kind], reported[kind]) for kind in in_git.keys() & reported]
            assert all(results) == (not failing), (flavor, failing)
        assert not any(is_healthy(in_git[kind], {}) for kind in in_git.keys() & CURRENT)
