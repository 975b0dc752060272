"""The error for a Secret that the real API server rejects has the reason, but not the data."""

from __future__ import annotations

import base64
import traceback
from typing import Any

import pytest

from captf_runtime.client import ApiError, Client
from captf_runtime.client.errors import Forbidden, Invalid
from captf_runtime.objects import SECRET

PASSWORD = "correct-horse-4711"
ENCODED = base64.b64encode(PASSWORD.encode()).decode()
NUMBER = 47114711


def assert_has_only_the_reason(error: ApiError, reason: str) -> None:
    assert reason in str(error)
    printed = "".join([str(error), repr(error), *traceback.format_exception_only(error)])
    assert [secret for secret in (PASSWORD, ENCODED, str(NUMBER)) if secret in printed] == []


@pytest.mark.slow
def test_api_server_rejects_a_secret(client: Client) -> None:
    client.create(SECRET, {"metadata": {"name": "database"}, "data": {"password": ENCODED}}, "default")
    patches: dict[str, dict[str, Any]] = {
        "metadata.labels of type string": {"metadata": {"labels": {"revision": 2}}},
        "illegal base64 data": {"data": {"other": PASSWORD}},
        'metadata.labels: Invalid value: "a b"': {"metadata": {"labels": {"revision": "a b"}}},
        "type: FieldValueInvalid": {"type": "example.com/other"},
    }
    for reason, patch in patches.items():
        with pytest.raises(ApiError) as raised:
            client.patch(SECRET, "database", patch, "default")
        assert_has_only_the_reason(raised.value, reason)

    secret = {"apiVersion": "v1", "kind": "Secret", "stringData": {"pin": NUMBER}}
    with pytest.raises(ApiError) as raised:
        client.patch(SECRET, "database", secret, "default", patch_type="apply", field_manager="test")
    assert_has_only_the_reason(raised.value, "stringData.pin: expected string")


@pytest.mark.parametrize(("kind", "code"), [(Forbidden, 403), (Invalid, 422)])
@pytest.mark.parametrize("quoted", [f'{{"password":"{ENCODED}"}}', f"map[password:{ENCODED}]"])
def test_webhook_denies_a_secret(kind: type[ApiError], code: int, quoted: str) -> None:
    reason = 'admission webhook "labels.example.com" denied the request: add the label team to'
    error = kind(f"{reason} {quoted}", code=code, method="POST", path="/api/v1/namespaces/default/secrets")
    assert_has_only_the_reason(error, reason)
