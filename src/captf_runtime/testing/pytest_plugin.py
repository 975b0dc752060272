"""Pytest fixtures for testing controllers against Kubernetes.

`api_server` is a real API server that is reset for each test. It runs the garbage collector and the namespace and Job
controllers. Pass options with the marker of the same name::

    @pytest.mark.api_server(tls=True, rbac=True)
    def test_something(api_server): ...

`client` is an admin client for `api_server`, and `manager` is a manager that uses it. Add controllers that read from
`manager.cache`, then start the manager::

    def test_copies(client, manager):
        manager.add(Controller("copies", for_=SECRET, reconciler=Copies(client), cache=manager.cache))
        manager.start()
        client.create(SECRET, secret, "default")
        ...

`real_control_plane` is a control plane without a proxy that the whole session shares. Tests that use it are skipped if
its binaries cannot be found or installed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from captf_runtime.client import Client
    from captf_runtime.testing.apiserver import ApiServer
    from captf_runtime.testing.real_control_plane import RealControlPlane
    from captf_runtime.testing.running_manager import RunningManager

# The fixtures import their dependencies lazily, so that the plugin does not slow down unrelated test runs.


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers", "api_server(**options): arguments for the ApiServer of the `api_server` fixture"
    )


@pytest.fixture
def api_server(request: pytest.FixtureRequest) -> Iterator[ApiServer]:
    """Provide a real API server for the exclusive use of one test."""
    from captf_runtime.testing.apiserver import ApiServer

    marker = request.node.get_closest_marker("api_server")
    options: dict[str, Any] = {"rbac": True} if "start_operator" in request.fixturenames else {}
    with ApiServer(**{**options, **(marker.kwargs if marker is not None else {})}) as server:
        yield server


@pytest.fixture
def client(api_server: ApiServer) -> Iterator[Client]:
    """Provide a client for `api_server` with all permissions."""
    from captf_runtime.client import Client

    with Client.from_config(kubeconfig=api_server.kubeconfig()) as found:
        yield found


@pytest.fixture
def manager(client: Client) -> Iterator[RunningManager]:
    """Provide a manager for `api_server`. The test fails if one of its controllers or runnables fails."""
    from captf_runtime.testing.running_manager import RunningManager

    running = RunningManager(client)
    yield running
    status = running.stop()
    if status != 0:
        failures = "; ".join(f"{name}: {error!r}" for name, error in running.manager.failures)
        pytest.fail(f"the manager exited with status {status}: {failures or 'it did not stop in time'}")


@pytest.fixture
def start_operator(api_server: ApiServer) -> Iterator[Callable[..., None]]:
    """`start_operator(operator, clock=..., crds=[...])` installs an operator and runs it until the test ends."""
    from captf_runtime.testing.running_operator import running_operator

    with ExitStack() as running:
        yield lambda operator, **options: running.enter_context(
            running_operator(api_server, operator, **options)
        )


@pytest.fixture(scope="session")
def real_control_plane() -> Iterator[RealControlPlane]:
    """Provide a control plane with all controllers for the whole session. Each test should use its own namespace."""
    from captf_runtime.testing.programs import ProgramMissing
    from captf_runtime.testing.real_control_plane import RealControlPlane

    try:
        plane = RealControlPlane()
    except ProgramMissing as missing:
        pytest.skip(str(missing))
    with plane:
        yield plane
