"""How the controller reports unsaved and large states, and keeps secrets out of conditions and events."""

from __future__ import annotations

import base64
import json
import random

import pytest
from tests.support import state_secrets
from tests.support.deletion_case import Case, arguments_of
from tests.support.environment import HEALTHY, IDENTITY, KINDS, OPERATOR, OUTPUTS, TEAM, Harness, secret

from captf_controllers.api import names
from captf_runtime.objects import POD, SECRET, name_of, uid_of

PASSWORD, CREDENTIAL = "marker-of-a-password", "t0p-s3cret"


@pytest.fixture(params=sorted(KINDS))
def case(harness: Harness, request: pytest.FixtureRequest) -> Case:
    return Case(harness, request.param)


def write_state(case: Case, padding: str) -> None:
    document = state_secrets.document(serial=2, outputs=OUTPUTS[case.kind], resources=1, padding=padding)
    case.harness.write_state(
        case.kind, case.name, cluster=case.cluster, payload=state_secrets.payload(document)
    )


def apply_with_secrets_in_health(case: Case) -> None:
    # `add` may restore a checkpoint, which would discard a Secret that was created before it.
    case.add(variablesFrom=[{"secretRef": {"name": "database"}}])
    variables = secret("database", {"password": PASSWORD})
    variables["metadata"]["labels"] = {"captf.io/variables": "true"}
    case.harness.create(SECRET, variables, TEAM)
    case.settle()
    health = {
        **HEALTHY,
        "healthy": False,
        "message": f"login with {PASSWORD}",
        "reasons": [f"bad {CREDENTIAL}"],
    }
    case.end(state={**OUTPUTS[case.kind], "health": health})
    case.settle()


def test_health_output_is_redacted(case: Case) -> None:
    apply_with_secrets_in_health(case)
    assert case.message("InfrastructureHealthy") == "login with (sensitive); reasons: bad (sensitive)"
    shown = json.dumps([case.object, [case.event_messages(reason) for reason in case.reasons()]])
    assert PASSWORD not in shown
    assert CREDENTIAL not in shown


def test_health_message_is_hidden_when_the_inputs_secrets_are_missing(case: Case) -> None:
    apply_with_secrets_in_health(case)
    case.remove_inputs()
    case.settle()
    assert PASSWORD not in json.dumps(case.object)


def test_per_run_secret_holds_the_uid_of_its_job(case: Case) -> None:
    job = case.destroying()
    assert case.files_of(names.per_run_secret(name_of(job)))["job-uid"] == uid_of(job).encode()


def test_allow_forget_annotation_reaches_an_apply(case: Case) -> None:
    case.add()
    case.annotate(allow_forget="true")
    case.settle()
    assert "--allow-forget" in arguments_of(case.job("apply"))


@pytest.mark.parametrize("deadline", [False, True])
def test_apply_that_could_not_save_its_state_holds_the_object(harness: Harness, deadline: bool) -> None:
    """The runner could not update its record either, so only the result names the cause."""
    case, cause = Case(harness, "TerraformCluster"), "the API server returned status 503"
    case.provision()
    case.spec(variables={"size": 2})
    case.advance(1)
    case.settle()
    job = case.job("apply")
    pod = harness.start_pod(job)
    harness.record_progress(job, since="2026-01-01T00:00:00Z")
    result = {
        "version": 1,
        "steps": [{"name": "apply", "exit": 1}, {"name": "state-push", "exit": 1}],
        "error": {"kind": "step", "step": "apply", "tail": "Error: Failed to save state"},
        "unsavedState": cause,
    }
    terminated = {"state": {"terminated": {"exitCode": 1, "message": json.dumps(result)}}}
    status = {"phase": "Failed", "containerStatuses": [pod["status"]["containerStatuses"][0] | terminated]}
    harness.client.patch(POD, name_of(pod), {"status": status}, TEAM, subresource="status")
    case.advance(1)
    harness.end_job(job, succeeded=False, deadline=deadline)
    case.settle()
    assert case.status_and_reason("StateReadable") == "False/ApplyOutcomeUnknown"
    assert cause in case.message("StateReadable")
    assert cause in case.message("ApplyJobSucceeded")
    case.delete()
    case.settle()
    assert not case.jobs("destroy")
    case.annotate(confirm_no_resources=name_of(job))
    case.settle()
    assert case.jobs("destroy")


@pytest.mark.parametrize("limit", ["secret", "json"])
def test_state_near_a_size_limit_is_reported(case: Case, limit: str) -> None:
    case.provision()
    assert case.message("StateReadable") == ""
    noise = base64.b64encode(random.Random(0).randbytes(950_000)).decode()
    write_state(case, noise if limit == "secret" else "x" * (13 << 20))
    case.settle()
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert case.event_messages("StateNearSizeLimit") == [case.message("StateReadable")]


@pytest.mark.parametrize("deleting", [False, True])
def test_oversized_state_is_not_offered_to_be_overwritten(case: Case, deleting: bool) -> None:
    case.provision()
    write_state(case, "x" * (17 << 20))
    if deleting:
        case.delete()
    case.settle()
    message = case.message("StateReadable")
    assert "too large: it shows no damage" in message
    assert "captf state rm" in message
    assert "restore" not in message


def test_health_output_stays_redacted_after_the_credential_is_rotated(case: Case) -> None:
    apply_with_secrets_in_health(case)
    rotated = {"stringData": {"TOKEN": "the-next-token"}}
    case.harness.client.patch(SECRET, f"{IDENTITY}-credentials", rotated, OPERATOR)
    case.settle()
    case.settle()
    assert case.files_of(names.credential_mirror(IDENTITY))["TOKEN"] == b"the-next-token"
    assert CREDENTIAL not in json.dumps(case.object)
