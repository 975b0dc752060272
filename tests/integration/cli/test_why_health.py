"""``captf why`` reports the problems of a machine that its conditions Ready and InfrastructureHealthy do not show."""

from __future__ import annotations

import pytest
from tests.integration.cli.checks import start_check
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_runtime.objects import name_of


def test_health_stays_unverified_while_a_failed_check_is_repeated(
    captf: CommandLine, machine_case: Case
) -> None:
    case = machine_case
    case.provision()
    unverified = f"The health is unverified since {case.status['lastRefresh']}"
    start_check(case, "drift")
    assert captf.why(case)["healthy"]
    case.end("failed", tail="Error: connection refused")
    case.settle()
    start_check(case, "drift")
    assert case.status_and_reason("DriftJobSucceeded") == "Unknown/DriftJobRunning"
    (finding,) = captf.why(case)["findings"]
    assert f"Error: connection refused\n{unverified}" in finding["message"]
    case.end()
    case.settle()
    assert captf.why(case)["healthy"]


def test_drift_names_its_first_resources_and_the_job_that_found_it(captf: CommandLine, case: Case) -> None:
    case.provision()
    start_check(case, "drift")
    job = name_of(case.job("drift"))
    case.end(drift={"update": 30, "resources": ["a.a", "a.b", "a.c", "a.d"]})
    case.settle()
    assert case.message("DriftDetected").endswith("(a.a, a.b, a.c and 27 more)")
    start_check(case, "refresh")
    case.end()
    case.settle()
    assert f"kubectl logs -n {TEAM} job/{job} -c source" in captf.commands(case)


@pytest.mark.parametrize(
    ("change", "shared"),
    [
        ({}, True),
        ({"status": {"conditions": []}}, True),
        ({"metadata": {"labels": {"cluster.x-k8s.io/cluster-name": "other"}}}, False),
    ],
    ids=["healthy", "not healthy", "in another cluster"],
)
def test_provider_id_is_shared_only_with_a_machine_of_the_cluster(
    captf: CommandLine, machine_case: Case, change: dict[str, object], shared: bool
) -> None:
    harness = machine_case.harness
    machine_case.provision()
    harness.provisioned("TerraformMachine", "twin")
    harness.client.patch(
        TERRAFORM_MACHINE, "twin", change, TEAM, subresource="status" if "status" in change else ""
    )
    codes = [finding["code"] for finding in captf.why(machine_case)["findings"]]
    assert codes == (["SharedInstance"] if shared else [])
