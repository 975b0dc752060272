"""An operator loses no change in a random mix of a second writer, failing writes, spec changes, restarts and deletion.

The seed selects the events. The handler orders one server for each size in the spec, and knows its earlier orders
only from the status. A lost result therefore shows as a second order.
"""

import random
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from captf_runtime import Client, Operator
from captf_runtime.client import retry_on_conflict
from captf_runtime.objects import CONFIG_MAP, resource_version_of
from captf_runtime.resources import Resource
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.faults import Match, conflict, forbidden, internal_error
from captf_runtime.testing.running_operator import running_operator
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)

STEPS = 20
FAULTS = (
    internal_error(),
    internal_error(after_commit=True),
    conflict(),
    forbidden('User "fleets" cannot patch resource "fleets/status" in API group "example.com"'),
)


@dataclass(frozen=True)
class Spec:
    size: int = 0


@dataclass(frozen=True)
class Status:
    entries: tuple[str, ...] = ()


FLEET = Resource("example.com", "v1", "Fleet", "fleets", spec=Spec, status=Status)


class Scenario:
    """One object, its operator, and the changes that must not be lost."""

    def __init__(self, server: ApiServer, client: Client, seed: int) -> None:
        self.server = server
        self.client = client
        self.random = random.Random(seed)
        self.running = ExitStack()
        self.fault = None
        self.size = 0
        self.orders: list[str] = []
        self.other_entries: list[str] = []
        self.other_writes = 0
        self.during_order: Callable[[], None] | None = None
        self.finalized: list[tuple[str, ...]] = []

    def start(self) -> None:
        operator = Operator("fleets")

        @operator.reconcile(FLEET, owns=[CONFIG_MAP])
        def reconcile(fleet, run):
            entries = fleet.status.entries
            if (server := f"server-{fleet.spec.size}") not in entries:
                self.orders.append(server)
                entries += (server,)
                if self.during_order:
                    self.during_order()
            run.apply(CONFIG_MAP, "a", {"data": {"size": str(fleet.spec.size)}})
            return Status(entries)

        @operator.finalize(FLEET, "example.com/fleets")
        def finalize(fleet, run):
            self.finalized.append(fleet.status.entries)

        self.user = f"system:serviceaccount:{operator.namespace}:{operator.name}"
        self.running.enter_context(running_operator(self.server, operator))

    # Events

    def change_spec(self) -> None:
        self.during_order = self.random.choice([None, self.write_as_other])
        self.size += 1
        self.client.patch(FLEET, "a", {"spec": {"size": self.size}}, "default")
        self.check_child()

    def write_as_other(self) -> None:
        """Add an entry to the list, and remove the oldest of this writer if it has three."""
        self.other_writes += 1
        added = f"other-{self.other_writes}"
        self.other_entries = [*self.other_entries[-2:], added]

        def write() -> None:
            fleet = FLEET.get(self.client, "a", "default")
            kept = [one for one in fleet.status.entries if one in self.other_entries or one in self.orders]
            version = {"resourceVersion": resource_version_of(fleet.object)}
            patch = {"metadata": version, "status": {"entries": [*kept, added]}}
            self.client.patch(FLEET, "a", patch, "default", subresource="status")

        eventually(lambda: retry_on_conflict(write) or True)

    def break_writes(self) -> None:
        self.repair_writes()
        match = Match(resource="fleets", subresource="status", user=self.user)
        self.fault = self.server.faults.add(match, self.random.choice(FAULTS))

    def repair_writes(self) -> None:
        if self.fault:
            self.fault.remove()
        self.fault = None

    def restart(self) -> None:
        """Restart as soon as writes work again. A result that no write can store does not survive the process."""
        self.repair_writes()
        self.running.close()
        self.check_status()
        self.start()

    def delete(self) -> None:
        FLEET.delete(self.client, "a", "default")
        eventually(lambda: not FLEET.list(self.client))
        assert [sorted(entries) for entries in self.finalized] == [self.expected_entries()]

    # Properties

    def expected_entries(self) -> list[str]:
        assert self.orders == [f"server-{size}" for size in range(self.size + 1)], "a result was lost"
        return sorted([*self.orders, *self.other_entries])

    def check_child(self) -> None:
        def has_converged() -> None:
            assert self.client.get(CONFIG_MAP, "a", "default")["data"] == {"size": str(self.size)}

        eventually(lambda: has_converged() or True)

    def check_status(self) -> None:
        assert sorted(FLEET.get(self.client, "a", "default").status.entries) == self.expected_entries()


@pytest.mark.parametrize("seed", range(4))
def test_no_result_and_no_other_change_is_lost_and_the_children_converge(
    seed: int, api_server: ApiServer, client: Client
) -> None:
    scenario = Scenario(api_server, client, seed)
    events = {
        scenario.change_spec: 8,
        scenario.write_as_other: 3,
        scenario.break_writes: 4,
        scenario.repair_writes: 2,
        scenario.restart: 1,
    }
    with scenario.running:
        scenario.start()
        FLEET.create(client, "a", "default", spec=Spec())
        scenario.check_child()
        for event in scenario.random.choices([*events], [*events.values()], k=STEPS):
            print(event.__name__)
            event()
        scenario.delete()
