"""The option `--from-file` of `captf module try`, which has the syntax of `kubectl create secret`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from captf_controllers.authoring import AuthoringError

#: Each key also becomes an environment variable, and Linux limits one to 128 KiB.
MAX_FILE_BYTES = 100 << 10
_KEY = re.compile(r"(?!\.\.|\.$)[-._a-zA-Z0-9]{1,253}")


def read_credential_files(options: Sequence[str]) -> dict[str, str]:
    """Return the unchanged text of each `[KEY=]FILE` by its key in the credentials Secret.

    Raises:
        AuthoringError: A key is invalid or repeated, or a file is unreadable, too large or not text.
    """
    files: dict[str, str] = {}
    for option in options:
        key, has_key, path = option.partition("=")
        if not has_key:
            path = option
            key = Path(option).name
        if not _KEY.fullmatch(key):
            raise AuthoringError(
                f"--from-file {option}: a key may have only letters, digits, '-', '_' and '.'. Use KEY=FILE."
            )
        if key in files:
            raise AuthoringError(f"--from-file sets the key {key} twice. Use KEY=FILE with another key.")
        files[key] = _read_text(key, Path(path))
    return files


def _read_text(key: str, path: Path) -> str:
    # The errors name only the key, because the path may be a secret that was given in place of a file.
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise AuthoringError(f"--from-file cannot read the file for {key}: {error.strerror}.") from None
    text = data.decode(errors="replace")
    if len(data) > MAX_FILE_BYTES or "\0" in text or text.encode() != data:
        raise AuthoringError(
            f"--from-file: the file for {key} must be text in UTF-8 of at most {MAX_FILE_BYTES >> 10} KiB."
        )
    return text
