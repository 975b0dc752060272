"""Prepare the credentials of an object's Jobs: identity check, credential mirror and the runner's RBAC.

Each step is reported in its own condition. A denied identity is not an error: it is reported and no Job starts. API
errors are returned with the conditions instead of being raised, so that the reconcile can still update the status.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from captf_controllers.api import conditions as types
from captf_controllers.api import names, reasons
from captf_controllers.api.conditions import FALSE, TRUE, UNKNOWN
from captf_controllers.api.identity import TerraformClusterIdentitySpec, TerraformClusterIdentityStatus
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import IdentityRef
from captf_controllers.identity.allowed import namespace_allowed
from captf_controllers.identity.copies import keep_copies
from captf_controllers.identity.mirror import (
    MirrorResult,
    MirrorUnavailable,
    drop_mirror_owner,
    ensure_mirror,
    find_mirror,
    mirrored_identity,
    remove_mirror,
    secret_bytes,
)
from captf_controllers.identity.pod_references import Copies, Reference, secret_or_copy
from captf_controllers.identity.protection import deleted_message
from captf_controllers.identity.reference import is_local_secret
from captf_controllers.migrations.status_fields import observed_generation_of_identity
from captf_controllers.rbac.runner_access import ForeignBinding, ensure_runner_access
from captf_controllers.status.events import Events
from captf_controllers.status.observation import Observation
from captf_controllers.status.rejections import REJECTION_ADVICE, is_rejection, safe_message
from captf_runtime.client import ApiError, NotFound, Reader
from captf_runtime.client.verbs import Verbs
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.log import get_logger
from captf_runtime.objects import SECRET, Object, generation_of, is_deleting, name_of, owner_references
from captf_runtime.resources import spec_of, status_of

logger = get_logger(__name__)

REFUSALS = frozenset({reasons.NAMESPACE_NOT_ALLOWED, reasons.IDENTITY_NOT_FOUND})
"""The reasons of the IdentityAllowed condition that a blocked destroy reports as `IdentityNotAllowed`."""


@dataclass(frozen=True, slots=True)
class CredentialsRequest:
    """The input of `prepare_credentials`.

    Attributes:
        owner: the object that needs credentials.
        reference: its effective identity reference, or None if it has none.
        service_account: the effective `jobs.serviceAccountName`.
        job_running: whether one of its Jobs is running. If so, a denial is reported but no access is revoked.
        mirrors: cached metadata of mirrors in the namespace. The object is removed from the owners of those that it
            no longer uses.
        references: the Secrets and ConfigMaps of the namespace that its Jobs reference, of which copies are kept.
        deleting: whether the object is terminating. If so, it uses the copies and may use a terminating Secret.
        allowed_while_deleting: whether an earlier reconcile observed the deletion and the identity has not been denied
            since. If so, the object may use its mirror after the identity is deleted.
    """

    owner: Owner
    reference: IdentityRef | None
    service_account: str
    job_running: bool = False
    mirrors: tuple[Object, ...] = ()
    references: frozenset[Reference] = frozenset()
    deleting: bool = False
    allowed_while_deleting: bool = False


@dataclass(frozen=True, slots=True)
class Credentials:
    """The result of `prepare_credentials`.

    Attributes:
        observations: the conditions IdentityAllowed and CredentialsMirrored and, if both are True, RunnerRBACReady.
        secret_name: the Secret that Jobs mount, or "" if the credentials are not ready.
        service_account: the ServiceAccount that Jobs run as, or "" if the credentials are not ready.
        error: an error for the reconcile to raise after it has written the status.
        copies: the copies that Jobs reference in place of the originals. Only a terminating object has any.
    """

    observations: tuple[Observation, ...]
    secret_name: str = ""
    service_account: str = ""
    error: Exception | None = None
    copies: Copies = field(default_factory=dict)

    @property
    def ready(self) -> bool:
        """Whether a Job may start."""
        return len(self.observations) == 3 and self.first_not_true is None

    @property
    def first_not_true(self) -> Observation | None:
        """The first condition that is not True, or None if all are True."""
        return next((item for item in self.observations if item.status != TRUE), None)


def prepare_credentials(
    client: Verbs,
    request: CredentialsRequest,
    events: Events,
    *,
    cache: Reader | None = None,
    clock: Clock = SYSTEM_CLOCK,
) -> Credentials:
    """Check the identity, and create or update the copies, the credential mirror and the runner's RBAC objects.

    API errors are returned in the result. While the identity is denied, its mirror is removed and no RBAC object is
    written. The identity's source Secret is never modified.

    Args:
        cache: reads the mirror of an identity that exists and allows the namespace. The default is `client`.
    """
    kept = keep_copies(client, request.owner.namespace, request.references)
    copies = kept if request.deleting else {}
    if is_local_secret(request.reference):
        credentials = _prepare_local_secret(client, request, copies)
    else:
        credentials = _prepare_mirror(client, cache or client, request, events, clock)
    if request.mirrors and not request.job_running and credentials.error is None:
        _leave_other_mirrors(client, request, events)
    if credentials.first_not_true is not None:
        return credentials
    return replace(_with_runner_access(client, request, credentials, clock), copies=copies)


def _prepare_local_secret(client: Verbs, request: CredentialsRequest, copies: Copies) -> Credentials:
    assert request.reference is not None
    name, namespace = secret_or_copy(request.reference.name, copies), request.owner.namespace
    absent = _not_allowed(FALSE, reasons.SECRET_NOT_FOUND, f"Secret {namespace}/{name} does not exist")
    if not names.is_valid_object_name(name):
        return absent
    try:
        secret = client.get(SECRET, name, namespace, metadata_only=True)
    except NotFound:
        return absent
    except ApiError as error:
        return _not_allowed(UNKNOWN, reasons.IDENTITY_CHECK_FAILED, str(error), error)
    if is_deleting(secret) and not request.deleting:
        return _not_allowed(FALSE, reasons.SECRET_NOT_FOUND, deleted_message(secret))
    return Credentials(
        (
            Observation(types.IDENTITY_ALLOWED, TRUE, reasons.LOCAL_SECRET),
            Observation(
                types.CREDENTIALS_MIRRORED,
                TRUE,
                reasons.MIRRORED,
                f"the Secret {name} in this namespace is used directly",
            ),
        ),
        secret_name=name,
    )


def _prepare_mirror(
    client: Verbs, cache: Reader, request: CredentialsRequest, events: Events, clock: Clock
) -> Credentials:
    reference, namespace = request.reference, request.owner.namespace
    if reference is None or not reference.name:
        return _not_allowed(
            FALSE, reasons.IDENTITY_NOT_FOUND, "the object names no identity and inherits none"
        )
    identity = reference.name
    try:
        stored = _read_identity(client, identity) if names.is_valid_object_name(identity) else None
        if stored is not None and _edited_while_terminating(stored):
            message = (
                f"TerraformClusterIdentity {identity} was edited while it was terminating, when admission may not "
                "have checked the edit; remove its finalizers and create it again"
            )
            return _not_allowed(FALSE, reasons.IDENTITY_NOT_FOUND, message)
        spec = spec_of(stored, TerraformClusterIdentitySpec) if stored is not None else None
        if spec is None:
            if request.allowed_while_deleting and (
                copy := _from_existing_mirror(client, request.owner, identity)
            ):
                return copy
            _revoke(client, request, identity, events)
            message = f"TerraformClusterIdentity {identity} does not exist"
            return _not_allowed(FALSE, reasons.IDENTITY_NOT_FOUND, message)
        if not namespace_allowed(client, spec, namespace):
            _revoke(client, request, identity, events)
            message = f"TerraformClusterIdentity {identity} does not allow namespace {namespace}"
            return _not_allowed(FALSE, reasons.NAMESPACE_NOT_ALLOWED, message)
        source = _read_source(client, spec)
        if (
            source is None
            and request.deleting
            and (copy := _from_existing_mirror(client, request.owner, identity))
        ):
            return copy
    except (ApiError, ValueError) as error:
        return _not_allowed(UNKNOWN, reasons.IDENTITY_CHECK_FAILED, str(error), error)
    if source is None:
        message = f"{_source_name(spec)} of TerraformClusterIdentity {identity} does not exist"
        return _not_allowed(FALSE, reasons.SECRET_NOT_FOUND, message)
    if is_deleting(source) and not request.deleting:
        return _not_allowed(FALSE, reasons.SECRET_NOT_FOUND, deleted_message(source))
    missing = missing_keys(spec, source)
    if missing:
        message = f"{_source_name(spec)} lacks the required keys {', '.join(missing)}"
        return _not_allowed(FALSE, reasons.CREDENTIALS_INCOMPLETE, message)
    allowed = Observation(types.IDENTITY_ALLOWED, TRUE, reasons.IDENTITY_ALLOWED)
    try:
        mirror = ensure_mirror(client, cache, identity, source, request.owner, clock)
    except (ApiError, MirrorUnavailable) as error:
        text = _failure_message("The credential mirror", error)
        failed = Observation(types.CREDENTIALS_MIRRORED, FALSE, reasons.MIRROR_FAILED, text)
        # A user must resolve a name conflict or a full mirror, so it is not retried as an error.
        return Credentials((allowed, failed), error=None if isinstance(error, MirrorUnavailable) else error)
    mirrored = Observation(types.CREDENTIALS_MIRRORED, TRUE, reasons.MIRRORED)
    return Credentials((allowed, mirrored), secret_name=mirror)


def _from_existing_mirror(client: Verbs, owner: Owner, identity: str) -> Credentials | None:
    """Return credentials that use the namespace's existing copy (mirror) of the identity's Secret.

    Return None if the object is not one of the owners of that copy.
    """
    name, mirror = names.credential_mirror(identity), find_mirror(client, owner.namespace, identity)
    if mirror is None or all(user.uid != owner.uid for user in owner_references(mirror)):
        return None
    message = (
        f"the identity or its Secret no longer exists; the deletion continues with the mirror Secret {name}"
    )
    allowed = Observation(types.IDENTITY_ALLOWED, TRUE, reasons.IDENTITY_ALLOWED, message)
    return Credentials((allowed, Observation(types.CREDENTIALS_MIRRORED, TRUE, reasons.MIRRORED)), name)


def _with_runner_access(
    client: Verbs, request: CredentialsRequest, credentials: Credentials, clock: Clock
) -> Credentials:
    type_ = types.RUNNER_RBAC_READY
    error: Exception | None = None
    try:
        refusal = ensure_runner_access(
            client,
            request.owner.namespace,
            request.service_account,
            job_running=request.job_running,
            clock=clock,
        )
    except (ApiError, ForeignBinding) as failure:
        error = failure
        access = Observation(
            type_,
            FALSE,
            reasons.RBAC_FAILED,
            _failure_message("The runner's ServiceAccount or RoleBinding", failure),
        )
    else:
        if refusal:
            access = Observation(type_, FALSE, reasons.SERVICE_ACCOUNT_NOT_OPTED_IN, refusal)
        else:
            access = Observation(type_, TRUE, reasons.RBAC_READY)
    return Credentials(
        (*credentials.observations, access),
        secret_name=credentials.secret_name if access.status == TRUE else "",
        service_account=request.service_account if access.status == TRUE else "",
        error=error,
    )


def _failure_message(what: str, error: Exception) -> str:
    """Return the condition message for an error. For a rejected request it includes the next step."""
    if isinstance(error, ApiError) and is_rejection(error):
        return f"{what} was rejected: {safe_message(error)}. The controller retries. To fix this, {REJECTION_ADVICE}"
    return str(error)


def missing_keys(spec: TerraformClusterIdentitySpec, source: Object) -> list[str]:
    """Return the sorted required keys that the identity's credentials Secret lacks.

    A key with an empty value counts as present.
    """
    present = secret_bytes(source)
    return sorted(key for key in spec.required_keys or () if key not in present)


def _read_identity(reader: Reader, name: str) -> Object | None:
    try:
        return reader.get(TERRAFORM_CLUSTER_IDENTITY, name)
    except NotFound:
        return None


def _edited_while_terminating(identity: Object) -> bool:
    """Return whether the identity's spec may have bypassed the check that its author can read the Secret.

    Updates of a terminating object are admitted while no webhook answers. The identity controller does not update the
    status of a terminating identity, and the deletion itself increments the generation by one.
    """
    status = status_of(identity, TerraformClusterIdentityStatus)
    return is_deleting(identity) and generation_of(identity) > observed_generation_of_identity(status) + 1


def _read_source(client: Verbs, spec: TerraformClusterIdentitySpec) -> Object | None:
    if spec.secret_ref is None:
        return None
    try:
        return client.get(SECRET, spec.secret_ref.name, spec.secret_ref.namespace)
    except NotFound:
        return None


def _source_name(spec: TerraformClusterIdentitySpec) -> str:
    if spec.secret_ref is None:
        return "spec.secretRef is not set: the Secret"
    return f"Secret {spec.secret_ref.namespace}/{spec.secret_ref.name}"


def _not_allowed(
    status: types.Status, reason: str, message: str, error: Exception | None = None
) -> Credentials:
    return Credentials(
        (
            Observation(types.IDENTITY_ALLOWED, status, reason, message),
            Observation(
                types.CREDENTIALS_MIRRORED,
                UNKNOWN,
                reasons.MIRROR_PENDING,
                f"IdentityAllowed is {status} ({reason})",
            ),
        ),
        error=error,
    )


def _revoke(client: Verbs, request: CredentialsRequest, identity: str, events: Events) -> None:
    """Delete the namespace's copy of the credentials of an identity that it may no longer use.

    Nothing is deleted while a Job is running.
    """
    if not request.job_running:
        revoke_mirror(client, request.owner.namespace, identity, events)


def revoke_mirror(client: Verbs, namespace: str, identity: str, events: Events) -> bool:
    """Delete the namespace's copy of an identity's Secret with an event, and return whether this call deleted it."""
    if not remove_mirror(client, namespace, identity):
        return False
    events.normal(
        reasons.EVENT_MIRROR_REMOVED,
        f"Secret {names.credential_mirror(identity)}, the mirror of TerraformClusterIdentity {identity}, was "
        f"removed from namespace {namespace}: the identity does not exist or does not allow it",
    )
    return True


def _leave_other_mirrors(client: Verbs, request: CredentialsRequest, events: Events) -> None:
    """Remove the object's owner reference from the copied Secrets (mirrors) of identities that it no longer uses.

    This causes old credentials to be deleted.
    """
    reference = request.reference
    current = "" if reference is None or is_local_secret(reference) else reference.name
    for mirror in request.mirrors:
        identity = mirrored_identity(mirror)
        if not identity or identity == current:
            continue
        if any(owner.uid == request.owner.uid for owner in owner_references(mirror)):
            try:
                leave_mirror(client, request.owner.namespace, request.owner.uid, identity, events)
            except ApiError as error:
                logger.warning(
                    "failed to remove the object's owner reference from a credentials copy that it no longer uses",
                    mirror=name_of(mirror),
                    err=error,
                )


def leave_credentials_mirror(
    client: Verbs, cache: Reader, owner: Owner, identity: IdentityRef | None, events: Events, clock: Clock
) -> bool:
    """Remove the object's owner reference from the namespace's copy of the credentials Secret (the mirror).

    Return False on a write conflict.
    """
    if identity is None or identity.kind == "Secret":
        return True
    result = leave_mirror(client, owner.namespace, owner.uid, identity.name, events, cache=cache, clock=clock)
    return result is not MirrorResult.CONFLICT


def leave_mirror(
    client: Verbs,
    namespace: str,
    uid: str,
    identity: str,
    events: Events,
    *,
    cache: Reader | None = None,
    clock: Clock = SYSTEM_CLOCK,
) -> MirrorResult:
    """Remove the object's owner reference from the namespace's copy (mirror) of an identity's Secret.

    Delete the copy if no owner is left.

    Raises:
        ApiError: a request failed.
    """
    result = drop_mirror_owner(client, cache or client, namespace, uid, identity, clock)
    if result is MirrorResult.DELETED:
        events.normal(
            reasons.EVENT_MIRROR_REMOVED,
            f"Secret {names.credential_mirror(identity)}, the mirror of TerraformClusterIdentity {identity}, was "
            f"removed from namespace {namespace}: no object uses it any more",
        )
    return result
