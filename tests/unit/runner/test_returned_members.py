"""No Job treats the instance of a pool's member as deleted if its Node became Ready after a check missed it."""

from __future__ import annotations

from typing import Any

import pytest

from captf_controllers.runner.plan.not_found_verification import Stop, Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult


def state(resources: set[str], listed: str, missed: str) -> dict[str, Any]:
    """Return a pool's state. A resource has the form `type/key`, and each letter of `listed` is a member."""
    block = {"mode": "managed", "name": "x", "provider": 'provider["example.com/example/cloud"]'}
    return {
        "version": 4,
        "resources": [
            block | {"type": type_, "instances": [{"index_key": key}]}
            for type_, key in (one.split("/") for one in resources)
        ],
        "outputs": {
            "instances": {"value": [{"member": name} for name in listed]},
            "captf_missing": {"value": {"addresses": ['{}.x["{}"]'.format(*missed.split("/"))]}},
        },
    }


@pytest.mark.parametrize("job", ["apply", "destroy without a refresh"])
@pytest.mark.parametrize(
    ("missed", "found", "listed", "ready", "stops"),
    [
        pytest.param("box/a", "box/b", "b", "ab", True, id="Node is back"),
        pytest.param("box/a", "box/b", "b", "b", False, id="Node is down"),
        pytest.param("box/0", "box/1", "b", "ab", True, id="other keys, Node is back"),
        pytest.param("box/0", "box/1", "b", "b", False, id="other keys, Node is down"),
        pytest.param("libvirt_domain/a", "libvirt_domain/b", "ab", "ab", True, id="constant outputs"),
        pytest.param("record/a", "libvirt_domain/a", "a", "a", False, id="not the instance"),
        pytest.param("box/a", "box/b", "", "b", False, id="another member could not be destroyed"),
    ],
)
def test_job_stops_only_for_the_instance_of_a_ready_node(
    job: str, missed: str, found: str, listed: str, ready: str, stops: bool
) -> None:
    verification = Verification("key", ready=tuple(ready))
    before = state({missed, found}, listed, missed)
    if job == "apply":
        planned = RefreshResult.of(before, state({found}, listed, missed))
    else:
        planned = verification.without_refresh(RefreshResult.of(before, before))
    assert isinstance(verification.next_step(planned), Stop) == stops
