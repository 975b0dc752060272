from __future__ import annotations

import json
from collections.abc import Sequence

import pytest

from captf_controllers.runner.state.equivalence import is_equivalent


def state(
    serial: int = 9,
    sensitive: Sequence[str] = "ab",
    checks: Sequence[str] = "ab",
    objects: Sequence[str] = "ab",
    values: Sequence[str] = "ab",
    number: str = "0.10000000000000000001",
    schema: int = 0,
) -> bytes:
    instance = {
        "schema_version": schema,
        "attributes": {"objects": list(values), "number": "NUMBER"},
        "sensitive_attributes": [[{"type": "get_attr", "value": name}] for name in sensitive],
    }
    results = [{"config_addr": name, "objects": [{"object_addr": key} for key in objects]} for name in checks]
    document = {"serial": serial, "resources": [{"instances": [instance]}], "check_results": results}
    return json.dumps(document).replace('"NUMBER"', number).encode()


def test_serial_and_random_order_are_no_change() -> None:
    assert is_equivalent(state(), state(serial=10, sensitive="ba", checks="ba", objects="ba"))


@pytest.mark.parametrize(
    "other",
    [state(values="ba"), state(schema=1), state(sensitive="ac"), state(number="0.10000000000000000002")],
    ids=["order of an attribute", "schema version", "sensitive attribute", "last digit"],
)
def test_difference_of_the_same_length_is_a_change(other: bytes) -> None:
    assert not is_equivalent(state(), other)
