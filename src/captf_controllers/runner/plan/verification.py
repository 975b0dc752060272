"""Decides whether the resources that a Job does not find count as deleted.

Terraform assumes that they do. The cause may also be a wrong account, a wrong region or a fault of the cloud. An apply
would then create the resources again, and a destroy would succeed without effect.

The manager names the settings that differ from the verified values. The runner compares the credentials, because they
can change between the creation of the Job and the start of its pod.
"""

from __future__ import annotations

import hmac
import json
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from captf_controllers.runner.plan.loss_history import MAX_LOSSES, NO_HISTORY, LossHistory, among, loss_id
from captf_controllers.runner.plan.provider_table import WITHOUT_ACCOUNT
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.redaction import credentials_directory
from captf_controllers.runner.terraform.workspace import PrepareError
from captf_controllers.runner.text import at, join_limited, json_object, list_at, text_at

#: The file of the per-run Secret with the manager's instructions.
REQUEST_FILE = "verify.json"
#: The name of the `PodCredentials` in a list of changed settings.
CREDENTIALS = "credentials"
#: The settings that name the sources of the credentials.
SOURCES = frozenset({"identityRef", "jobs"})
#: The only entry in that list if the manager does not know the verified values.
UNKNOWN = "unknown"

MAX_PROVIDERS = 8
MAX_PROVIDER_LENGTH = 64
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


class Verdict(NamedTuple):
    """The missing resources that do not count as deleted, and the end of the sentence "cannot find <addresses> ..."."""

    addresses: tuple[str, ...] = ()
    cause: str = ""
    effect: str = "Nothing was changed"

    @property
    def message(self) -> str:
        return f"cannot find {join_limited(self.addresses, 120)} {self.cause}. {self.effect}"


@dataclass(frozen=True, slots=True)
class Verification:
    """The facts against which one Job judges what it finds. The default is no check. All methods are pure.

    Attributes:
        credentials: the salted fingerprint of the credentials that this pod has.
        changed: the settings that differ from the verified values. It is empty if the Job has those values.
        allow_missing: whether missing resources count as deleted in any case.
        matches: the indexes of the request's `accepted` entries that have this pod's credentials.
        accepted: the providers for which the cluster has accepted these credentials.
        rejected: the providers whose resources all witnesses missed with them. Only a first apply has any.
        ready: the name of the machine, or of each pool member, whose Node is Ready.
        early_attempt: whether this is the first attempt of a destroy. It takes every newly missing resource for the
            instance, so that one false response changes nothing. See `kept_by_destroy` for later attempts.
    """

    credentials: str = ""
    changed: tuple[str, ...] = ()
    allow_missing: bool = False
    matches: tuple[int, ...] = ()
    accepted: frozenset[str] = frozenset()
    rejected: frozenset[str] = frozenset()
    ready: tuple[str, ...] = ()
    early_attempt: bool = False
    history: LossHistory = NO_HISTORY

    @property
    def wanted(self) -> bool:
        """Whether the Job must save a plan with a refresh, and judge it, before it writes anything."""
        return bool(self.credentials) and not self.allow_missing

    def judge(self, refreshed: RefreshResult) -> Verdict:
        """Decide which missing resources may still exist. The Job must change nothing if there are any."""
        if self.allow_missing or not refreshed.lost:
            return Verdict()
        # A known loss counts as deleted, whatever has changed since the check that reported it.
        unproven = refreshed.providers if self._settings_changed else self.unproven(refreshed)
        doubtful = [one for one in refreshed.newly_missing if refreshed.missing[one].provider in unproven]
        if doubtful:
            cause = f"after a change of {join_limited(self.changed, 80)}, which"
            if UNKNOWN in self.changed:
                cause = "with values that were never verified and"
            return Verdict(tuple(doubtful), f"{cause} may select another cloud account or region")
        if moved := among(refreshed.possible_instances, self.history.moved):
            return _moved(moved)
        # Cluster API may not have noticed yet that the Node is down.
        if self.ready and (undecided := among(refreshed.reused, self.history.missed)):
            return _other_name(undecided)
        # Without outputs, only a later check can show whether these resources are instances.
        if refreshed.outputs is None or (self.early_attempt and refreshed.newly_missing):
            return _contradiction(refreshed.newly_missing, list(self.ready))
        return _contradiction(refreshed.lost, refreshed.lost_instances(self.ready))

    def kept_by_destroy(self, refreshed: RefreshResult) -> Verdict:
        """Return the missing resources that stay in the state after a destroy that `judge` has allowed.

        The outputs of many modules do not show which resource is the instance. If it is one that the destroy found, the
        Node stops being Ready, and a later attempt finishes. Waiting before the destroy would never end in that case.
        """
        verdict = _contradiction(sorted(refreshed.missing), [] if self.allow_missing else list(self.ready))
        return verdict._replace(effect="All other resources were destroyed")

    def unproven(self, refreshed: RefreshResult) -> set[str]:
        """Return the providers for which the Job has new access that neither it nor a witness has confirmed."""
        if not (self._source_changed or CREDENTIALS in self.changed):
            return set()
        accepted = frozenset() if self._source_changed else self.accepted
        return refreshed.providers - refreshed.witnessed - accepted

    def without_refresh(self, planned: RefreshResult, returned: Collection[str] = ()) -> RefreshResult:
        """Return what a destroy without a refresh assumes. Every resource exists, apart from the known losses.

        It deletes a loss by its ID only if it has `returned` with its name, or if the Node is Ready and has not
        contradicted the loss. See `judge_without_refresh` for the contradicted ones.
        """
        lost = among(planned.found, self.history.contradicted) | (
            set() if self.ready else planned.missed_before
        )
        return planned.with_reused(lost.difference(returned))

    def judge_without_refresh(self, assumed: RefreshResult) -> Verdict:
        """Return the losses for which a destroy without a refresh must wait, because the instance may still run."""
        if self.allow_missing:
            return Verdict()
        if moved := among(assumed.lost, self.history.moved):
            return _moved(moved)
        return _contradiction(sorted(among(assumed.lost, self.history.contradicted)), list(self.ready))

    def may_skip_refresh(self, assumed: RefreshResult) -> bool:
        """Return whether a destroy may run although it cannot observe the resources."""
        if self.judge_without_refresh(assumed).addresses:
            return False
        if self.allow_missing or not self.changed or (assumed.lost and not assumed.found):
            return True
        return self.changed == (CREDENTIALS,) and self.accepted.issuperset(assumed.found_providers)

    def report(self, refreshed: RefreshResult | None = None) -> dict[str, Any]:
        """Return the member `verification` of the Job's result. See `verification.protocol`."""
        if not self.credentials:
            return {}
        report: dict[str, Any] = {"credentials": self.credentials, "matches": self.matches}
        if refreshed is None:
            return report
        if refreshed.lost:
            report["losses"] = _losses(refreshed)
        return report | {
            "providers": provider_list(refreshed.providers),
            "witnessed": provider_list(refreshed.witnessed),
            "found": provider_list(refreshed.found_providers),
            "unproven": provider_list(self.unproven(refreshed)),
            "missing": len(refreshed.newly_missing),
            "resources": refreshed.lost,
            "blocked": bool(self.judge(refreshed).addresses),
        }

    def report_without_refresh(self, assumed: RefreshResult) -> dict[str, Any]:
        """Return the report of a destroy without a refresh."""
        if self.may_skip_refresh(assumed):
            return self.report() | ({"resources": assumed.lost} if assumed.lost else {})
        unproven = provider_list(assumed.found_providers - self.accepted if self.changed else ())
        return self.report() | {"unproven": unproven, "blocked": True}

    @property
    def _source_changed(self) -> bool:
        return not SOURCES.isdisjoint(self.changed)

    @property
    def _settings_changed(self) -> bool:
        return bool({*self.changed} - SOURCES - {CREDENTIALS})


def _contradiction(addresses: list[str], running: list[str]) -> Verdict:
    if not (addresses and running):
        return Verdict()
    return Verdict(
        tuple(addresses),
        f"although the Node of {join_limited(running, 100)} is Ready. CAPTF retries until the instance is found "
        "or the Node is no longer Ready",
    )


def _moved(addresses: Iterable[str]) -> Verdict:
    return Verdict(
        tuple(sorted(addresses)),
        "although the Node has outlived its loss, so the instance has probably moved to another host. Move it back, "
        "or delete it there and annotate the object with captf.io/destroy-infrastructure=<UID>/allow-missing",
    )


def _other_name(addresses: Iterable[str]) -> Verdict:
    return Verdict(
        tuple(sorted(addresses)),
        "with its name. Its ID returned with another name and may have been reused. CAPTF retries, and accepts the "
        "new name if the Node stays Ready for ten minutes",
    )


def _losses(refreshed: RefreshResult) -> dict[str, bool]:
    """Return whether each lost resource may be the instance, by its `loss_id`."""
    instances = refreshed.possible_instances
    reported = sorted(refreshed.lost, key=lambda address: address not in instances)[:MAX_LOSSES]
    return {loss_id(address): address in instances for address in reported}


def provider_list(providers: Iterable[str]) -> list[str]:
    """Return as many providers as fit into a Job's result. Access to an omitted provider is never accepted."""
    return sorted({name for name in providers if len(name) <= MAX_PROVIDER_LENGTH})[:MAX_PROVIDERS]


def installed_providers(root: Path) -> set[str]:
    """Return the providers with an account that `terraform init` has installed for a root module."""
    return locked_providers(root) - WITHOUT_ACCOUNT


def locked_providers(root: Path) -> set[str]:
    """Return `<namespace>/<name>` of each provider in the lock file of a root module."""
    path = root / ".terraform.lock.hcl"
    text = path.read_text("utf-8", "replace") if path.exists() else ""
    return set(_LOCKED_PROVIDER.findall(text))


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
        early_attempt=request.get("earlyAttempt") is True,
        history=LossHistory.parse(request.get("losses")),
    )


def _mounted_files(directory: Path, pattern: str) -> dict[str, bytes]:
    # The kubelet's own entries start with two dots.
    paths = (path for path in directory.glob(pattern) if not path.name.startswith("..") and path.is_file())
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


def _texts(value: object, name: str) -> tuple[str, ...]:
    return tuple(map(str, list_at(value, name)))
