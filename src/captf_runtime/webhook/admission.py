"""The request and response types of admission webhooks, and their AdmissionReview encoding. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias, cast

import msgspec

from captf_runtime.client.nesting import cut, is_deep
from captf_runtime.objects import Object

API_VERSION: Final = "admission.k8s.io/v1"

_DECODABLE_LEVELS: Final = 800
"""A nesting depth that every supported Python can decode."""

ViolationType = Literal[
    "FieldValueRequired",
    "FieldValueInvalid",
    "FieldValueForbidden",
    "FieldValueTooMany",
    "FieldValueNotSupported",
    "FieldValueDuplicate",
    "FieldValueNotFound",
    "InternalError",
]


class ReviewError(Exception):
    """The request body is not a valid review. The message is safe to send to the client."""

    def __init__(self, message: str, uid: str = "") -> None:
        super().__init__(message)
        self.uid = uid


@dataclass(frozen=True, slots=True)
class UserInfo:
    """The authenticated user who sent the request to the API server."""

    username: str = ""
    uid: str = ""
    groups: tuple[str, ...] = ()
    extra: tuple[tuple[str, tuple[str, ...]], ...] = ()


@dataclass(frozen=True, slots=True)
class AdmissionRequest:
    """An API request that is waiting for admission.

    Args:
        uid: The unique ID of the review.
        operation: CREATE, UPDATE, DELETE or CONNECT.
        group: The API group of the object.
        version: The API version of the object, which is the version that the webhook is registered for.
        kind: The kind of the object.
        resource: The plural resource name.
        subresource: The subresource, or "".
        namespace: The namespace of the object.
        name: The name of the object. It is empty on CREATE if the API server generates the name.
        object: The new object. None on DELETE.
        old_object: The stored object. None on CREATE.
        user: The user who sent the request.
        dry_run: Whether the request is a dry run, which must not have side effects.
        options: The options of the request, such as the `DeleteOptions` with its propagation policy, or None.
    """

    uid: str
    operation: str
    group: str
    version: str
    kind: str
    resource: str
    subresource: str
    namespace: str
    name: str
    object: Object | None
    old_object: Object | None
    user: UserInfo
    dry_run: bool
    options: Object | None = None


@dataclass(frozen=True, slots=True)
class Violation:
    """One validation error in an object.

    Args:
        type: The machine-readable category.
        field: The path of the field, such as "spec.jobs.env[0].name".
        message: A human-readable explanation. It must not contain secret values.
    """

    type: ViolationType
    field: str
    message: str


@dataclass(frozen=True, slots=True)
class AdmissionResponse:
    """The decision of an admission webhook. Create one with `allow`, `deny`, `invalid` or `mutated`.

    Args:
        allowed: Whether the request is admitted.
        code: The HTTP status code that the client gets if the request is denied.
        reason: The machine-readable reason of a denial, such as "Invalid" or "Forbidden".
        message: The human-readable reason of a denial.
        violations: The individual validation errors.
        warnings: Messages for the client, whether or not the request is admitted. Each is joined into one line and
            truncated to 256 characters.
        object: The object to store instead of the requested one. Only valid for a mutating webhook.
    """

    allowed: bool
    code: int = 200
    reason: str = ""
    message: str = ""
    violations: tuple[Violation, ...] = ()
    warnings: tuple[str, ...] = ()
    object: Object | None = None

    @classmethod
    def mutated(cls, obj: Any, *, warnings: Sequence[str] = ()) -> AdmissionResponse:
        """Admit the request with a changed object, which may be `request.object` modified in place.

        The object is a dict. A mutate handler of an `Operator` may also pass a spec or a model.
        """
        return cls(allowed=True, warnings=tuple(warnings), object=obj)

    @classmethod
    def allow(cls, *, warnings: Sequence[str] = ()) -> AdmissionResponse:
        """Admit the request unchanged."""
        return cls(allowed=True, warnings=tuple(warnings))

    @classmethod
    def deny(
        cls, message: str, *, code: int = 403, reason: str = "Forbidden", warnings: Sequence[str] = ()
    ) -> AdmissionResponse:
        """Deny the request, by default with 403 Forbidden."""
        return cls(allowed=False, code=code, reason=reason, message=message, warnings=tuple(warnings))

    @classmethod
    def invalid(
        cls, request: AdmissionRequest, violations: Sequence[Violation], *, warnings: Sequence[str] = ()
    ) -> AdmissionResponse:
        """Deny the request with 422 Invalid. Each violation becomes a cause and is listed in the message."""
        subject = f"{request.kind}.{request.group}" if request.group else request.kind
        listed = [
            f"{violation.field}: {violation.message}" if violation.field else violation.message
            for violation in violations
        ]
        joined = listed[0] if len(listed) == 1 else "[" + ", ".join(listed) + "]"
        return cls(
            allowed=False,
            code=422,
            reason="Invalid",
            message=f'{subject} "{request.name}" is invalid: {joined}',
            violations=tuple(violations),
            warnings=tuple(warnings),
        )

    @classmethod
    def failed(cls, message: str) -> AdmissionResponse:
        """Deny the request with 500 InternalError, because the webhook could not check it."""
        return cls(allowed=False, code=500, reason="InternalError", message=message)


Validator: TypeAlias = Callable[[AdmissionRequest], AdmissionResponse]
"""Decides on an admission request. If it raises an exception, the request is denied with status 500."""


def review_request(body: bytes, review_kind: str) -> Object:
    """Return the `request` field of an AdmissionReview or a ConversionReview.

    Raises:
        ReviewError: The body is empty, is not JSON, or has no request.
    """
    if not body:
        raise ReviewError("the request has no body")
    try:
        review = msgspec.json.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise ReviewError("the body is not JSON") from None
    except RecursionError:
        raise ReviewError("the body is nested too deeply", _uid_for_denial(body)) from None
    request = review.get("request") if isinstance(review, dict) else None
    if not isinstance(request, dict):
        raise ReviewError(f"the body is not {review_kind} with a request")
    return request


def _uid_for_denial(body: bytes) -> str:
    """Return the UID of a review that is nested too deeply, or "" to leave the decision to the failure policy.

    The API server treats a response without the UID as a failed call, which the policy `Ignore` admits. That is wanted
    only if the stored object is already too deep, because it could otherwise never be repaired or deleted.
    """
    try:
        skeleton, parts = cut(body, 2)
        request = _fields(_fields(msgspec.json.decode(skeleton)).get("request"))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ""
    stored = request.get("oldObject")
    if isinstance(stored, int) and 0 <= stored < len(parts) and is_deep(parts[stored], _DECODABLE_LEVELS):
        return ""
    return _text(request.get("uid"))


def read_review(body: bytes) -> AdmissionRequest:
    """Decode the request of an AdmissionReview.

    Raises:
        ReviewError: The body is not a review, or `object` or `oldObject` is not a JSON object.
    """
    request = review_request(body, "an AdmissionReview")
    uid = _text(request.get("uid"))
    for name in ("object", "oldObject"):
        if not isinstance(request.get(name), (dict, type(None))):
            raise ReviewError(f"request.{name} is not an object", uid)
    kind, resource, user = (_fields(request.get(name)) for name in ("kind", "resource", "userInfo"))
    extra = _fields(user.get("extra"))
    return AdmissionRequest(
        uid=uid,
        operation=_text(request.get("operation")),
        group=_text(kind.get("group")),
        version=_text(kind.get("version")),
        kind=_text(kind.get("kind")),
        resource=_text(resource.get("resource")),
        subresource=_text(request.get("subResource")),
        namespace=_text(request.get("namespace")),
        name=_text(request.get("name")),
        object=request.get("object"),
        old_object=request.get("oldObject"),
        user=UserInfo(
            username=_text(user.get("username")),
            uid=_text(user.get("uid")),
            groups=_texts(user.get("groups")),
            extra=tuple((name, _texts(values)) for name, values in extra.items()),
        ),
        dry_run=request.get("dryRun") is True,
        options=_fields(request.get("options")) or None,
    )


def render_review(response: AdmissionResponse, uid: str, request: AdmissionRequest | None = None) -> bytes:
    """Encode a response as an AdmissionReview. A mutated object is sent as a JSON patch against `request.object`."""
    fields: dict[str, Any] = {"uid": uid, "allowed": response.allowed}
    if response.warnings:
        fields["warnings"] = [" ".join(warning.split())[:256] for warning in response.warnings]
    if request and response.object is not None and (patch := [*_operations(request.object, response.object)]):
        fields |= {"patchType": "JSONPatch", "patch": msgspec.json.encode(patch)}
    if not response.allowed:
        status: dict[str, Any] = {
            "status": "Failure",
            "code": response.code,
            "reason": response.reason,
            "message": response.message,
        }
        if request is not None and response.violations:
            status["details"] = {
                "group": request.group,
                "kind": request.kind,
                "name": request.name,
                "causes": [
                    {"reason": violation.type, "message": violation.message, "field": violation.field}
                    for violation in response.violations
                ],
            }
        fields["status"] = status
    return msgspec.json.encode({"apiVersion": API_VERSION, "kind": "AdmissionReview", "response": fields})


def _operations(before: object, after: object, path: str = "") -> Iterator[Object]:
    """Yield the JSON patch (RFC 6902) that turns `before` into `after`. A changed list is replaced as a whole."""
    if isinstance(before, dict) and isinstance(after, dict):
        for key in before | after:
            inner = f"{path}/{key.replace('~', '~0').replace('/', '~1')}"
            if key not in after:
                yield {"op": "remove", "path": inner}
            elif key not in before:
                yield {"op": "add", "path": inner, "value": after[key]}
            else:
                yield from _operations(before[key], after[key], inner)
    elif msgspec.json.encode(before) != msgspec.json.encode(after):  # In Python, True == 1.
        yield {"op": "replace", "path": path, "value": after}


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _texts(value: object) -> tuple[str, ...]:
    return tuple(item for item in value if isinstance(item, str)) if isinstance(value, list) else ()


def _fields(value: object) -> dict[str, Any]:
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}
