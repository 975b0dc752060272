"""Tests of the token operator on a real API server, with the pytest fixtures of captf_runtime."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tokens import ALPHA_TOKEN, PROTECTED, TOKEN, AlphaSpec, Rotation, Spec, operator

from captf_runtime import Client
from captf_runtime.client import Forbidden
from captf_runtime.objects import SECRET, annotations_of
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)  # These tests do not need the garbage collector.


def secret_value(client: Client) -> str:
    return str(client.get(SECRET, "ci", "default")["data"]["token"])


def test_token_is_rotated_after_its_lifetime(client: Client, start_operator: Callable[..., None]) -> None:
    clock = VirtualClock()
    start_operator(operator, clock=clock)
    TOKEN.create(client, "ci", "default", spec=Spec(Rotation(interval_minutes=60)))
    eventually(lambda: TOKEN.get(client, "ci", "default").status.issued_at == clock.now())
    first = secret_value(client)

    clock.advance(3600)
    eventually(lambda: TOKEN.get(client, "ci", "default").status.issued_at == clock.now())
    second = secret_value(client)
    assert second != first

    client.delete(SECRET, "ci", "default", propagation_policy="Background")
    assert eventually(lambda: secret_value(client)) not in (first, second)


def test_both_versions_share_the_webhooks(client: Client, start_operator: Callable[..., None]) -> None:
    start_operator(operator)
    created = ALPHA_TOKEN.create(client, "ci", "default", spec=AlphaSpec(ttl_minutes=5))
    assert created.spec == AlphaSpec(5, owner="admin")
    eventually(lambda: ALPHA_TOKEN.get(client, "ci", "default").conditions.is_true("Ready"))
    client.patch(TOKEN, "ci", {"spec": {"protected": True}}, "default")

    client.patch(ALPHA_TOKEN, "ci", {"spec": {"ttlMinutes": 1_000_000}}, "default")
    (token,) = TOKEN.list(client)
    assert token.spec == Spec(Rotation(1_000_000), contact="admin", protected=True)
    assert PROTECTED not in annotations_of(token.object)

    with pytest.raises(Forbidden, match="ci is protected"):
        ALPHA_TOKEN.delete(client, "ci", "default")
    client.patch(TOKEN, "ci", {"spec": {"protected": False}}, "default")
    TOKEN.delete(client, "ci", "default")


def test_manifest_with_null_annotations_is_converted(
    client: Client, start_operator: Callable[..., None]
) -> None:
    start_operator(operator)
    for kind, spec in (
        (ALPHA_TOKEN, {"ttlMinutes": 5}),
        (ALPHA_TOKEN, {"ttlMinutes": 6}),
        (TOKEN, {"protected": True}),
    ):
        manifest = {"metadata": {"annotations": None, "labels": None}, "spec": spec}
        client.patch(
            kind, "ci", manifest, "default", patch_type="apply", field_manager=kind.version, force=True
        )
        eventually(lambda: TOKEN.get(client, "ci", "default").conditions.is_true("Ready"))
    stored = TOKEN.get(client, "ci", "default").spec
    assert (stored.rotation, stored.protected) == (Rotation(6), True)
