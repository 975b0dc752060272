"""The guard of a namespace with many states that have no object."""

from __future__ import annotations

from typing import Any

import pytest
from tests.support import state_secrets
from tests.support.environment import TEAM, Harness

from captf_controllers.api import labels, names
from captf_controllers.webhooks.namespace import check_namespace_deletion
from captf_runtime.controller import ReconcileTimeout
from captf_runtime.objects import SECRET

KIND = "TerraformMachine"
NAMESPACE = {"metadata": {"name": TEAM}}


def add_state(
    harness: Harness, name: str, *, resources: int, is_retained: bool = True, size: int = 999
) -> None:
    """Store a state without an object, in Secrets of `size` bytes."""
    payload = state_secrets.payload(state_secrets.document(resources=resources))
    marks = names.state_labels(KIND, name, "prod") | ({labels.RETAINED_FROM_UID: name} if is_retained else {})
    suffix = names.state_suffix(TEAM, KIND, name)
    for chunk in state_secrets.state_secrets(
        state_secrets.chunks_of(payload, size), suffix=suffix, labels=marks
    ):
        harness.create(SECRET, chunk, TEAM)


def test_state_with_resources_is_found_among_1000_empty_ones_with_few_requests(harness: Harness) -> None:
    for number in range(1000):
        add_state(harness, f"empty-{number}", resources=0)
    before = len(harness.server.requests)

    assert check_namespace_deletion(harness.client, NAMESPACE) == ""
    assert len(harness.server.requests) - before < 40

    add_state(harness, "web", resources=1)
    assert "the states of TerraformMachine web, whose" in check_namespace_deletion(harness.client, NAMESPACE)


def test_empty_states_that_span_two_pages_are_read_whole(harness: Harness) -> None:
    for name in "abcd":
        add_state(harness, name, resources=0, size=10)
    assert check_namespace_deletion(harness.client, NAMESPACE) == ""


class SlowReads:
    """A client whose time ends at the first request for the data of a Secret."""

    def __init__(self, harness: Harness) -> None:
        self._client = harness.client

    def list(self, *arguments: Any, **options: Any) -> Any:
        return self._client.list(*arguments, **options)

    def pages(self, *arguments: Any, **options: Any) -> Any:
        if not options.get("metadata_only"):
            raise ReconcileTimeout
        return self._client.pages(*arguments, **options)

    def get(self, *arguments: Any) -> Any:
        raise ReconcileTimeout


@pytest.mark.parametrize("is_retained", [True, False])
def test_state_that_cannot_be_read_in_time_keeps_the_namespace(harness: Harness, is_retained: bool) -> None:
    client: Any = SlowReads(harness)
    assert check_namespace_deletion(client, NAMESPACE) == ""
    add_state(harness, "web", resources=0, is_retained=is_retained)
    assert "could not all be read in time" in check_namespace_deletion(client, NAMESPACE)
