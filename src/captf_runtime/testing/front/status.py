"""Error responses in the format and wording of kube-apiserver."""

from __future__ import annotations

import msgspec

from captf_runtime.objects import Object
from captf_runtime.testing.front.http_server import Response

MODIFIED = "the object has been modified; please apply your changes to the latest version and try again"


class ApiStatus(Exception):
    """An error that is returned to the client as a failure `Status`."""

    def __init__(self, code: int, message: str, reason: str = "", details: Object | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.reason = reason
        self.details = details or {}

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.code, self.message), vars(self)

    def response(self) -> Response:
        """Return the error as an HTTP response."""
        fields = {"message": self.message, "reason": self.reason, "details": self.details, "code": self.code}
        body: Object = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure"}
        body |= {key: value for key, value in fields.items() if value}
        wait = self.details.get("retryAfterSeconds")
        headers = [] if wait is None else [("Retry-After", str(wait))]
        return Response(self.code, msgspec.json.encode(body), headers=headers)

    def event(self) -> bytes:
        """Return the error as the ERROR event that ends a watch."""
        return b'{"type":"ERROR","object":%b}\n' % self.response().body


def object_error(code: int, reason: str, plural: str, group: str, name: str, text: str) -> ApiStatus:
    """Return an error for one object. The first `{}` in `text` is replaced by a name such as `jobs.batch "a"`."""
    subject = (f"{plural}.{group}" if group else plural) + (f' "{name}"' if name else "")
    details = {key: value for key, value in (("name", name), ("group", group), ("kind", plural)) if value}
    return ApiStatus(code, text.replace("{}", subject, 1), reason, details)


def conflict(plural: str, group: str, name: str, message: str = MODIFIED) -> ApiStatus:
    """Return a 409 error. The default message is the one for a stale resourceVersion."""
    return object_error(
        409, "Conflict", plural, group, name, "Operation cannot be fulfilled on {}: " + message
    )


def forbidden(plural: str, group: str, name: str, message: str) -> ApiStatus:
    """Return a 403 error."""
    return object_error(403, "Forbidden", plural, group, name, "{} is forbidden: " + message)


def expired(message: str = "The resourceVersion for the provided watch is too old.") -> ApiStatus:
    """Return the 410 error for a resourceVersion that has been compacted."""
    return ApiStatus(410, message, "Expired")
