"""The retry policy of the sidecar's requests to the API server, in virtual time."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hack.sidecar_api import api_access

from captf_controllers.runner import service_account
from captf_controllers.runner.service_account import ApiError, ServiceAccount
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.faults import Match, forbidden, internal_error, too_many_requests


@pytest.mark.parametrize(
    ("fault", "times", "delays", "fails"),
    [
        pytest.param(too_many_requests(7), 5, [7] * 5, False, id="throttled"),
        pytest.param(too_many_requests(25), 5, [25, 25], True, id="throttled beyond the deadline"),
        pytest.param(internal_error(), 2, [0.25, 1], False, id="brief error"),
        pytest.param(internal_error(), 3, [0.25, 1], True, id="outage"),
        pytest.param(forbidden(), 1, [], True, id="rejected"),
    ],
)
def test_request_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Any, times: int, delays: list[float], fails: bool
) -> None:
    slept: list[float] = []
    monkeypatch.setattr(
        service_account, "time", SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept))
    )
    with FakeApiServer(tls=True) as server:
        server.faults.add(Match(), fault, times=times)
        account = ServiceAccount.of(api_access(server, tmp_path))
        account.retry_until = 60
        with pytest.raises(ApiError) if fails else nullcontext():
            account.request("GET", "/api/v1/namespaces/default", about="the namespace", timeout=120)
    assert slept == delays
