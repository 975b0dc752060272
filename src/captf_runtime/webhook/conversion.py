"""The ConversionReview protocol, with which the API server converts custom resources between API versions."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

import msgspec

from captf_runtime.encoding import encodable
from captf_runtime.log import get_logger
from captf_runtime.objects import Object
from captf_runtime.webhook.admission import ReviewError, review_request

Converter: TypeAlias = Callable[[Object, str], Object]
"""Takes an object and the desired `apiVersion`, and returns the object in that version."""

_logger = get_logger(__name__)


class ConversionError(Exception):
    """An object cannot be converted. Unlike the text of other exceptions, the message is sent to the client."""


def convert_review(converter: Converter, body: bytes) -> bytes:
    """Convert all objects of a ConversionReview and return the encoded response. Any error fails the whole review."""
    uid = ""
    try:
        request = review_request(body, "a ConversionReview")
        uid = request.get("uid", "")
        converted = [converter(obj, request["desiredAPIVersion"]) for obj in request["objects"]]
        return _encode({"uid": uid, "result": {"status": "Success"}, "convertedObjects": converted})
    except (ReviewError, ConversionError) as error:
        _logger.error("conversion failed", err=error)
        message = encodable(str(error))
    except BaseException:  # No exception of a converter may stop the server.
        _logger.exception("conversion failed")
        message = "the conversion failed, see the log of the webhook server"
    return _encode({"uid": uid, "result": {"status": "Failure", "message": message}})


def _encode(response: Object) -> bytes:
    review = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response}
    return msgspec.json.encode(review)
