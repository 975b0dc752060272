"""The runner passes a result of any size to the manager, and loses no fact."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from captf_controllers.jobs.result import parse_result
from captf_controllers.runner.protocol.result import (
    MAX_MESSAGE_BYTES,
    MAX_REPORT_BYTES,
    PREVENT_DESTROY,
    PROTECTED,
    Changes,
    Drift,
    PlanSummary,
    ResourceError,
    Result,
    RunError,
    Step,
    encode_result,
    encode_usage_error,
    send_result,
)
from captf_controllers.runner.protocol.verification import VerificationReport
from captf_controllers.runner.report.document import Failure, write_message

HASH = "p2:" + "a" * 64
ADDRESSES = tuple(f'module.role.server.member["workers-{index}"]' for index in range(10))
LARGE = Result(
    "1.11.4",
    [Step("init", 0, 1.2), Step("apply", 1, 0.0)],
    RunError("step", "apply", "t" * 512, tuple(ResourceError(one, "e" * 400) for one in ADDRESSES)),
    Changes(add=1, imported=2),
    Drift(True, update=10, resources=ADDRESSES),
    PlanSummary(HASH, replace=50, resources=("p" * 100,) * 50, vms=ADDRESSES[:1], tainted_vms=ADDRESSES[:1]),
    VerificationReport(credentials="ab", not_found="vm.a"),
    forgotten=ADDRESSES[:2],
    failed_creations=ADDRESSES[:2],
    unsaved_state="connection refused",
)


def sent(result: Result, *, is_saved: bool = True) -> tuple[list[str], list[bytes]]:
    """Return each termination message that the runner writes, and each report that it tries to save."""
    messages: list[bytes] = []
    reports: list[bytes] = []

    def save(report: bytes) -> bool:
        assert messages, "the pod may be killed during the request"
        reports.append(report)
        return is_saved

    send_result(result, messages.append, save)
    return [message.decode() for message in messages], reports


def test_small_result_needs_no_report() -> None:
    result = Result("1.11.4", [Step("init", 0, 1.2)], changes=Changes(), drift=Drift())
    (message,), reports = sent(result)
    assert (parse_result(message), reports) == (result, [])


def test_large_result_arrives_whole_through_its_report() -> None:
    (*_, message), (report,) = sent(LARGE)
    assert parse_result(message, lambda: report) == LARGE
    assert json.loads(message)["error"]["step"] == "apply"


@pytest.mark.parametrize("saved", [b"", encode_result(replace(LARGE, omitted="of another Job"))])
def test_missing_or_replaced_report_is_no_result(saved: bytes) -> None:
    assert parse_result(sent(LARGE)[0][-1], lambda: saved) is None


def test_result_that_cannot_be_saved_loses_only_text_for_users() -> None:
    (message,), _ = sent(LARGE, is_saved=False)
    assert parse_result(message) == replace(
        LARGE,
        error=replace(LARGE.error, resources=tuple(map(ResourceError, ADDRESSES))),
        drift=replace(LARGE.drift, resources=ADDRESSES[:5]),
        plan=replace(LARGE.plan, resources=LARGE.plan.resources[:5], truncated=True),
    )


def test_facts_above_every_limit_are_no_result() -> None:
    (message,), reports = sent(Result(forgotten=["a" * 64] * (MAX_REPORT_BYTES // 64)))
    assert (parse_result(message[:4096]), reports) == (None, [])


@settings(deadline=None)
@given(st.text(max_size=2000) | st.just("\0" * 2000))
def test_message_fits_into_a_pod_with_twelve_containers(text: str) -> None:
    message = sent(Result(error=RunError("plan-changed", "apply-refresh-only", text)))[0][-1]
    assert max(len(message.encode()), len(encode_usage_error(text))) <= MAX_MESSAGE_BYTES <= (12 << 10) // 12


def test_usage_error_has_the_form_that_every_release_reads() -> None:
    error = {"kind": "step", "step": "flags", "tail": "unknown flag --op"}
    assert json.loads(encode_usage_error("unknown flag --op")) == {"version": 1, "error": error}


@pytest.mark.parametrize(
    ("tail", "summary", "cause"),
    [
        ("a.b: Error: Inst…", "Instance cannot be destroyed", PREVENT_DESTROY),
        ("Error: set disableApiTermination", "", PROTECTED),
        ("Error: in use", "in use", ""),
    ],
)
def test_runner_names_the_cause_of_an_error(tail: str, summary: str, cause: str) -> None:
    assert Failure("step", "plan", tail, [ResourceError("a.b", summary)]).reported().cause == cause


def test_lone_surrogates_are_replaced() -> None:
    assert json.loads(encode_result(Result(omitted="a\ud800b")))["omitted"] == "a\ufffdb"


def test_file_is_private_and_overwritten_in_place(tmp_path: Path) -> None:
    path = tmp_path / "result"
    write_message(b"a longer message", {"CAPTF_RESULT": str(path)})
    assert path.stat().st_mode & 0o777 == 0o600
    inode = path.stat().st_ino
    write_message(b"short", {"CAPTF_RESULT": str(path)})
    assert (path.read_bytes(), path.stat().st_ino) == (b"short", inode)
