"""Reads the manager's request, and compares the pod's credentials with the tested ones.

The runner makes that comparison, because credentials can change between the creation of a Job and the start of its pod.
"""

from __future__ import annotations

import hmac
import json
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from captf_controllers.json_paths import json_object
from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.mounts import credentials_directory, pod_root, volumes_directory
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.provider_table import WITHOUT_ACCOUNT
from captf_controllers.runner.protocol.verification import (
    OTHER_PROVIDERS,
    REQUEST_FILE,
    VerificationReport,
    VerificationRequest,
)

_LOCKED_PROVIDER = re.compile(r'^provider "[^"/]*/([^"]+)"', re.MULTILINE)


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


class Verification(NamedTuple):
    """The manager's request, together with the pod's credentials. `VerificationReport` describes the fields."""

    request: VerificationRequest = VerificationRequest()
    credentials: str = ""
    matched: tuple[str, ...] = ()

    @classmethod
    def of(cls, request: VerificationRequest, credentials: PodCredentials) -> Verification:
        matched = (
            name for name, (salt, hash_) in request.tested.items() if credentials.fingerprint(salt) == hash_
        )
        return cls(request, credentials.fingerprint(request.salt), tuple(sorted(matched)))

    @property
    def wanted(self) -> bool:
        """Whether the Job must save a plan with a refresh, and verify it, before it writes anything."""
        return self.request.has_resources and not self.request.allow_missing

    @property
    def keep(self) -> Keep:
        return Keep(self.request.keep)

    @property
    def first_report(self) -> VerificationReport | None:
        """The report of a Job that has not read any resource, or None if the manager has asked for no report."""
        return VerificationReport(self.credentials, self.matched) if self.credentials else None

    def untested(self, providers: Iterable[str]) -> set[str]:
        """Return the providers for which no earlier Job has tested the pod's credentials."""
        if not self.credentials:
            return set()
        keys = {name: name if name in self.request.tested else OTHER_PROVIDERS for name in providers}
        return {name for name, key in keys.items() if key not in self.matched}


def read_verification(root: Path, config: Path, environ: Mapping[str, str]) -> Verification:
    """Read the manager's request from the root module's directory, and compare the pod's credentials.

    Raises:
        PrepareError: the request or the credentials cannot be read.
    """
    path = root / REQUEST_FILE
    if not path.exists():
        return Verification()
    try:
        fields = json_object(path.read_bytes())
        files = _mounted_files(credentials_directory(config), "*")
        volumes = _mounted_files(volumes_directory(config), "*/*")
    except OSError as error:
        raise PrepareError(f"{error.filename} cannot be read: {error.strerror}") from None
    if fields is None or fields.keys() - VerificationRequest.__annotations__.keys():
        raise PrepareError(f"{REQUEST_FILE} is not a request of this release")
    request = VerificationRequest(**fields)
    # If the pod is a local process, each path in its environment begins with a folder that is new for every pod.
    prefix = str(pod_root(config)).rstrip("/")
    environ = {name: value.replace(prefix, "") for name, value in environ.items()}
    return Verification.of(request, PodCredentials(files, environ, request.variables, volumes))


def installed_providers(root: Path) -> set[str]:
    """Return the providers with an account that `terraform init` has installed for a root module."""
    path = root / ".terraform.lock.hcl"
    text = path.read_text("utf-8", "replace") if path.exists() else ""
    return set(_LOCKED_PROVIDER.findall(text)) - WITHOUT_ACCOUNT


def _mounted_files(directory: Path, pattern: str) -> dict[str, bytes]:
    # The kubelet's own entries start with two dots.
    paths = (path for path in directory.glob(pattern) if not path.name.startswith("..") and path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}
