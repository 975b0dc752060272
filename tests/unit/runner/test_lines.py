from __future__ import annotations

import pytest

from captf_controllers.runner.terraform.lines import OMITTED_LINE, Capture, LineSplitter, Tail


@pytest.mark.parametrize("size", [1, 2, 3, 7, 100])
def test_lines_are_complete_and_bounded_for_any_chunking(size: int) -> None:
    stream, seen = b"one\ntwo\r\n\n12345678\n1234\na\xffb\n123456", []
    splitter = LineSplitter(seen.append, limit=4)
    for start in range(0, len(stream), size):
        splitter.feed(stream[start : start + size])
    splitter.close()
    assert seen == ["one", "two", "", OMITTED_LINE, "1234", "a\ufffdb", OMITTED_LINE]


def test_tail_keeps_whole_lines_only() -> None:
    tail = Tail(limit=10)
    tail.feed(b"secret")
    assert tail.text() == "secret"
    tail.feed(b"-value\nlast ")
    tail.feed(b"one\n")
    assert tail.text() == "last one\n"


def test_capture_over_its_limit_is_empty() -> None:
    capture = Capture(4)
    capture.feed(b"1234")
    assert not capture.overflowed
    capture.feed(b"5")
    capture.feed(b"6")
    assert capture.overflowed
    assert capture.take() == b""
