"""The clock follows the API server, and stays steady although the server's time is known only roughly."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from captf_controllers.server_clock import ServerClock
from captf_runtime.testing.clock import VirtualClock


@pytest.mark.parametrize(
    ("responses", "corrections"),
    [
        pytest.param([None], [0], id="no response yet"),
        pytest.param([(-1, 0), (2, 3), (-20, 20)], [0, 0, 0], id="rounding and slow responses"),
        pytest.param([(-1201, -1199), (-1202, -1201), None], [-1200, -1200, -1200], id="ahead"),
        pytest.param([(1199, 1201)], [1200], id="behind"),
        pytest.param([(19, 21), (-10, 30)], [20, 20], id="a slow response keeps the correction"),
        pytest.param([(599, 601), (0, 1)], [600, 0], id="the local clock is corrected"),
    ],
)
def test_time_is_corrected_only_if_a_response_contradicts_it(
    responses: list[tuple[int, int] | None], corrections: list[int]
) -> None:
    local = VirtualClock()
    bounds: list[tuple[datetime, ...] | None] = []
    clock = ServerClock(local, bounds.pop)
    for response, correction in zip(responses, corrections, strict=True):
        local.advance(1)
        bounds.append(response and tuple(local.now() + timedelta(seconds=each) for each in response))
        assert clock.now() - local.now() == timedelta(seconds=correction)


@pytest.mark.parametrize("step", [1200, -1200])
def test_step_of_the_local_clock_is_never_visible(step: int) -> None:
    local = VirtualClock()
    server = local.now() + timedelta(seconds=step)
    clock = ServerClock(local, lambda: (server, server))
    assert clock.now() == server
    local.set(server)
    assert clock.now() == server
