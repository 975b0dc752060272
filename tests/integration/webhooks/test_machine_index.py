"""The webhook lists the Machines only if its cache cannot show that the owner alone names the object."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from tests.support.admission import AdmittingApiServer
from tests.support.environment import FOREIGN_FINALIZER, TEAM, Harness
from tests.support.fake_server import WEBHOOKS

from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.webhooks.machine_index import CACHE_WAIT_SECONDS, MACHINE_INDEXES, is_only_machine
from captf_runtime.cache import Cache
from captf_runtime.client import Invalid

KIND = TERRAFORM_MACHINE.kind


class Admitting(Harness):
    server_class = AdmittingApiServer
    server: AdmittingApiServer

    def delete_machine(self, name: str) -> None:
        self.client.patch(MACHINE, name, {"metadata": {"finalizers": [FOREIGN_FINALIZER]}}, TEAM)
        self.client.delete(MACHINE, name, TEAM, propagation_policy="Background")

    def lookups(self) -> list[str]:
        return [f"{one.verb} {one.resource}" for one in self.server.requests.select(user=WEBHOOKS)]


@pytest.fixture(scope="module")
def shared_environment() -> Iterator[Admitting]:
    with Admitting() as created:
        yield created


@pytest.fixture
def env(shared_environment: Admitting) -> Admitting:
    shared_environment.reset()
    shared_environment.server.webhook_cache.lag({})
    for name in ("m1", "m2"):
        shared_environment.add(KIND, name)
    return shared_environment


@pytest.mark.parametrize("lag", [0, CACHE_WAIT_SECONDS])
def test_usual_deletion_reads_only_the_owner(env: Admitting, lag: float) -> None:
    env.server.webhook_cache.lag({MACHINE.kind: lag})
    env.delete_machine("m1")
    env.delete(KIND, "m1")
    assert env.lookups() == ["get machines"]


@pytest.mark.parametrize("lag", [0, CACHE_WAIT_SECONDS, 600])
def test_second_machine_keeps_the_object_however_far_the_cache_is_behind(env: Admitting, lag: float) -> None:
    env.server.webhook_cache.lag({MACHINE.kind: lag})
    spec = env.client.get(MACHINE, "m1", TEAM)["spec"]
    env.create(MACHINE, {"metadata": {"name": "second"}, "spec": spec}, TEAM)
    env.delete_machine("m1")
    with pytest.raises(Invalid, match="delete the Machine second instead"):
        env.delete(KIND, "m1")


def test_second_machine_keeps_the_object_while_the_watch_fails(
    env: Admitting, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cache has the owner's last version, and misses a Machine that was created after it."""
    env.delete_machine("m1")
    env.server.webhook_cache.lag({MACHINE.kind: 600})
    failing = SimpleNamespace(scope=SimpleNamespace(kind=MACHINE), last_error="connection refused")
    monkeypatch.setattr(env.server.webhook_cache, "informers", [failing])
    spec = env.client.get(MACHINE, "m1", TEAM)["spec"]
    env.create(MACHINE, {"metadata": {"name": "second"}, "spec": spec}, TEAM)
    with pytest.raises(Invalid, match="delete the Machine second instead"):
        env.delete(KIND, "m1")


@pytest.mark.parametrize("owner", [None, "m2", "deleted"])
def test_wrong_owner_reference_does_not_allow_the_deletion(env: Admitting, owner: str | None) -> None:
    env.delete_machine("m2")
    (reference,) = env.get(KIND, "m1")["metadata"]["ownerReferences"]
    env.patch(KIND, "m1", {"metadata": {"ownerReferences": owner and [reference | {"name": owner}]}})
    with pytest.raises(Invalid, match="delete the Machine m1 instead"):
        env.delete(KIND, "m1")


def test_cache_of_another_namespace_proves_nothing(env: Admitting) -> None:
    cache = Cache(env.client)
    cache.informer(MACHINE, namespace="other", indexes=MACHINE_INDEXES)
    assert not is_only_machine(cache, env.client.get(MACHINE, "m1", TEAM), "m1")
