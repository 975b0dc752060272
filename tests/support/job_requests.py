"""Writes the fields of a Job's request as short words, such as `--guard-deletes` and `--expect-plan=p2:1`."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from captf_controllers.runner.protocol.request import Request, decode_request
from captf_runtime.objects import Object


def request_of(job: Object) -> Request:
    """Return the request that the Job's runner gets."""
    return decode_request(job["spec"]["template"]["spec"]["containers"][0]["args"])


def word(name: str, value: object) -> str:
    """Return the word for a field. A value that is not a string is written as JSON."""
    flag = "--" + name.replace("_", "-")
    return flag if value is True else f"{flag}={value if isinstance(value, str) else json.dumps(value)}"


def words_of(request: Request) -> list[str]:
    """Return a word for each field that is not empty."""
    return [word(name, value) for name, value in asdict(request).items() if value]


def fields_of(words: Iterable[str]) -> dict[str, Any]:
    """Return the fields that the words set. The last word for a field counts."""
    fields = {}
    for one in words:
        flag, has_value, text = one.partition("=")
        name = flag.removeprefix("--").replace("-", "_")
        is_text = Request.__annotations__[name] == "str"
        fields[name] = text if is_text else json.loads(text) if has_value else True
    return fields
