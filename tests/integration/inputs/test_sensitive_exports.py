"""Sensitive values in a module's outputs are hidden in the status, and consumers still get them."""

from __future__ import annotations

import json
from typing import Any

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, Harness
from tests.support.state_secrets import document, payload

from captf_controllers.runner.plan.summary import SENSITIVE_EXPORTS
from captf_controllers.runner.redaction import Redactor, add_variables

EXPORTS = {"network": "net-17", "password": "correct-horse"}
HIDDEN = {"network": "net-17", "password": "(sensitive)"}


def cluster_outputs(exports: Any, marks: Any) -> dict[str, Any]:
    return OUTPUTS["TerraformCluster"] | {"exports": exports, SENSITIVE_EXPORTS: marks}


def write_state_with_password(case: Case, **outputs: Any) -> None:
    """Write a state in which only the attribute of a resource is marked as sensitive."""
    state = json.loads(document(serial=9, outputs=OUTPUTS[case.kind] | outputs))
    path = [{"type": "get_attr", "value": "result"}]
    instance = {"attributes": {"result": "correct-horse"}, "sensitive_attributes": [path]}
    state["resources"][-1]["instances"] = [instance]
    content = payload(json.dumps(state).encode())
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=content)
    case.settle()


@pytest.mark.parametrize(
    ("exports", "marks", "shown"),
    [
        (EXPORTS, {"network": False, "password": True}, HIDDEN),
        (EXPORTS, {"network": False, "password": False}, EXPORTS),
        (["correct-horse"], True, "(sensitive)"),
        (EXPORTS, "unreadable marks", "(sensitive)"),
    ],
)
def test_status_hides_the_marked_exports(cluster_case: Case, exports: Any, marks: Any, shown: Any) -> None:
    cluster_case.add()
    cluster_case.settle()
    cluster_case.end(state=cluster_outputs(exports, marks))
    cluster_case.settle()
    assert cluster_case.status["exports"] == shown


def test_status_hides_an_export_of_a_sensitive_attribute_in_a_state_without_marks(cluster_case: Case) -> None:
    cluster_case.provision()
    write_state_with_password(cluster_case, exports=EXPORTS)
    assert cluster_case.status["exports"] == HIDDEN


def test_health_does_not_quote_a_sensitive_attribute(case: Case) -> None:
    case.provision()
    health = {"state": "running", "healthy": False, "message": "correct-horse was rejected", "reasons": []}
    write_state_with_password(case, health=health)
    assert "(sensitive) was rejected" in json.dumps(case.status)
    assert "correct-horse" not in json.dumps(case.status)


def test_pool_gets_the_values_and_its_jobs_redact_all_of_a_rotation(harness: Harness) -> None:
    pool_case = Case(harness, "TerraformMachinePool")
    pool_case.provision()
    for password, outcome in (
        ("first-horse", "succeeded"),
        ("second-horse", "failed"),
        ("third-horse", "failed"),
    ):
        outputs = cluster_outputs(EXPORTS | {"password": password}, {"network": False, "password": True})
        pool_case.harness.write_state("TerraformCluster", "prod", outputs=outputs)
        pool_case.advance(600)
        pool_case.settle()
        files = pool_case.run_files(pool_case.job("apply"))
        pool_case.end(outcome)
        pool_case.settle()
    main, values = (json.loads(files[name]) for name in ("main.tf.json", "terraform.tfvars.json"))
    assert values["captf_cluster_outputs"] == EXPORTS | {"password": "third-horse"}
    assert "sensitive" not in main["variable"]["captf_cluster_outputs"], "for_each rejects a sensitive value"
    add_variables(redactor := Redactor(), main, values)
    assert redactor.redact("net-17 first-horse second-horse third-horse") == "net-17" + " (sensitive)" * 3
