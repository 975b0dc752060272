"""The identity and Job environment with which a Job reaches the cloud. They can select an account or a region."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, TypeVar

import msgspec

from captf_controllers.api.cluster import ClusterDefaults
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.workspace import DEFAULT_SERVICE_ACCOUNT_NAME, IdentityRef, JobPolicy, JobVolume
from captf_controllers.ledger import corrections
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_runtime.objects import Object

T = TypeVar("T")

_MAX_ENVIRONMENT_BYTES: Final = 64 << 10


class JobEnvironment(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The ServiceAccount, environment variables and volumes of a Job."""

    service_account_name: str = DEFAULT_SERVICE_ACCOUNT_NAME
    env: tuple[Object, ...] = ()
    volumes: tuple[JobVolume, ...] = ()

    @classmethod
    def of(cls, inputs: RunInputs) -> JobEnvironment | None:
        """Return the Job environment of an earlier apply, or None if it was not recorded or is malformed."""
        try:
            return msgspec.json.decode(inputs.environment, type=cls)
        except (msgspec.DecodeError, UnicodeError, RecursionError):
            return None

    def encode(self) -> str:
        """Return the Job environment as JSON, or "" if it does not fit in an annotation."""
        encoded = msgspec.json.encode(self, order="deterministic")
        return encoded.decode() if len(encoded) <= _MAX_ENVIRONMENT_BYTES else ""

    def overlaid(self, current: JobEnvironment, is_given: Callable[[str], bool]) -> JobEnvironment:
        """Return this environment with the current value of each given field path, such as `jobs.env.PROXY`."""

        def merge(path: str, old: Mapping[str, T], new: Mapping[str, T]) -> tuple[T, ...]:
            chosen = (
                (new if is_given(f"{path}.{name}") else old).get(name) for name in {**old, **new} if name
            )
            return tuple(item for item in chosen if item is not None)

        both = (self, current)
        return JobEnvironment(
            (current if is_given(corrections.SERVICE_ACCOUNT) else self).service_account_name,
            merge(corrections.ENV, *({str(item.get("name", "")): item for item in one.env} for one in both)),
            merge(corrections.VOLUMES, *({item.name: item for item in one.volumes} for one in both)),
        )


@dataclass(frozen=True, slots=True)
class Access:
    """An identity and a Job environment. `identity` is None if the object names none and inherits none."""

    identity: IdentityRef | None
    environment: JobEnvironment


def identity_of(inputs: RunInputs) -> IdentityRef | None:
    """Return the identity of an earlier apply, or None if it was not recorded."""
    if not inputs.identity:
        return None
    return IdentityRef(name=inputs.identity, kind="Secret" if inputs.identity_kind == "Secret" else None)


def identity_key(identity: IdentityRef | None) -> str:
    """Format a reference to an identity as `<kind>/<name>`, with the default kind filled in. None gives ""."""
    return f"{identity.kind or TERRAFORM_CLUSTER_IDENTITY.kind}/{identity.name}" if identity else ""


def encode_defaults(defaults: ClusterDefaults | None) -> str:
    """Return the access in a cluster's `spec.defaults` as JSON, or "" if it does not fit in an annotation."""
    encoded = msgspec.json.encode(_with_access(None, defaults or ClusterDefaults()), order="deterministic")
    return encoded.decode() if len(encoded) <= _MAX_ENVIRONMENT_BYTES else ""


def with_accepted_defaults(defaults: ClusterDefaults | None, accepted: str) -> ClusterDefaults | None:
    """Return `spec.defaults` with the access from `encode_defaults`, or unchanged if `accepted` is not readable."""
    try:
        return _with_access(defaults, msgspec.json.decode(accepted, type=ClusterDefaults))
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return defaults


def _with_access(defaults: ClusterDefaults | None, access: ClusterDefaults) -> ClusterDefaults:
    defaults = defaults or ClusterDefaults()
    given = access.jobs or JobPolicy()
    jobs = msgspec.structs.replace(
        defaults.jobs or JobPolicy(),
        service_account_name=given.service_account_name,
        env=given.env,
        volumes=given.volumes,
    )
    return msgspec.structs.replace(defaults, identity_ref=access.identity_ref, jobs=jobs)
