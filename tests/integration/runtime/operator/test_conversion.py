"""Server-side apply across API versions, for which the API server sends partial objects to the conversion webhook."""

from dataclasses import dataclass

import pytest
from tests.support.notes import StartOperator

from captf_runtime import Client, Object, Operator
from captf_runtime.client import Invalid
from captf_runtime.resources import Resource, Typed
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


@dataclass(frozen=True)
class OldSpec:
    size: int
    disk: str
    color: str = "grey"
    team: str = ""


@dataclass(frozen=True)
class Disk:
    gib: int


@dataclass(frozen=True)
class Spec:
    replicas: int
    disk: Disk
    color: str = "grey"
    team: str = ""


@dataclass(frozen=True)
class OldStatus:
    observed: int = 0


@dataclass(frozen=True)
class Status:
    seen: int = 0


OLD = Resource("example.com", "v1alpha1", "Thing", "things", spec=OldSpec, status=OldStatus)
NEW = Resource("example.com", "v1", "Thing", "things", spec=Spec, status=Status)


def test_applied_manifests_behave_as_with_one_version(client: Client, start_operator: StartOperator) -> None:
    operator = Operator("things")
    operator.reconcile(NEW)(lambda thing, run: Status(thing.spec.replicas))

    @operator.convert(OLD, NEW)
    def upgrade(thing: Typed[OldSpec, OldStatus]) -> tuple[Spec, Status]:
        old = thing.spec
        return Spec(old.size, Disk(int(old.disk.removesuffix("Gi"))), old.color, old.team), Status(
            thing.status.observed
        )

    @operator.convert(NEW, OLD)
    def downgrade(thing: Typed[Spec, Status]) -> tuple[OldSpec, OldStatus]:
        new = thing.spec
        return OldSpec(new.replicas, f"{new.disk.gib}Gi", new.color, new.team), OldStatus(thing.status.seen)

    def apply(kind: Resource, name: str, spec: Object, manager: str = "gitops") -> Spec:
        client.patch(
            kind, name, {"spec": spec}, "default", patch_type="apply", field_manager=manager, force=True
        )
        stored = NEW.get(client, name, "default")
        assert stored.status.seen > 0
        return stored.spec

    start_operator(operator)
    for name in ("moved", "shortened", "shared", "invalid"):
        spec = {"size": 1, "disk": "5Gi", "color": "red", "team": "a"}
        client.patch(OLD, name, {"spec": spec}, "default", patch_type="apply", field_manager="gitops")
        eventually(lambda name=name: NEW.get(client, name, "default").status.seen == 1)

    assert apply(NEW, "moved", {"replicas": 3, "disk": {"gib": 7}}) == Spec(3, Disk(7))
    assert apply(OLD, "moved", {"size": 4, "disk": "8Gi", "team": "b"}) == Spec(4, Disk(8), team="b")
    assert apply(OLD, "shortened", {"size": 2, "disk": "5Gi"}) == Spec(2, Disk(5))

    assert apply(OLD, "shared", {"size": 9}, manager="autoscaler") == Spec(9, Disk(5), "red", "a")
    assert apply(NEW, "shared", {"disk": {"gib": 6}, "team": "a"}) == Spec(9, Disk(6), team="a")

    with pytest.raises(Invalid, match=r"spec\.replicas: Required value"):  # No placeholder is ever stored.
        apply(NEW, "invalid", {"disk": {"gib": 5}})
