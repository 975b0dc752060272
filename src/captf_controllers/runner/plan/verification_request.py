"""Reads the manager's instructions for the verification of a Job. `verification.protocol` writes them.

The manager names the settings that have changed since a Job last found the resources. The runner compares the
credentials, because they can change between the creation of the Job and the start of its pod.
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from captf_controllers.json_paths import at, json_object, list_at, text_at
from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.missing import decode_history
from captf_controllers.runner.plan.not_found_verification import CREDENTIALS, UNKNOWN, Verification
from captf_controllers.runner.redaction import credentials_directory

#: The file of the per-run Secret with the manager's instructions.
REQUEST_FILE = "verify.json"


class PodCredentials(NamedTuple):
    """The data with which a pod reaches the cloud.

    Attributes:
        files: the credentials Secret. A pod also gets each key in `environ`, and the kubelet reads the two at different
            times, so both are compared.
        variables: the names in `environ` that `jobs.env` reads from Secrets and ConfigMaps.
        volumes: the files of `jobs.volumes`, by `<volume>/<key>`.
    """

    files: Mapping[str, bytes]
    environ: Mapping[str, str]
    variables: Collection[str]
    volumes: Mapping[str, bytes]

    def fingerprint(self, salt: str) -> str:
        parts = [[name, self.files[name].hex(), self.environ.get(name)] for name in sorted(self.files)]
        parts += ([name, self.environ.get(name)] for name in sorted(self.variables))
        parts += ([name, self.volumes[name].hex()] for name in sorted(self.volumes))
        return hmac.new(salt.encode(), json.dumps(parts).encode(), "sha256").hexdigest()[:24]


def read_verification(root: Path, config: Path, environ: Mapping[str, str]) -> Verification:
    """Read the manager's instructions from the root module's directory, and compare the pod's credentials.

    Raises:
        PrepareError: the instructions or the credentials cannot be read.
    """
    path = root / REQUEST_FILE
    if not path.exists():
        return Verification()
    try:
        request = json_object(path.read_bytes())
        files = _mounted_files(credentials_directory(config), "*")
        volumes = _mounted_files(config.absolute().parent / "volumes", "*/*")
    except OSError as error:
        raise PrepareError(f"{error.filename} cannot be read: {error.strerror}") from None
    if request is None:
        raise PrepareError(f"{REQUEST_FILE} is not a JSON object")
    return parse_verification(request, PodCredentials(files, environ, _texts(request, "variables"), volumes))


def parse_verification(request: Mapping[str, Any], credentials: PodCredentials) -> Verification:
    """Combine the manager's instructions with the pod's credentials. This function is pure."""

    def matches(entry: object, data: PodCredentials = credentials) -> bool:
        return data.fingerprint(text_at(entry, "salt")) == text_at(entry, "credentials")

    def providers(entries: Iterable[object]) -> frozenset[str]:
        here = (entry for entry in entries if at(entry, "place") == request.get("place"))
        return frozenset(name for entry in here for name in _texts(entry, "providers"))

    changed = _texts(request, "changed")
    # The fingerprints of v0.4.0 cover only the credentials Secret.
    unchanged = matches(request) or matches(request, credentials._replace(variables=(), volumes={}))
    matching = {index: entry for index, entry in enumerate(list_at(request, "accepted")) if matches(entry)}
    accepted = providers(matching.values())
    return Verification(
        credentials=credentials.fingerprint(text_at(request, "salt")),
        changed=changed if unchanged or UNKNOWN in changed else (*changed, CREDENTIALS),
        allow_missing=request.get("allowMissing") is True,
        matches=tuple(matching),
        accepted=accepted,
        rejected=providers(filter(matches, list_at(request, "rejected"))) - accepted,
        ready=_texts(request, "ready"),
        exempt=_texts(request, "exempt"),
        moved=_texts(request, "moved"),
        noted=frozenset(_texts(request, "noted")) if "noted" in request else None,
        must_find_any=request.get("mustFindAny") is True,
        outputs_current=request.get("outputsCurrent") is True,
        history=decode_history(request.get("losses")),
        check_time=text_at(request, "checkTime"),
        is_fallback=request.get("isFallback") is True,
        keep=Keep(text_at(request, "keep")),
    )


def _mounted_files(directory: Path, pattern: str) -> dict[str, bytes]:
    # The kubelet's own entries start with two dots.
    paths = (path for path in directory.glob(pattern) if not path.name.startswith("..") and path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


def _texts(value: object, name: str) -> tuple[str, ...]:
    return tuple(map(str, list_at(value, name)))
