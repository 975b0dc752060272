"""Custom resources that are defined by Python types, on a real API server."""

import enum
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec
import pydantic
import pytest
from kubernetes.client import (
    V1Container,
    V1HTTPGetAction,
    V1LabelSelector,
    V1ObjectMeta,
    V1PodSpec,
    V1PodTemplateSpec,
    V1Probe,
    V1Secret,
)

from captf_runtime import Client
from captf_runtime.cache import FieldIndex
from captf_runtime.client import Invalid
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, POD, SECRET, annotations_of
from captf_runtime.resources import Column, ObjectShapeError, Resource, Wire, model_of, rule
from captf_runtime.testing.apiserver import ApiServer


class Color(enum.Enum):
    RED = "red"


@dataclass(frozen=True)
class Part:
    port: int | str = 80
    since: datetime | None = None


class Limits(Wire, frozen=True):
    most: int = 2


@dataclass
class Tree:
    branches: "list[Tree]"


def spec_types() -> dict[str, Any]:
    fields = [
        ("size", Annotated[int, msgspec.Meta(gt=0), pydantic.Field(gt=0)], 3),
        ("mode", Literal["fast"], "fast"),
        ("color", Color, Color.RED),
        ("main", Part, Part(port="http")),
        ("parts", tuple[Part, ...], ()),
        ("tags", frozenset[str], frozenset()),
        ("free", dict[str, Any] | None, None),
    ]
    limits = ("limits", Annotated[Limits, rule("self.most > 0", "is too low")], Limits())
    return {
        "Wire": msgspec.defstruct("Spec", [*fields, limits], bases=(Wire,)),
        "Data": make_dataclass("Spec", fields),
        "Model": pydantic.create_model("Spec", **{name: (type_, default) for name, type_, default in fields}),
    }


def resource(name: str, spec: Any, **more: Any) -> Resource[Any, Any]:
    return Resource("example.com", "v1", name, f"{name.lower()}s", spec=spec, **more)


@pytest.mark.api_server(controllers=False)
@pytest.mark.parametrize(("name", "spec"), spec_types().items())
def test_crd_enforces_the_type_and_objects_round_trip(
    api_server: ApiServer, client: Client, name: str, spec: Any
) -> None:
    kind = resource(name, spec, status=Part, rules=[rule("self.size != 13", "is unlucky")])
    api_server.apply_definition(kind.crd())
    bare = client.create(kind, {"metadata": {"name": "bare"}, "spec": {}}, "default")
    assert (bare["spec"]["size"], bare["spec"]["main"]) == (3, {"port": "http"})
    assert bare["status"] == {"port": 80}
    for wrong in (
        {"size": 0},
        {"size": 13},
        {"mode": "x"},
        {"color": "x"},
        {"tags": ["a", "a"]},
        {"parts": [{"since": "x"}]},
    ):
        with pytest.raises(Invalid):
            client.patch(kind, "bare", {"spec": wrong}, "default")

    parts = (Part(1, datetime(2026, 1, 2, tzinfo=UTC)), Part())
    full = spec(size=5, main=Part(), parts=parts, tags=frozenset("ab"), free={"a": [{"b": 1}]})
    assert kind.create(client, "full", "default", spec=full).spec == full
    read = kind.patch(client, kind.typed(bare), spec=full, status=Part(1))
    assert (read.spec, read.status) == (full, Part(1))
    assert kind.patch(client, read, spec=full, status=Part(1)).object is read.object  # No request was sent.
    read.spec.free["a"][0]["b"] = 2
    assert kind.patch(client, read, spec=read.spec).object["spec"]["free"] == {"a": [{"b": 2}]}
    assert kind.patch(client, read, spec=spec()).spec == spec()

    older = resource(name, make_dataclass("Spec", [("size", int)]))
    older.patch(client, older.get(client, "full", "default"), spec=older.spec(7))
    assert [(each.spec.size, each.spec.parts) for each in kind.list(client)] == [(3, ()), (7, parts)]
    with pytest.raises(ObjectShapeError, match=r"default/bare: spec\.color") as error:
        kind.typed(bare | {"spec": {"color": "s3cret"}})
    assert "s3cret" not in str(error.value)


@pytest.mark.parametrize(
    ("type_", "more", "message"),
    [
        (Tree, {}, "spec.x.branches[]: a CRD cannot express a type that contains itself"),
        (str | list[str], {}, "spec.x: a CRD supports no unions"),
        (tuple[int, str], {}, "spec.x: a CRD cannot express a tuple"),
        (int, {"status": make_dataclass("Status", [("y", int)])}, "status.y: needs a default"),
        (int, {"status": dict}, "status: must be a class with fields"),
        (int, {"rules": ["self.x > 0"]}, "rules: create each rule with rule("),
        (int, {"columns": [Column("Y", ".spec.y")]}, ".spec.y has no y, only x"),
    ],
)
def test_unsupported_definition_is_rejected_with_the_field_path(
    type_: Any, more: dict[str, Any], message: str
) -> None:
    with pytest.raises((TypeError, ValueError)) as error:
        resource("Thing", make_dataclass("Spec", [("x", type_)]), **more).crd()
    assert message in str(error.value)


@pytest.mark.parametrize(
    ("path", "values"),
    [
        ("a.b", ["x", "0", "false"]),
        (".c", ["text"]),
        ("c.d", []),
        ("e.f", []),
        (lambda obj: obj["c"], ["text"]),
    ],
)
def test_field_index_extracts_values_from_any_path(path: Any, values: list[str]) -> None:
    assert [*FieldIndex(path).values({"a": [{"b": ["x", 0]}, {}, {"b": False}], "c": "text"})] == values


def test_strict_status_type_does_not_need_to_declare_conditions() -> None:
    strict = msgspec.defstruct("Status", [], forbid_unknown_fields=True)
    assert resource("Thing", Part, status=strict).typed({"status": {"conditions": []}}).status == strict()


FORMATS: dict[str, tuple[Any, list[Any]]] = {
    "timestamp": (
        datetime,
        [
            *("2026-01-02t03:04:05z", "2026-01-02T03:04:05.1234567891Z", "2026-01-02T03:04:05,5+99:99"),
            *(
                "0000-01-01T00:00:00Z",
                "9999-12-31T23:59:59.9999999Z",
                "2026-01-02T03:04:05ZTx",
                "2026-01-02T23:59:60Z",
            ),
        ],
    ),
    "day": (date, ["2026-01-02", "0000-01-01", "2026-02-30"]),
    "clock": (time, ["03:04:05", "03:04:05.5+01:00", "noon", "24:00:00"]),
    "span": (timedelta, ["1h30m", "PT90S", "-P1Y2DT0.5S", "P1DT", "1 week", "99999999999999h", ""]),
    "uuid": (UUID, ["A" * 8 + "-aaaa" * 3 + "-" + "a" * 12, "a" * 8 + "-" + "a" * 24]),
    "port": (Annotated[int, msgspec.Meta(ge=1), pydantic.Field(ge=1)] | str, [1, "http", 0]),
}


@pytest.mark.api_server(controllers=False)
def test_every_value_that_the_crd_admits_can_be_read(api_server: ApiServer, client: Client) -> None:
    fields = {name: (type_ | None, None) for name, (type_, _) in FORMATS.items()}
    struct_only = {"amount": (Decimal, ["-1.50", "1E+3", "many"]), "data": (bytes, ["YQ==", "YQ", "Y Q="])}
    struct_fields = fields | {name: (type_ | None, None) for name, (type_, _) in struct_only.items()}
    kinds = {
        resource(
            "Struct", msgspec.defstruct("Spec", [(name, *each) for name, each in struct_fields.items()])
        ): FORMATS | struct_only,
        resource("Model", pydantic.create_model("Spec", **fields)): FORMATS,
    }
    api_server.apply_definition(*(kind.crd() for kind in kinds))
    for kind, formats in kinds.items():
        for name, (_, values) in formats.items():
            for value in values:
                obj = {"metadata": {"name": "a"}, "spec": {name: value}}
                try:
                    spec = kind.typed(client.create(kind, obj, "default", dry_run=True)).spec
                except Invalid:
                    assert value != values[0], f"{kind.kind}.{name} rejects a valid value"
                    continue
                rewritten = kind.changed({"metadata": {"name": "a"}}, spec=spec)
                assert kind.typed(client.create(kind, rewritten, "default", dry_run=True)).spec == spec
        assert kind.typed({"spec": {"span": "1h30m"}}).spec.span == timedelta(minutes=90)


LOSSY_MODEL_FIELDS = {
    "url": (pydantic.HttpUrl, "https://example.com/"),
    "address": (IPv4Address, "192.0.2.1"),
    "password": (pydantic.SecretStr, "text"),
    "past": (pydantic.PastDatetime, "2020-01-01T00:00:00Z"),
    "ports": (dict[int, str], {"80": "http"}),
    "choice": (int | Literal["a"], "a"),
}
LOSSY_STRUCT_FIELDS = {
    "ports": (dict[int, str], {"80": "http"}),
    "parts": (frozenset[Part], [{"port": 1}]),
    "noon": (Annotated[time, msgspec.Meta(tz=False)], "12:00:00"),
}


@pytest.mark.api_server(controllers=False)
def test_type_that_a_crd_cannot_enforce_gets_a_crd_and_a_warning(
    api_server: ApiServer, client: Client
) -> None:
    model = pydantic.create_model(
        "Spec", **{name: (each[0], ...) for name, each in LOSSY_MODEL_FIELDS.items()}
    )
    struct = make_dataclass("Spec", [(name, each[0]) for name, each in LOSSY_STRUCT_FIELDS.items()])
    for kind, fields in (
        (resource("Model", model), LOSSY_MODEL_FIELDS),
        (resource("Data", struct), LOSSY_STRUCT_FIELDS),
    ):
        with pytest.warns(UserWarning, match=r"spec\.") as caught:
            api_server.apply_definition(kind.crd())
        assert {str(each.message).split(": ")[1] for each in caught} == {f"spec.{name}" for name in fields}
        spec = {name: value for name, (_, value) in fields.items()}
        stored = client.create(kind, {"metadata": {"name": "a"}, "spec": spec}, "default")
        assert (stored["spec"], kind.typed(stored).spec.ports) == (spec, {80: "http"})


class Workload(Wire, frozen=True):
    templates: dict[str, V1PodTemplateSpec]
    selector: V1LabelSelector | None = None


@pytest.mark.api_server(controllers=False)
def test_official_models_work_inside_a_spec(api_server: ApiServer, client: Client) -> None:
    kind = resource("Workload", Workload, annotations={"example.com/docs": "here"})
    api_server.apply_definition(kind.crd())
    assert annotations_of(client.get(CUSTOM_RESOURCE_DEFINITION, kind.resource)) == {
        "example.com/docs": "here"
    }
    container = V1Container(name="web", readiness_probe=V1Probe(http_get=V1HTTPGetAction(port="http")))
    spec = Workload({"web": V1PodTemplateSpec(spec=V1PodSpec(containers=[container]))})
    created = kind.create(client, "a", "default", spec=spec)
    assert created.spec == spec
    assert created.object["spec"]["templates"]["web"]["spec"]["containers"] == [
        {"name": "web", "readinessProbe": {"httpGet": {"port": "http"}}}
    ]
    created.spec.templates["web"].spec.containers[0].image = "web:1"
    assert (
        kind.patch(client, created, spec=created.spec).spec.templates["web"].spec.containers[0].image
        == "web:1"
    )
    kind.delete(client, "a", "default")
    assert kind.list(client) == []


@pytest.mark.api_server(controllers=False)
def test_client_writes_official_models_at_any_depth(client: Client) -> None:
    metadata = V1ObjectMeta(name="a", namespace="default")
    secret = model_of(client.create(SECRET, V1Secret(metadata=metadata, string_data={"k": "a"})), V1Secret)
    secret.data["other"] = "Yg=="
    assert client.update(SECRET, secret)["data"] == {"k": "YQ==", "other": "Yg=="}
    pod = {"metadata": metadata, "spec": {"containers": [V1Container(name="web", image="web")]}}
    applied = client.patch(POD, "a", pod, "default", patch_type="apply", field_manager="test", dry_run=True)
    assert applied["spec"]["containers"][0]["image"] == "web"


def test_status_may_declare_conditions_of_its_own_shape() -> None:
    status = make_dataclass("Status", [("conditions", tuple[str, ...], ())])
    typed = resource("Thing", Part, status=status).typed({"status": {"conditions": ["up"]}})
    assert (typed.status.conditions, typed.conditions.items) == (("up",), ())
