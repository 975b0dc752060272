"""How the results of mutate, validate and convert handlers become responses."""

import json
from typing import Any

import pytest
from kubernetes.client import V1Pod
from msgspec.structs import replace
from tests.support.notes import NOTE, NoteSpec, NoteStatus

from captf_runtime import AdmissionResponse, Kind, Object, ReconcileError, TerminalError
from captf_runtime.objects import POD
from captf_runtime.operator.admission import Hook
from captf_runtime.operator.versions import Versions
from captf_runtime.resources import Resource, Wire, model_of
from captf_runtime.webhook.admission import read_review
from captf_runtime.webhook.conversion import convert_review


def review(verb: Any, kind: Kind, function: Any, obj: Object) -> AdmissionResponse:
    return Hook(verb, kind, function)(read_review(json.dumps({"request": {"object": obj}}).encode()))


def returning(result: object) -> Any:
    def handler(*_: object) -> object:
        if isinstance(result, Exception):
            raise result
        return result

    return handler


@pytest.mark.parametrize("verb", ["mutate", "validate"])
@pytest.mark.parametrize(
    ("result", "allowed", "text"),
    [
        (None, True, ""),
        (AdmissionResponse.allow(warnings=["deprecated"]), True, "deprecated"),
        (AdmissionResponse.deny("no", warnings=["deprecated"]), False, "no deprecated"),
        ("a reason", False, "a reason"),
        (TerminalError("a reason"), False, "a reason"),
        (ReconcileError("a reason"), False, "a reason"),
        (True, False, "returned a bool: it must return None"),
        ({"text": "x"}, False, "returned a dict: it must return None"),
        (NoteStatus(), False, "returned a NoteStatus"),
    ],
)
def test_handler_result_becomes_the_response(verb: str, result: object, allowed: bool, text: str) -> None:
    response = review(verb, NOTE, returning(result), {"metadata": {}})
    assert response.allowed is allowed
    assert text in " ".join((response.message, *response.warnings))


def test_validator_cannot_change_the_object() -> None:
    response = review("validate", NOTE, returning(AdmissionResponse.mutated({})), {"metadata": {}})
    assert (response.allowed, response.object) == (False, None)


class Port(Wire, frozen=True):
    name: str = ""
    number: int = 80


class Spec(Wire, frozen=True):
    main: Port = Port()
    ports: tuple[Port, ...] = ()


NEW = {"future": 1}


@pytest.mark.parametrize(
    ("stored", "changed", "expected"),
    [
        ({"main": NEW}, Spec(Port(number=1)), {"main": {"number": 1, **NEW}}),
        ({"main": {"number": 1, **NEW}}, Spec(), {"main": {"number": 80, **NEW}}),
        ({"main": {"number": 1}, **NEW}, Spec(), NEW),
        ({"ports": [NEW]}, Spec(ports=(Port("a"), Port())), {"ports": [{"name": "a"}, NEW]}),
        (
            {"ports": [NEW, {}]},
            Spec(ports=(Port("a"), Port("b"))),
            {"ports": [{"name": "a", **NEW}, {"name": "b"}]},
        ),
        (
            {"ports": [{"name": "a", "gone": 1}, {"name": "b", **NEW}]},
            Spec(ports=(Port("b", 1),)),
            {"ports": [{"name": "b", "number": 1, **NEW}]},
        ),
    ],
)
def test_mutator_preserves_fields_that_its_type_does_not_declare(
    stored: Object, changed: Spec, expected: Object
) -> None:
    kind = Resource("example.com", "v1", "Server", "servers", spec=Spec)
    response = review("mutate", kind, returning(changed), {"metadata": {}, "spec": stored})
    assert response.object == {"metadata": {}, "spec": expected}


def test_mutator_can_return_a_spec_with_warnings() -> None:
    result = AdmissionResponse.mutated(NoteSpec("x"), warnings=["defaulted"])
    response = review("mutate", NOTE, returning(result), {"metadata": {}, "spec": NEW})
    assert response.object == {"metadata": {}, "spec": {"text": "x", **NEW}}
    assert response.warnings == ("defaulted",)


def test_mutator_cannot_replace_the_object_with_a_fragment() -> None:
    result = AdmissionResponse.mutated({"spec": {"text": "x"}})
    response = review("mutate", NOTE, returning(result), {"metadata": {}})
    assert not response.allowed
    assert "the whole changed object" in response.message


@pytest.mark.parametrize("wrap", [lambda pod: pod, AdmissionResponse.mutated], ids=["model", "response"])
def test_mutator_that_returns_an_official_model_preserves_newer_fields(wrap: Any) -> None:
    def pin_image(obj: Object, _: object) -> object:
        pod = model_of(obj, V1Pod)
        pod.spec.containers[0].image = "web:1"
        return wrap(pod)

    def pod(image: str) -> Object:
        return {
            "metadata": {"name": "a"},
            "spec": {"containers": [{"name": "web", "image": image, **NEW}], **NEW},
        }

    assert review("mutate", POD, pin_image, pod("web")).object == pod("web:1")


def convert(handler: Any, obj: Object, version: str = "v3") -> Object:
    """Convert an object from v2, through the hub v1, where `handler` performs the second step."""
    v2, v3 = (
        Resource("example.com", name, "Note", "notes", spec=NoteSpec, status=NoteStatus)
        for name in ("v2", "v3")
    )
    versions = Versions(
        NOTE, {(v2, NOTE): lambda note: NoteSpec(f"{note.spec.text} hub"), (NOTE, v3): handler}
    )
    request = {
        "uid": "u",
        "desiredAPIVersion": f"example.com/{version}",
        "objects": [obj | {"apiVersion": v2.api_version}],
    }
    body = convert_review(
        lambda each, target: versions.convert(each, target, lambda function, argument: function(argument)),
        json.dumps({"request": request}).encode(),
    )
    return json.loads(body)["response"]


def test_conversion_goes_through_the_hub_and_keeps_conditions() -> None:
    stored = {"spec": {"text": "v2"}, "status": {"ticks": 1, "conditions": []}}
    response = convert(lambda note: (NoteSpec(f"{note.spec.text} v3"), replace(note.status, ticks=2)), stored)
    assert response["convertedObjects"] == [
        {
            "apiVersion": "example.com/v3",
            "spec": {"text": "v2 hub v3"},
            "status": {"ticks": 2, "conditions": []},
        }
    ]


@pytest.mark.parametrize(
    ("result", "version", "message"),
    [
        (TerminalError("too old"), "v3", "too old"),
        (None, "v3", "must return a NoteSpec"),
        (ValueError("s3cret"), "v3", "see the log"),
        (NoteSpec(), "v9", "no convert handler for example.com/v9"),
    ],
)
def test_failed_conversion_gives_the_reason(result: object, version: str, message: str) -> None:
    response = convert(returning(result), {}, version)
    assert (response["uid"], response["result"]["status"]) == ("u", "Failure")
    assert message in response["result"]["message"]
