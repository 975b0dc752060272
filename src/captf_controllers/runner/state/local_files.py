"""Writes the files of a state's `local_file` resources again, which were lost with the Job that created them.

A provider may need such a file as its key, and a destroy-time provisioner as its script. A file is skipped if:

- The state lacks its content, as it does for the argument `source`.
- Its path exists, or is not below `path.root`.
- Terraform would load it as code or as variables.
- Its block has a destroy-time provisioner or `prevent_destroy`. Terraform ignores both while the file is missing, and
  they could stop the destroy of a VM. `captf module check` reports such a block.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from captf_controllers.json_paths import at, list_at, text_at
from captf_controllers.runner.log import Log
from captf_controllers.runner.plan.resource_types import is_among, protected_blocks, provisioned_blocks
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.terraform.working_files import is_reserved

#: Source: hashicorp/local 2.9.0, whose two types have the same arguments for the content and the permissions.
FILE_TYPES = ("local_file", "local_sensitive_file")


def restore_files(
    root: Path, configuration: Sequence[str], read_state: Callable[[], Mapping[str, object]], log: Log
) -> None:
    """Write the state's files below the root module's directory. An error is logged, and does not end the Job.

    Args:
        configuration: the texts of the module's files. The state is read only if they name one of the `FILE_TYPES`.
    """
    if not any(type_ in text for text in configuration for type_ in FILE_TYPES):
        return
    try:
        state = read_state()
    except ApiError as error:
        log.error("the files of the state could not be restored", reason=str(error))
        return
    skipped = {*provisioned_blocks(configuration, at_destroy=True), *protected_blocks(configuration)}
    for block, attributes in _files(state):
        if is_among(block, skipped):
            continue
        # The path and the text of an error may contain a secret, so neither is logged.
        try:
            _write(root.resolve(), attributes)
        except OSError as error:
            log.error("a file of the state could not be restored", resource=block, reason=error.strerror)
        except ValueError:
            log.error("a file of the state could not be restored", resource=block, reason="invalid attribute")


def _files(state: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    """Yield `<type>.<name>` and the attributes of each current instance of the `FILE_TYPES`."""
    for resource in list_at(state, "resources"):
        if at(resource, "mode") == "managed" and (type_ := text_at(resource, "type")) in FILE_TYPES:
            for instance in list_at(resource, "instances"):
                if not at(instance, "deposed"):
                    yield f"{type_}.{text_at(resource, 'name')}", at(instance, "attributes")


def _write(root: Path, attributes: object) -> None:
    content = _content(attributes)
    given = root / text_at(attributes, "filename")
    path = Path(os.path.realpath(given))
    is_new = not os.path.lexists(given) and not os.path.lexists(path)
    if content is None or not is_new or not path.is_relative_to(root) or is_reserved(path.relative_to(root)):
        return
    mode = _mode(attributes, "file_permission")
    # As in the provider, the umask applies to both modes.
    path.parent.mkdir(_mode(attributes, "directory_permission"), parents=True, exist_ok=True)
    try:
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            file.write(content)
    except OSError:
        path.unlink(missing_ok=True)  # A part of a script must not run.
        raise


def _content(attributes: object) -> bytes | None:
    for name in ("sensitive_content", "content_base64", "content"):
        if isinstance(text := at(attributes, name), str):
            return base64.b64decode(text) if name == "content_base64" else text.encode()
    return None


def _mode(attributes: object, name: str) -> int:
    return int(text_at(attributes, name) or "0700", 8) & 0o777
