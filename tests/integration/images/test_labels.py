"""The manager checks the labels of a module image, which it reads from a registry that requires a token."""

from __future__ import annotations

import json
from typing import Any

import pytest
from tests.integration.images.stub_registry import GOOD, KIND, NAME, StubRegistry
from tests.support.environment import IDENTITY, OPERATOR, Harness, secret

from captf_controllers.api.images import SCHEMA_LABEL, split_reference
from captf_controllers.images.registry import CACHE_SECONDS, MAX_WAIT
from captf_runtime.objects import SECRET

SCHEMA = {"properties": {"size": {"type": "number"}}, "required": [], "additionalProperties": False}
WITH_SCHEMA = {**GOOD, SCHEMA_LABEL: json.dumps(SCHEMA)}


def reconcile_with_lookup(harness: Harness, registry_server: StubRegistry) -> None:
    registry_server.respond()
    harness.settle(KIND, NAME)
    registry_server.respond()
    harness.settle(KIND, NAME)


@pytest.mark.parametrize(("label", "value"), [("io.captf.contract", "v9"), ("io.captf.role", "machine")])
def test_image_for_another_role_or_contract_is_applied_once_corrected(
    harness: Harness, registry_server: StubRegistry, label: str, value: str
) -> None:
    registry_server.labels = {**GOOD, label: value}
    reconcile_with_lookup(harness, registry_server)
    assert (harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded"), harness.jobs()) == (
        "False/ImageInvalid",
        [],
    )
    assert f"{label}={value}" in harness.condition(KIND, NAME, "Ready")["message"]
    registry_server.labels = GOOD
    harness.advance(CACHE_SECONDS)
    reconcile_with_lookup(harness, registry_server)
    assert (harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded"), len(harness.jobs())) == (
        "Unknown/NoApplyYet",
        1,
    )


@pytest.mark.parametrize("labels", [None, 7, {SCHEMA_LABEL: "{"}, {SCHEMA_LABEL: '{"properties": 1}'}])
def test_missing_or_malformed_labels_block_nothing(
    harness: Harness, registry_server: StubRegistry, labels: Any
) -> None:
    registry_server.labels = labels
    reconcile_with_lookup(harness, registry_server)
    assert len(harness.jobs()) == 1


def test_registry_that_never_responded_is_not_waited_for(
    harness: Harness, registry_server: StubRegistry
) -> None:
    harness.settle(KIND, NAME)
    assert len(harness.jobs()) == 1


def test_wait_for_a_registry_that_stops_responding_is_limited(
    harness: Harness, registry_server: StubRegistry
) -> None:
    registry_server.respond()
    assert (harness.settle(KIND, NAME), harness.jobs()) == (1, [])
    harness.advance(MAX_WAIT)
    harness.settle(KIND, NAME)
    assert len(harness.jobs()) == 1


def set_variables(harness: Harness, **variables: object) -> None:
    harness.patch(KIND, NAME, {"spec": {"variables": variables}})


def reject_variables(harness: Harness, server: StubRegistry, **variables: object) -> None:
    server.labels = WITH_SCHEMA
    set_variables(harness, **variables)
    reconcile_with_lookup(harness, server)
    for condition in ("VariablesValid", "ApplyJobSucceeded"):
        assert harness.status_and_reason(KIND, NAME, condition) == "False/VariablesRejected"


def has_variables_condition(harness: Harness) -> bool:
    conditions = harness.get(KIND, NAME)["status"]["conditions"]
    return any(condition["type"] == "VariablesValid" for condition in conditions)


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"sise": "hunter2"}, 'the module has no variable "sise" (did you mean "size"?)'),
        ({"size": "hunter2"}, 'the variable "size" must be a number'),
    ],
)
def test_wrong_variable_is_reported_without_a_job_until_it_is_corrected(
    harness: Harness, registry_server: StubRegistry, variables: dict[str, str], message: str
) -> None:
    reject_variables(harness, registry_server, **variables)
    for condition in ("VariablesValid", "Ready"):
        text = harness.condition(KIND, NAME, condition)["message"]
        assert (message in text, "hunter2" in text) == (True, False)
    assert harness.jobs() == []
    set_variables(harness, sise=None, size="3")
    harness.settle(KIND, NAME)
    assert (harness.status_and_reason(KIND, NAME, "VariablesValid"), len(harness.jobs())) == (
        "True/VariablesValid",
        1,
    )
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "Unknown/NoApplyYet"


def test_key_of_the_credentials_sets_a_required_variable(
    harness: Harness, registry_server: StubRegistry
) -> None:
    registry_server.labels = {**GOOD, SCHEMA_LABEL: json.dumps(SCHEMA | {"required": ["size"]})}
    reconcile_with_lookup(harness, registry_server)
    assert 'variable "size" is not set' in harness.condition(KIND, NAME, "VariablesValid")["message"]
    keys = secret("", {"TF_VAR_size": "3", "TF_VAR_of_another_module": "a"})
    harness.client.patch(SECRET, f"{IDENTITY}-credentials", {"data": keys["data"]}, OPERATOR)
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "VariablesValid") == "True/VariablesValid"
    assert len(harness.jobs()) == 1


def test_cached_schema_does_not_block_while_the_registry_is_down(
    harness: Harness, registry_server: StubRegistry
) -> None:
    reject_variables(harness, registry_server, sise=1)
    registry_server.failing = True
    harness.advance(CACHE_SECONDS)
    reconcile_with_lookup(harness, registry_server)
    assert (has_variables_condition(harness), len(harness.jobs())) == (False, 1)


def test_image_without_a_schema_is_applied_without_the_condition(
    harness: Harness, registry_server: StubRegistry
) -> None:
    set_variables(harness, anything=1)
    reconcile_with_lookup(harness, registry_server)
    assert (has_variables_condition(harness), len(harness.jobs())) == (False, 1)


def test_unchanged_object_and_destroy_do_not_query_the_registry(
    harness: Harness, registry_server: StubRegistry
) -> None:
    registry_server.labels = WITH_SCHEMA
    reconcile_with_lookup(harness, registry_server)
    harness.provision(KIND, NAME)
    reject_variables(harness, registry_server, sise=1)
    set_variables(harness, sise=None)
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "True/ApplySucceeded"
    assert not has_variables_condition(harness)

    requests = registry_server.requests
    harness.advance(CACHE_SECONDS)
    reconcile_with_lookup(harness, registry_server)
    set_variables(harness, sise=1)
    harness.delete(KIND, NAME)
    reconcile_with_lookup(harness, registry_server)
    assert (registry_server.requests, len(harness.jobs(op="destroy"))) == (requests, 1)


def test_references_are_split_as_container_runtimes_do() -> None:
    assert split_reference("x:1") == ("docker.io", "library/x", "1")
    assert split_reference("a/x") == ("docker.io", "a/x", "latest")
    assert split_reference("example.com:5000/a/x:1@sha256:2") == ("example.com:5000", "a/x", "sha256:2")
