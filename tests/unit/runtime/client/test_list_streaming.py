from __future__ import annotations

import json
import tracemalloc
from typing import Any

import pytest

from captf_runtime.client import lists

BUILT_IN = '{"kind":"SecretList","metadata":{"resourceVersion":"7"},"items":[%s]}'
CUSTOM = '{"apiVersion":"a/v1","items":[%s],"kind":"AList","metadata":{"resourceVersion":"7"}}'
PLAIN = '{"metadata":{"name":"ä%d"}}'


@pytest.mark.parametrize("size", [1, 37, 500])
@pytest.mark.parametrize(
    ("frame", "item", "seconds", "early"),
    [
        (BUILT_IN, PLAIN, 1e9, True),
        (CUSTOM, '{"apiVersion":"a/v1","kind":"A","metadata":{"o":[{},{"apiVersion":"%d"}]}}\n', 1e9, True),
        (BUILT_IN, '{"metadata":{"name":"%d"},"spec":[{},{"metadata":{}}],"x":"]},{"}', 1e9, None),
        (BUILT_IN.replace('"7"', '"7","items":[{"metadata":{}},{"metadata":{}}]'), PLAIN, 1e9, None),
        (BUILT_IN.replace(":[", ": ["), PLAIN, 1e9, False),
        (BUILT_IN, PLAIN, 0, True),
    ],
)
def test_each_list_item_is_streamed_early_or_remains_in_the_body(
    monkeypatch: pytest.MonkeyPatch, size: int, frame: str, item: str, seconds: float, early: bool | None
) -> None:
    monkeypatch.setattr(lists, "_STREAM_BATCH_BYTES", 100)
    monkeypatch.setattr(lists, "_COMPRESSED_BATCH_BYTES", 300)
    monkeypatch.setattr(lists, "_STREAM_SECONDS", seconds)
    text = (frame % ",".join(item % number for number in range(50))).encode()
    taken: list[Any] = []
    rest = json.loads(
        lists.stream_items((text[at : at + size] for at in range(0, len(text), size)), taken.extend)
    )
    rest["items"][:0] = [json.loads(bytes(one)) for one in taken]
    assert rest == json.loads(text)
    assert early in (None, len(taken) > 40)


def test_late_list_is_read_to_its_end_first_and_needs_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lists, "_STREAM_SECONDS", 0)
    item = '{"metadata":{"name":"%d"},"spec":"' + "text" * 1000 + '"}'
    text = (BUILT_IN % ",".join(item % number for number in range(8000))).encode()
    pieces = (text[at : at + 65536] for at in range(0, len(text), 65536))
    unread = set()
    tracemalloc.start()
    try:
        lists.stream_items(pieces, lambda items: unread.add(next(pieces, None)))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert unread == {None}
    assert peak < len(text) / 3
