"""The request that the manager passes to a Job's runner, and the report that the runner returns."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated

import msgspec

from captf_controllers.api import names
from captf_controllers.ledger.encoding import decode_inputs
from captf_controllers.ledger.stored_inputs import AccountGroup, RunInputs, TestedAccess
from captf_controllers.runner.origin import JOB_UID_FILE
from captf_controllers.runner.plan.missing import MAX_MISSING
from captf_controllers.runner.plan.verification import MAX_PROVIDER_LENGTH, MAX_PROVIDERS, REQUEST_FILE
from captf_controllers.state.parsing import data_of
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object, name_of, namespace_of, uid_of

_Providers = Annotated[
    tuple[Annotated[str, msgspec.Meta(max_length=MAX_PROVIDER_LENGTH)], ...],
    msgspec.Meta(max_length=MAX_PROVIDERS),
]
_ResourceId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{8}$")]
_Flags = Annotated[dict[_ResourceId, bool], msgspec.Meta(max_length=MAX_MISSING)]


class VerificationRequest(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The instructions for the runner of one Job. They are a file of its per-run Secret.

    Attributes:
        settings: the fingerprints of the Job's own settings, which are recorded if the Job acts.
        credentials: the fingerprint of the witnessed credentials, or "" if it is unknown.
        changed: the paths of the settings that differ from the witnessed values, or only "unknown".
        allow_missing: whether the Job treats missing resources as deleted, whatever has changed.
        source: see `TestedAccess`.
        variables: the environment variables whose values come from Secrets and ConfigMaps.
        accepted: the cluster's accepted access for this source.
        rejected: for a first apply, the credentials with which the witnesses found none of their resources.
        ready, is_first_destroy, outputs_current: see `runner.plan.verification.Verification`.
        history: see `runner.plan.missing.encode_history`.
        node_down, observe, peers: see `older_runners`.
    """

    salt: str
    settings: dict[str, str]
    credentials: str = ""
    changed: tuple[str, ...] = ()
    allow_missing: bool = False
    source: str = ""
    group: AccountGroup = msgspec.field(default=None, name="place")
    variables: tuple[str, ...] = ()
    accepted: tuple[TestedAccess, ...] = ()
    rejected: tuple[TestedAccess, ...] = ()
    ready: tuple[str, ...] = ()
    history: dict[str, list[str]] = msgspec.field(default_factory=dict, name="losses")
    node_down: bool = False
    is_first_destroy: bool = msgspec.field(default=False, name="earlyAttempt")
    outputs_current: bool = False
    observe: bool = False
    peers: tuple[TestedAccess, ...] = ()


class VerificationReport(msgspec.Struct, frozen=True, rename="camel"):
    """The credentials that a Job ran with, and what they could see. The Job's pod writes it, so it is untrusted.

    Attributes:
        credentials: a salted fingerprint of the credentials.
        matches: the indexes of the request's `accepted` entries that have these credentials.
        providers: the providers with an account that have resources in the state, or None if the Job did not check.
        found: the providers of which the Job found any resource, or None if its runner does not report them.
        witnessed: the providers of which the Job found a resource of every type, apart from those missing before.
        unaccepted: the providers for which the Job had new access that nothing has confirmed.
        missing: the number of resources that the Job did not find, apart from those that the previous check missed.
        not_found: all resources that the Job did not find, as text for users.
        instance_flags: whether each of them may be a machine's instance, by `resource_id`. Omitted up to v0.5.0.
        blocked: whether some of them may still exist.
        seen: the providers of which the runner of v0.4.0 found any resource, or None from a later runner.
    """

    credentials: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]*$", max_length=64)] = ""
    matches: tuple[int, ...] = ()
    providers: _Providers | None = None
    found: _Providers | None = None
    witnessed: _Providers = ()
    unaccepted: _Providers = msgspec.field(default=(), name="unproven")
    missing: Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)] = 0
    not_found: str = ""
    instance_flags: _Flags = msgspec.field(default_factory=dict, name="losses")
    blocked: bool = False
    seen: _Providers | None = None


def read_request(client: Verbs, job: Object) -> tuple[RunInputs, VerificationRequest] | None:
    """Return the inputs of a Job and the check that it had to make, or None if its per-run Secret has neither."""
    with suppress(NotFound, msgspec.DecodeError, UnicodeError, RecursionError):
        secret = client.get(SECRET, names.per_run_secret(name_of(job)), namespace_of(job))
        if data_of(secret, JOB_UID_FILE) == uid_of(job).encode():
            return decode_inputs(secret), msgspec.json.decode(
                data_of(secret, REQUEST_FILE), type=VerificationRequest
            )
    return None
