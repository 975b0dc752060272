"""A failed conversion whose message quotes a file name which is not UTF-8 still reaches the API server."""

import json

from captf_runtime.objects import Object
from captf_runtime.webhook.conversion import ConversionError, convert_review

NAME = b"gr\xf6sse.txt".decode(errors="surrogateescape")


def test_failed_conversion_is_encoded() -> None:
    def fail(*_: object) -> Object:
        raise ConversionError(NAME)

    request = {
        "uid": "1",
        "desiredAPIVersion": "example.com/v2",
        "objects": [{"apiVersion": "example.com/v1"}],
    }
    response = json.loads(convert_review(fail, json.dumps({"request": request}).encode()))["response"]
    assert response["result"] == {"status": "Failure", "message": "gr?sse.txt"}
