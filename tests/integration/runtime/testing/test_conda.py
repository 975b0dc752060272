"""Tests of the child process that isolates py-rattler's native threads."""

import atexit
import os

import pytest

from captf_runtime.testing.conda import run_in_child


async def crash_at_interpreter_shutdown(result):
    atexit.register(os.abort)
    return result


async def exit_without_a_result(status):
    os._exit(status)


async def raise_error(error):
    raise error


def test_child_does_not_shut_its_interpreter_down():
    assert run_in_child(crash_at_interpreter_shutdown, result={"size": 3}) == {"size": 3}


def test_child_that_ends_without_a_result_is_reported():
    with pytest.raises(OSError, match="the download process exited with status 3"):
        run_in_child(exit_without_a_result, 3)


def test_download_error_is_raised_in_the_parent_without_a_traceback(capfd):
    with pytest.raises(OSError, match=r"^connection refused$"):
        run_in_child(raise_error, RuntimeError("connection refused"))
    assert capfd.readouterr().err == ""


def test_unexpected_error_prints_its_traceback(capfd):
    with pytest.raises(OSError, match="the download process exited with status"):
        run_in_child(raise_error, KeyError("linux-64"))
    assert "KeyError: 'linux-64'" in capfd.readouterr().err
