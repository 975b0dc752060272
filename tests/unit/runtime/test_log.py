from __future__ import annotations

import io
import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from captf_runtime import log


@pytest.fixture
def stream() -> Iterator[io.StringIO]:
    level = log.get_level()
    stream = io.StringIO()
    yield stream
    log.configure(level, "text", None)


def lines(stream: io.StringIO) -> list[dict[str, object]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_lines_carry_the_bound_pairs(stream: io.StringIO) -> None:
    log.configure("info", "json", stream)
    logger = log.get_logger("work")
    with log.bound(
        controller="machines", kind="Machine", namespace="default", name="m-1", reconcileID="some-id"
    ):
        logger.info("created", job="j-1")
    logger.info("outside")
    inside, outside = lines(stream)
    assert inside["msg"] == "created"
    assert inside["logger"] == "work"
    assert inside["level"] == "info"
    assert inside["job"] == "j-1"
    assert str(inside["caller"]).startswith("test_log.py:")
    assert isinstance(inside["ts"], float)
    expected = {"controller": "machines", "kind": "Machine", "namespace": "default", "name": "m-1"}
    assert expected.items() <= inside.items()
    assert inside["reconcileID"] == "some-id"
    assert "controller" not in outside


@pytest.mark.parametrize("key", ["token", "Authorization", "body", "data", "stringData", "password"])
@pytest.mark.parametrize("format", ["json", "text"])
def test_values_under_secret_keys_are_never_rendered(
    stream: io.StringIO, key: str, format: log.Format
) -> None:
    log.configure("debug", format, stream)
    log.get_logger().error("oops", **{key: "hunter2"})
    assert "hunter2" not in stream.getvalue()
    assert "[redacted]" in stream.getvalue()


def test_level_can_be_changed_at_runtime(stream: io.StringIO) -> None:
    log.configure("warning", "json", stream)
    logger = log.get_logger().bind(part="x")
    logger.info("hidden")
    log.set_level("debug")
    assert log.get_level() == "debug"
    logger.debug("shown")
    log.set_level("error")
    logger.warning("hidden too")
    assert [line["msg"] for line in lines(stream)] == ["shown"]


def test_unknown_level_or_format_is_rejected() -> None:
    with pytest.raises(ValueError, match="one of debug, info, warning, error"):
        log.set_level("trace")
    with pytest.raises(ValueError, match="text or json"):
        log.configure("info", "xml")  # type: ignore[arg-type]


def test_errors_are_rendered_with_type_and_stack(stream: io.StringIO) -> None:
    log.configure("info", "json", stream)
    logger = log.get_logger()
    try:
        raise KeyError("missing")
    except KeyError as error:
        logger.exception("failed")
        logger.error("failed", err=error)
    first, second = lines(stream)
    assert first["err"] == second["err"] == "KeyError: 'missing'"
    assert "test_errors_are_rendered_with_type_and_stack" in str(first["stack"])
    assert "stack" not in second


def test_text_format_quotes_values_and_indents_continuation_lines(stream: io.StringIO) -> None:
    log.configure("info", "text", stream)
    log.get_logger("x").warning(
        "held",
        Machine={"namespace": "default", "name": "m-1"},
        why='a "quote"\nand a line',
        err=ExceptionGroup("both failed", [OSError("no"), KeyError(1)]),
    )
    text = stream.getvalue()
    assert "WARNING held" in text
    assert 'Machine="default/m-1"' in text
    assert 'why="a \\"quote\\"\n    and a line"' in text
    assert text.endswith('err="both failed: OSError: no; KeyError: 1"\n')


def test_standard_logging_is_forwarded_from_warning_by_default(stream: io.StringIO) -> None:
    log.configure("debug", "json", stream)
    other = logging.getLogger("another_package")
    other.debug("response body: %s", "hunter2")
    other.warning("pool is %s", "full")
    assert [(line["msg"], line["logger"]) for line in lines(stream)] == [("pool is full", "another_package")]


def test_standard_logger_with_a_lower_level_is_forwarded_from_info(stream: io.StringIO) -> None:
    log.configure("debug", "json", stream)
    own = logging.getLogger("my.program")
    own.setLevel(logging.DEBUG)
    own.debug("a body")
    own.info("mine")
    logging.getLogger("another_package").info("theirs")
    assert [line["msg"] for line in lines(stream)] == ["mine"]


def test_standard_logging_keeps_its_traceback(stream: io.StringIO) -> None:
    log.configure("info", "json", stream)
    other = logging.getLogger("another_package")
    try:
        int("one")
    except ValueError:
        other.exception("failed")
        other.warning("retrying", exc_info=True)
        other.error("plain")
    other.warning("here", stack_info=True)
    other.handle(logging.makeLogRecord({"levelno": logging.ERROR, "exc_text": "a worker's traceback"}))
    failed, retrying, plain, here, received = lines(stream)
    assert 'int("one")' in failed["stack"]
    assert retrying["stack"] == failed["stack"]
    assert "stack" not in plain
    assert "stack_info=True" in here["stack"]
    assert received["stack"] == "a worker's traceback"


def test_closed_stream_does_not_raise(stream: io.StringIO) -> None:
    closed = io.StringIO()
    log.configure("info", "json", closed)
    closed.close()
    log.get_logger().info("this line is lost")


def test_text_format_escapes_control_characters_and_forged_lines(
    capsys: pytest.CaptureFixture[str],
) -> None:
    log.configure("info", "text")
    log.get_logger("x").warning("m\x1b[2J\nlevel=info forged", err=ValueError("e\x07\x9b31m"), name="n\r\x00")
    first, second = capsys.readouterr().err.splitlines()
    assert "m\\x1b[2J" in first
    assert second.startswith("    level=info forged")
    assert 'name="n\\x0d\\x00" err="ValueError: e\\x07\\x9b31m"' in second


def test_bind_extends_a_copy_and_the_pairs_of_a_call_take_precedence(stream: io.StringIO) -> None:
    log.configure("info", "json", stream)
    logger = log.get_logger(name="work", job="first")
    logger.bind(job="second", step="plan").info("bound", step="apply")
    logger.info("original")
    assert [(line["job"], line.get("step")) for line in lines(stream)] == [
        ("second", "apply"),
        ("first", None),
    ]


@pytest.mark.parametrize("format_", ["json", "text"])
def test_file_name_that_is_not_utf8_is_logged(stream: io.StringIO, format_: str) -> None:
    name = b"gr\xf6sse.txt".decode(errors="surrogateescape")
    log.configure("info", format_, stream)
    log.get_logger("test").error(f"cannot read {name}", err=OSError(name), files=[Path(name), {name: name}])
    assert stream.getvalue().encode().count(b"gr?sse.txt") == 5
