"""The option `--from-file` of `captf module try`."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.modules import write_files

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.trying.credential_files import read_credential_files

#: The largest value that Linux accepts for a variable with a name of five characters.
LARGEST = "a" * ((128 << 10) - len("large=\0"))


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    contents = {"ssh/key": b"a\r\nb\n", "a b": b"", "binary": b"\xff", "nul": b"\0"}
    write_files(".", contents | {"large": f"{LARGEST}a".encode(), "fits": LARGEST.encode()})


def test_file_is_read_unchanged_under_its_name_or_the_given_key() -> None:
    assert read_credential_files(["ssh/key", "KEY=ssh/key"]) == {"key": "a\r\nb\n", "KEY": "a\r\nb\n"}


def test_file_may_be_as_large_as_in_a_cluster() -> None:
    assert read_credential_files(["large=fits"]) == {"large": LARGEST}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["a b"], "Use KEY=FILE"),
        (["..=ssh/key"], "Use KEY=FILE"),
        (["ssh/key", "key=a b"], "sets the key key twice"),
        (["TOKEN=hunter2"], "^--from-file cannot read the file for TOKEN: No such file or directory.$"),
        (["ssh"], "Is a directory"),
        (["binary"], "must be text"),
        (["nul"], "must be text"),
        (["large"], "smaller than 128 KiB"),
    ],
)
def test_bad_option_is_rejected(options: list[str], message: str) -> None:
    with pytest.raises(AuthoringError, match=message):
        read_credential_files(options)
