"""Builds the credentials of a pod and the state, which a verification compares."""

from __future__ import annotations

from typing import Any

from captf_controllers.runner.plan.not_found_verification import Verification
from captf_controllers.runner.plan.verification_request import PodCredentials, parse_verification


def pod(key: str, *, variable: str = "", **request: Any) -> Verification:
    return parse_verification(
        {"salt": "s", **request}, PodCredentials({"KEY": key.encode()}, {"KEY": variable or key}, (), {})
    )


VERIFIED = pod("old").credentials


def state(addresses: str, missed: str = "", **attributes: str) -> dict[str, Any]:
    provider = 'provider["example.com/example/cloud"]'
    resources = [
        {
            "mode": "managed",
            "type": type_,
            "name": name,
            "provider": provider,
            "instances": [{"attributes": attributes}],
        }
        for type_, name in (address.split(".") for address in addresses.split())
    ]
    return {
        "version": 4,
        "resources": resources,
        "outputs": {"captf_missing": {"value": {"addresses": missed.split()}}},
    }
