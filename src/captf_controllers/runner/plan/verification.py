"""Checks that a Job can see the resources of its state before it changes or writes anything.

Terraform treats a resource that it cannot find as deleted. In the wrong cloud account or region, a refresh would
remove every resource from the state, an apply would create them again, and a destroy would succeed without effect.

The manager names the settings that differ from the verified values. The runner compares the credentials, because they
can change between the creation of the Job and the start of its pod.
"""

from __future__ import annotations

import hmac
import json
import re
import zipfile
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from captf_controllers.runner.plan.summary import PlanError
from captf_controllers.runner.terraform.workspace import PrepareError
from captf_controllers.runner.text import at, join_limited, json_object, list_at, quoted, text_at

#: The file of the per-run Secret with the manager's instructions.
REQUEST_FILE = "verify.json"
#: The name of the credentials data in a list of changed settings.
CREDENTIALS = "credentials"
#: The only entry in that list if the manager does not know the verified values.
UNKNOWN = "unknown"

_MAX_STATE_BYTES = 128 << 20
_MAX_PROVIDERS = 8
_MAX_PROVIDER_LENGTH = 64
# Captures the namespace, the type and the alias. The registry differs between Terraform and OpenTofu.
_PROVIDER = re.compile(r'provider\["[^"/]*/([^"]+)"\](.*)')
# The resources of this provider are files on the Job's disk, so they are missing in every Job.
_LOCAL = "hashicorp/local"


@dataclass(frozen=True, slots=True)
class Observation:
    """The outcome of the refresh in a plan.

    Attributes:
        missing: the provider of each resource instance that the refresh did not find, by address.
        seen: the providers of the resource instances that remain.
    """

    missing: Mapping[str, str]
    seen: frozenset[str]


@dataclass(frozen=True, slots=True)
class Verification:
    """The check that one Job must make. The default is no check.

    Attributes:
        credentials: the salted fingerprint of the credentials that this pod has.
        changed: the settings that differ from the verified values. It is empty if the Job has those values.
        allow_missing: whether a user has accepted that missing resources count as deleted.
        observe: whether the manager wants the observation even if nothing has changed.
        seen_by_peers: the providers whose resources these credentials have seen in another object of the cluster.
    """

    credentials: str = ""
    changed: tuple[str, ...] = ()
    allow_missing: bool = False
    observe: bool = False
    seen_by_peers: frozenset[str] = frozenset()

    @property
    def wanted(self) -> bool:
        """Whether the Job must save a plan with a refresh, and observe it, before it writes anything."""
        return self.observe or (bool(self.changed) and not self.allow_missing)

    def unexplained(self, observation: Observation) -> list[str]:
        """Return the addresses of the missing resources that may still exist in another account or region."""
        if not self.changed or self.allow_missing:
            return []
        # Credentials that see one resource of a provider belong to the right account.
        trusted = observation.seen | self.seen_by_peers if self.changed == (CREDENTIALS,) else frozenset()
        return sorted(address for address, provider in observation.missing.items() if provider not in trusted)

    def report(self, observation: Observation | None = None) -> dict[str, Any] | None:
        """Return the member `verification` of the Job's result, or None if the manager requested no check."""
        if not self.credentials:
            return None
        if observation is None:
            return {"credentials": self.credentials}
        seen = sorted(name for name in observation.seen if len(name) <= _MAX_PROVIDER_LENGTH)
        return {
            "credentials": self.credentials,
            "seen": seen[:_MAX_PROVIDERS],
            "missing": len(observation.missing),
            "blocked": bool(self.unexplained(observation)),
        }

    def explain(self, addresses: list[str]) -> str:
        """Return the error message of a Job that stopped because of these missing resources."""
        cause = f"after a change of {join_limited(self.changed, 80)}, which"
        if UNKNOWN in self.changed:
            cause = "with values that were never verified and"
        return (
            f"cannot find {join_limited(addresses, 120)} {cause} may select another cloud account or region. "
            "Nothing was changed"
        )


def read_verification(root: Path, credentials: Path, environ: Mapping[str, str]) -> Verification:
    """Read the manager's instructions from the root module's directory, and compare the mounted credentials.

    Raises:
        PrepareError: the instructions or the credentials cannot be read.
    """
    path = root / REQUEST_FILE
    if not path.exists():
        return Verification()
    try:
        request = json_object(path.read_bytes())
        # The kubelet's own entries start with two dots.
        files = {item.name: item.read_bytes() for item in credentials.glob("*") if item.name[:2] != ".."}
    except OSError as error:
        raise PrepareError(f"{error.filename} cannot be read: {error.strerror}") from None
    if request is None:
        raise PrepareError(f"{REQUEST_FILE} is not a JSON object")
    return parse_verification(request, files, environ)


def parse_verification(
    request: Mapping[str, Any], files: Mapping[str, bytes], environ: Mapping[str, str]
) -> Verification:
    """Combine the manager's instructions with the pod's credentials. This function is pure.

    A pod gets each key of the credentials Secret as a file and as an environment variable. The kubelet reads the two
    at different times, so both are compared.
    """
    data = json.dumps([[name, files[name].hex(), environ.get(name)] for name in sorted(files)]).encode()

    def fingerprint(values: object) -> str:
        return hmac.new(text_at(values, "salt").encode(), data, "sha256").hexdigest()[:24]

    def matches(values: object) -> bool:
        return fingerprint(values) == text_at(values, "credentials")

    changed = tuple(map(str, list_at(request, "changed")))
    peers = filter(matches, list_at(request, "peers"))
    return Verification(
        credentials=fingerprint(request),
        changed=changed if matches(request) or UNKNOWN in changed else (*changed, CREDENTIALS),
        allow_missing=request.get("allowMissing") is True,
        observe=request.get("observe") is True,
        seen_by_peers=frozenset(str(name) for peer in peers for name in list_at(peer, "providers")),
    )


def observe(saved_plan: str) -> Observation:
    """Compare the state before and after the refresh of a saved plan.

    A plan file is a ZIP archive that contains both states, with `moved` blocks already applied. That format is not a
    documented interface, but `show -json` starts every provider again, and it omits the missing resources of a destroy
    plan.

    Raises:
        PlanError: the file does not contain both states.
    """
    try:
        with zipfile.ZipFile(saved_plan) as archive:
            before, after = _instances(archive, "tfstate-prev"), _instances(archive, "tfstate")
    except (OSError, KeyError, zipfile.BadZipFile, zlib.error):
        raise PlanError("the saved plan cannot be read, so the resources could not be verified") from None
    missing = {address: provider for address, provider in before.items() if address not in after}
    return Observation(missing, frozenset(before[address] for address in before.keys() & after.keys()))


def _instances(archive: zipfile.ZipFile, name: str) -> dict[str, str]:
    """Return the provider of each managed resource instance in one state of a plan file, by address."""
    with archive.open(name) as file:
        state = json_object(file.read(_MAX_STATE_BYTES))
    if state is None:
        raise PlanError("a state in the saved plan is too large or not JSON")
    found = {}
    for resource in list_at(state, "resources"):
        if at(resource, "mode") != "managed":
            continue
        block = ".".join(filter(None, (text_at(resource, part) for part in ("module", "type", "name"))))
        for instance in list_at(resource, "instances"):
            # OpenTofu records the provider on each instance if the provider block has `for_each`.
            provider = _PROVIDER.search(text_at(instance, "provider") or text_at(resource, "provider"))
            if provider is None or provider[1] != _LOCAL:
                found[block + _index(instance)] = "".join(provider.groups()) if provider else block
    return found


def _index(instance: object) -> str:
    key, deposed = at(instance, "index_key"), text_at(instance, "deposed")
    index = "" if key is None else f"[{quoted(key) if isinstance(key, str) else key}]"
    return f"{index} (deposed object {deposed})" if deposed else index
