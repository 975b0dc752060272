"""The option `--from-file` of `captf module try`, which has the syntax of `kubectl create secret`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from captf_controllers.authoring import AuthoringError
from captf_controllers.identity.key_values import MAX_VARIABLE_BYTES, is_text, is_too_large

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
            data = file.read(MAX_VARIABLE_BYTES)
    except OSError as error:
        raise AuthoringError(f"--from-file cannot read the file for {key}: {error.strerror}.") from None
    if is_too_large(key, data):
        raise AuthoringError(
            f"--from-file: the file for {key} is too large. Together with its key, it must be smaller than "
            f"{MAX_VARIABLE_BYTES >> 10} KiB."
        )
    if not is_text(data):
        raise AuthoringError(f"--from-file: the file for {key} must be text in UTF-8.")
    return data.decode()
