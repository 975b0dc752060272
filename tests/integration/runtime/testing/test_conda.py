"""Tests of the child process that isolates py-rattler's native threads."""

import asyncio
import atexit
import os
import subprocess
import sys

import pytest

from captf_runtime.testing.conda import run_in_child


async def crash_at_interpreter_shutdown(result):
    atexit.register(os.abort)
    return result


async def exit_without_a_result(status):
    os._exit(status)


async def raise_error(error):
    atexit.register(os.abort)
    raise error


async def print_and_return(result):
    print("output of the child", flush=True)
    return result


async def wait_forever():
    try:
        print("started", flush=True)
        await asyncio.Event().wait()
    finally:
        print("cancelled", flush=True)


def test_child_does_not_shut_its_interpreter_down():
    assert run_in_child(crash_at_interpreter_shutdown, result={"size": 3}) == {"size": 3}


def test_child_that_ends_without_a_result_is_reported():
    with pytest.raises(OSError, match="exited with status 3"):
        run_in_child(exit_without_a_result, 3)


def test_download_error_is_raised_in_the_parent_without_a_traceback(capfd):
    with pytest.raises(OSError, match=r"^connection refused$"):
        run_in_child(raise_error, RuntimeError("connection refused"))
    assert capfd.readouterr().err == ""


def test_unexpected_error_prints_its_traceback(capfd):
    with pytest.raises(OSError, match="exited with status 1"):
        run_in_child(raise_error, KeyError("linux-64"))
    assert "KeyError: 'linux-64'" in capfd.readouterr().err


def test_output_of_the_child_does_not_corrupt_the_result():
    assert run_in_child(print_and_return, 3) == 3


def test_import_path_may_contain_path_objects(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, tmp_path])
    assert run_in_child(print_and_return, 3) == 3


def test_child_stops_when_the_parent_is_killed():
    script = f"from {__name__} import run_in_child, wait_forever; run_in_child(wait_forever)"
    with subprocess.Popen(
        [sys.executable, "-c", script],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as parent:
        assert parent.stdout.readline() == "started\n"
        parent.kill()
        # The output ends only when the child has exited too.
        assert parent.stdout.read() == "cancelled\n"
