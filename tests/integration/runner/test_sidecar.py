"""The sidecar's endpoints, called directly as a module could call them."""

from __future__ import annotations

import gzip
import http.client
import json
import os
from contextlib import closing
from dataclasses import replace

import pytest
from tests.support.runner_pod import BASE, CONFIG, FLAGS, JOB, LINEAGE, RECORD, TEAM, Pod, record, state

from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import HOST, Sidecar
from captf_controllers.runner.state.restoration import MAX_STORED_BYTES, MAX_STORED_VALUES
from captf_controllers.state.protection import discard
from captf_runtime.objects import LEASE, SECRET
from captf_runtime.testing.faults import Match, latency
from captf_runtime.testing.waiting import eventually

ON_STATE = (*CONFIG, *FLAGS, f"--state-lineage={LINEAGE}")
NEXT = {"version": 4, "serial": 8, "lineage": LINEAGE, "outputs": {"new": {}}, "resources": []}


@pytest.fixture
def sidecar(pod: Pod) -> Sidecar:
    record(pod)
    pod.put(BASE, state())
    pod.image.start_sidecar("apply", *ON_STATE)
    return Sidecar.of(pod.image.environ, wait=120)


def status_of(sidecar: Sidecar, method: str, path: str, body: object = b"") -> int:
    try:
        sidecar.call(method, path, body, timeout=120)
    except ApiError as error:
        return error.status
    return 200


def test_request_cannot_name_another_object(pod: Pod, sidecar: Sidecar) -> None:
    pod.server.requests.clear()
    for path in (
        "/state/other",
        "/reports/../state",
        f"/reports/{RECORD}",
        f"/api/v1/namespaces/{TEAM}/secrets",
    ):
        assert status_of(sidecar, "GET", path) == 400
    assert status_of(sidecar, "PUT", "/state") == 400
    # This Job has no report and no per-run Secret. An empty name must not list the namespace.
    assert (status_of(sidecar, "GET", "/reports/plan"), status_of(sidecar, "GET", "/origin")) == (403, 403)
    assert status_of(replace(sidecar, password="wrong"), "GET", "/state") == 401
    assert list(pod.server.requests) == []


def test_progress_of_another_job_is_not_overwritten(pod: Pod, sidecar: Sidecar) -> None:
    newer = {"captf.io/apply-progress": json.dumps({"job": f"{JOB}-newer"})}
    pod.client.patch(SECRET, RECORD, {"metadata": {"annotations": newer}}, TEAM)
    version = sidecar.call("GET", "/progress")["version"]
    assert status_of(sidecar, "PUT", "/progress", {"version": version, "document": {"ended": True}}) == 403


def test_every_write_is_checked(pod: Pod, sidecar: Sidecar) -> None:
    too_many = json.dumps(NEXT).encode()[:-1] + b',"x":[' + b"0," * MAX_STORED_VALUES + b"0]}"
    for wrong in (
        {**NEXT, "lineage": "other"},
        {**NEXT, "serial": 6},
        {**NEXT, "version": 3},
        b"[",
        too_many,
    ):
        assert (status_of(sidecar, "POST", "/state", wrong), pod.stored()[BASE]) == (412, state())
    for _ in range(2):  # Terraform repeats a write whose response was lost.
        assert status_of(sidecar, "POST", "/state", NEXT) == 200
    assert sidecar.call("GET", "/state") == NEXT


def test_deleted_or_replaced_state_is_an_error_and_not_an_empty_state(pod: Pod, sidecar: Sidecar) -> None:
    discard(pod.client, TEAM, BASE)
    assert status_of(sidecar, "GET", "/state") == 412
    pod.put(BASE, state(lineage="other"))
    assert status_of(sidecar, "GET", "/state") == 412


def test_foreign_lock_is_not_released(pod: Pod, sidecar: Sidecar) -> None:
    pod.lock("of-alice")
    assert status_of(sidecar, "UNLOCK", "/state", {"ID": "of-alice"}) == 200
    assert (status_of(sidecar, "LOCK", "/state"), status_of(sidecar, "POST", "/state", NEXT)) == (423, 423)
    assert pod.client.get(LEASE, f"lock-{BASE}", TEAM)["spec"]["holderIdentity"] == "of-alice"


def test_oversized_request_is_rejected_before_it_is_read(sidecar: Sidecar) -> None:
    for method, path, limit in (
        ("POST", "/state", MAX_STORED_BYTES),
        ("PUT", "/progress", 128 << 10),
        ("PUT", "/reports/log", 1400 << 10),
        ("POST", "/events", 16 << 10),
    ):
        connection = http.client.HTTPConnection(HOST, sidecar.port, timeout=120)
        headers = {"Authorization": sidecar.authorization, "Content-Length": str(limit + 1)}
        connection.request(method, path, headers=headers)
        with connection.getresponse() as response:
            assert response.status == 413


def test_restarted_sidecar_keeps_its_address_and_its_lock(pod: Pod, sidecar: Sidecar) -> None:
    sidecar.call("LOCK", "/state")
    pod.image.start_sidecar("apply", *ON_STATE, restart=True)
    eventually(lambda: status_of(sidecar, "POST", "/state", NEXT) == 200, timeout=120)
    pod.image.sidecar.terminate()
    assert pod.image.sidecar.wait(60) == 0


def test_sigterm_does_not_interrupt_a_write_between_two_chunks(pod: Pod, sidecar: Sidecar) -> None:
    content = json.dumps({**NEXT, "padding": os.urandom(1 << 20).hex()}).encode()
    second_chunk = pod.server.faults.add(Match(verb="create", resource="secrets"), latency(1))
    with closing(http.client.HTTPConnection(HOST, sidecar.port, timeout=120)) as connection:
        connection.request("POST", "/state", content, {"Authorization": sidecar.authorization})
    eventually(lambda: second_chunk.hits, timeout=120)
    pod.image.sidecar.terminate()
    assert pod.image.sidecar.wait(120) == 0
    stored = pod.stored()
    assert stored[BASE] != state(), "the first chunk is written last"
    assert gzip.decompress(stored[BASE] + stored[f"{BASE}-part-1"]) == content


def test_read_under_the_lock_sees_a_change_since_the_start(pod: Pod, sidecar: Sidecar) -> None:
    sidecar.call("POST", "/state/open")
    discard(pod.client, TEAM, BASE)
    pod.put(BASE, state(serial=9))
    sidecar.call("LOCK", "/state")
    assert sidecar.call("GET", "/state")["serial"] == 9


@pytest.mark.parametrize("spec", [{"leaseDurationSeconds": 1}, {"holderIdentity": "of-alice"}])
def test_modified_lock_is_released_only_if_it_is_still_held(
    pod: Pod, sidecar: Sidecar, spec: dict[str, object]
) -> None:
    sidecar.call("LOCK", "/state")
    pod.client.patch(LEASE, f"lock-{BASE}", {"spec": spec}, TEAM)
    sidecar.call("UNLOCK", "/state")
    assert pod.client.get(LEASE, f"lock-{BASE}", TEAM)["spec"] == spec
