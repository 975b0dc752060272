"""The runbooks on deletion and approval quote the real messages and output, and their steps have the stated results.

Run this file with `UPDATE_GOLDEN=1` to regenerate the samples.
"""

from __future__ import annotations

import base64
import inspect
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, CaseNamedProd
from tests.support.environment import IDENTITY, TEAM, Harness, secret
from tests.support.failed_creations import fail_to_create
from tests.support.paths import REPOSITORY
from tests.support.samples import Samples, assert_sample, sample_names
from tests.support.steps import do
from tests.support.vm_states import VM, VOLUME, write_vm_state

from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.runner.protocol.result import ResourceError
from captf_runtime.objects import NAMESPACE, SECRET

RUNBOOKS = REPOSITORY / "docs" / "troubleshooting.md"
DELETION = REPOSITORY / "docs" / "deletion.md"
APPROVALS = REPOSITORY / "docs" / "clusters.md"
REJECTED = "Error: authentication failed: 401 Unauthorized"

Scenario = Callable[[CommandLine, Case], Samples]


def message(captf: CommandLine, case: Case) -> str:
    """Return the title and the message of the first finding of `captf why`."""
    _, finding, *_ = captf.on(case, "why").text.split("\n\n")
    return re.split(r"\n  (?:Ends when|Next attempt)", finding)[0]


def note(captf: CommandLine, case: Case) -> str:
    (found,) = re.findall(r"(?m)^Note: .*", captf.on(case, "why").text)
    return str(found)


def provision_vm(case: Case) -> None:
    case.provision()
    case.advance(60)
    write_vm_state(case)
    case.advance(60)


def fail_destroy(case: Case, error: str, *resources: str) -> None:
    case.settle()
    case.advance(20)
    case.harness.finish_job(
        case.job("destroy"),
        "failed",
        tail=error,
        errors=[ResourceError(*line.split(": ", 1)) for line in resources],
    )
    case.settle()


def fail_on_volume(case: Case) -> None:
    provision_vm(case)
    case.delete()
    fail_destroy(case, "Error: volume is locked", f"{VOLUME}: volume is locked")


def unknown_outcome(captf: CommandLine, case: Case) -> Samples:
    situations.unconfirmed(case)
    yield "outcome-unknown", message(captf, case)


def failed_creation(captf: CommandLine, case: Case) -> Samples:
    case.add()
    fail_to_create(case, VM)
    case.advance(600)
    case.settle()
    case.end()
    case.settle()
    write_vm_state(case)
    yield "failed-creation", note(captf, case)


def resource_is_given_up(captf: CommandLine, case: Case) -> Samples:
    fail_on_volume(case)
    yield "destroy-failed", message(captf, case)
    assert captf.run("state", "rm", "tfm/m1", VOLUME, "--yes", "--no-wait").code == 0
    case.settle()
    assert case.job("destroy")


def left_behind(captf: CommandLine, case: Case) -> Samples:
    situations.left_behind(case)
    yield "left-behind", message(captf, case)


def terminating_namespace(captf: CommandLine, case: Case) -> Samples:
    case = Case(case.harness, "TerraformCluster")
    target = f"{TEAM}-rescue"
    provision_vm(case)
    case.harness.create(NAMESPACE, {"metadata": {"name": target}})
    allowed = {"spec": {"allowedNamespaces": {"list": [TEAM, target], "selector": None}}}
    case.harness.client.patch(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, allowed)
    for step in (do.delete_namespace, do.collect_garbage, do.settle):
        step(case)
    yield "namespace", message(captf, case)
    assert "will be destroyed" in captf.run("rescue", TEAM, "--to", target, "--yes").text


def retain(captf: CommandLine, case: Case) -> Samples:
    provision_vm(case)
    assert captf.on(case, "retain --yes").code == 0
    case.delete(keep=False)
    case.reconcile()
    assert f"{VM} (name m1, ID 4711)" in captf.run("state", "retained").text
    case.harness.add(case.kind, case.name, cluster=case.cluster)
    case.settle()
    yield "retained-found", message(captf, case)


def provision_with_password(case: Case) -> None:
    case.add(variablesFrom=[{"secretRef": {"name": "prod-variables"}}])
    source = secret("prod-variables", {"password": "old-password"})
    source["metadata"]["labels"] = {"captf.io/variables": "true"}
    case.harness.create(SECRET, source, TEAM)
    case.harness.provision(case.kind, case.name)


def change_password(case: Case) -> None:
    data = {"password": base64.b64encode(b"new-password").decode()}
    case.harness.client.patch(SECRET, "prod-variables", {"data": data}, TEAM)


def uses_new_password(case: Case) -> bool:
    case.settle()
    return b"new-password" in case.run_files(case.job("destroy"))["terraform.tfvars.json"]


def password_is_changed_after_the_failure(captf: CommandLine, case: Case) -> Samples:
    provision_with_password(case := CaseNamedProd(case.harness, "TerraformCluster"))
    case.delete()
    fail_destroy(case, REJECTED)
    yield "old-password", message(captf, case)
    change_password(case)
    assert uses_new_password(case)
    assert "uses your corrections" in case.event_messages("DestroyInputsMismatch")[-1]


def password_was_changed_before_the_failure(captf: CommandLine, case: Case) -> Samples:
    provision_with_password(case := CaseNamedProd(case.harness, "TerraformCluster"))
    case.delete()
    change_password(case)
    fail_destroy(case, REJECTED)
    case.advance(60)
    assert not uses_new_password(case)
    yield "ignored", case.event_messages("DestroyInputsMismatch")[-1]
    fail_destroy(case, REJECTED)
    assert " captf.io/use-current=variables.password " in captf.commands(case)[1]
    case.annotate(use_current="variables.password")
    assert uses_new_password(case)


def password_of_a_machine(captf: CommandLine, case: Case) -> Samples:
    provision_with_password(case)
    case.delete()
    fail_destroy(case, REJECTED)
    yield "machine-note", note(captf, case)


def plan_waits(_captf: CommandLine, case: Case) -> Samples:
    case = CaseNamedProd(case.harness, "TerraformCluster")
    case.provision()
    case.spec(source={"image": "example.com/modules/x:v2"})
    case.settle()
    case.end("blocked", plan={"hash": "p2:" + "1" * 64, "delete": 1, "resources": ["noop_server.a (delete)"]})
    case.settle()
    yield "waiting", case.message("ApplyJobSucceeded")


SCENARIOS: dict[Path, tuple[Scenario, ...]] = {
    RUNBOOKS: (
        unknown_outcome,
        failed_creation,
        resource_is_given_up,
        left_behind,
        terminating_namespace,
        retain,
    ),
    DELETION: (
        password_is_changed_after_the_failure,
        password_was_changed_before_the_failure,
        password_of_a_machine,
    ),
    APPROVALS: (plan_waits,),
}


@pytest.mark.parametrize(
    ("page", "scenario"),
    [pytest.param(page, one, id=one.__name__) for page, scenarios in SCENARIOS.items() for one in scenarios],
)
def test_samples_are_current(page: Path, scenario: Scenario, tmp_path: Path) -> None:
    # The seed makes the UIDs and the names of Jobs reproducible.
    with Harness(seed=1) as harness:
        captf = CommandLine(harness, harness.server.kubeconfig(tmp_path / "config"))
        for name, text in scenario(captf, Case(harness, "TerraformMachine")):
            assert_sample(page, name, text)


@pytest.mark.parametrize("page", SCENARIOS, ids=lambda page: page.name)
def test_every_sample_has_a_scenario(page: Path) -> None:
    source = "".join(map(inspect.getsource, SCENARIOS[page]))
    # tests/integration/cli/test_delete.py compares the sample of `captf delete`.
    names = [name for name in sample_names(page) if (page, name) != (DELETION, "delete")]
    assert sorted(names) == sorted(re.findall(r'yield "([a-z-]+)"', source))
