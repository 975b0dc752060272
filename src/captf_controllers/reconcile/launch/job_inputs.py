"""The files, inputs hash and image of a Job, and whether they have changed since the previous Job.

An apply runs the current spec. A destroy runs the recorded values of the last apply, plus the user's corrections (see
`captf_controllers.ledger.corrections`). A refresh or drift check of a cluster or pool uses the current inputs if they
can be built. For a machine it always uses the recorded ones.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.canonical import canonical
from captf_controllers.api.images import is_image_reference
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.workspace import Operation
from captf_controllers.identity.mirror import secret_bytes, source_hash
from captf_controllers.identity.sources import source_of
from captf_controllers.inputs.build import Inputs, InputsRequest, gather
from captf_controllers.inputs.gate import Gate
from captf_controllers.inputs.rendering import BACKEND_ONLY, Files, user_variables, with_variables
from captf_controllers.inputs.variables import Variables, merge_variables, source_refs
from captf_controllers.jobs.history import backoff_for
from captf_controllers.jobs.operations import ImageChoice, choose_image
from captf_controllers.jobs.policy import encode_environment
from captf_controllers.jobs.views import JobFingerprints, fingerprint
from captf_controllers.ledger import corrections, transitions
from captf_controllers.ledger.applied_values import find_applied_values
from captf_controllers.ledger.corrections import Corrections, VariableSources
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.reconcile import run_requests
from captf_controllers.reconcile.config import access_changes, identity_key, recorded_policy
from captf_controllers.reconcile.scope import Scope
from captf_controllers.state.backups import BackupSet
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import CONFIG_MAP, SECRET, annotations_of, name_of, resource_version_of

#: The label selector for all credential mirrors.
MIRRORS = f"{labels.MIRRORED}=true"


@dataclass(frozen=True, slots=True, kw_only=True)
class JobContent:
    """The Terraform files and the module image that one Job runs.

    Attributes:
        inputs_hash: the hash in the Job's name and annotation.
        mismatch: for a destroy, why its inputs are not those of the state.
        unpinned: whether the image is run by its reference because no digest is recorded.
        corrected: whether a destroy runs a corrected image or corrected variables.
        upgrade_image: whether a destroy runs the image of a partly applied upgrade instead of the pinned one.
        never_applied: whether the destroy must not start, because these values were never applied.
    """

    files: Files
    inputs_hash: str
    image: str
    fallbacks: tuple[str, ...] = ()
    mismatch: str = ""
    unpinned: bool = False
    corrected: bool = False
    upgrade_image: bool = False
    never_applied: bool = False
    inputs: Inputs | None = None
    record: RunInputs | None = None
    backup: BackupSet | None = None


def current(scope: Scope) -> Inputs | None:
    """Build the module inputs from the current spec of the object and its owners.

    Return None for a provisioned machine: it is immutable, so its current inputs no longer matter. For a terminating
    object, problems with its owners and its TerraformPlans are ignored.
    """
    if not scope.mutable and scope.provisioned:
        return None
    request = InputsRequest(
        obj=scope.obj,
        spec=scope.spec,
        cluster=scope.owners.cluster,
        owner_object=scope.owners.owner,
        terraform_cluster=scope.owners.terraform_cluster,
        ledger=scope.ledger,
    )
    if scope.mutable:
        access = identity_key(scope.config.identity) + encode_environment(scope.config.jobs)
        request = replace(request, access=access, access_changed=bool(access_changes(scope, scope.config)))
    if not scope.deleting:
        plans = [plan for plan in scope.plans.items if plan.live and plan.reason == "ExportsChange"]
        request = replace(
            request,
            owner_gate=scope.owners.gate,
            pushed=scope.state is not None and scope.state.pushed,
            approved_hashes={plan.inputs_hash for plan in plans if plan.approved},
            planned_hashes={plan.inputs_hash for plan in plans},
        )
    return gather(scope.client, scope.adapter.complete_inputs(scope, request), scope.env.states)


def choose_content(scope: Scope, operation: Operation) -> JobContent | None:
    """Return the Terraform files and the image for a Job of the given operation.

    Return None if the inputs Secrets of earlier applies are missing and no inputs can be built from the spec.
    """
    if operation in ("apply", "plan"):
        return _to_apply(scope)
    if operation == "restore":
        assert scope.restore.start is not None
        backup = scope.restore.start.backup
        found = _in_recorded_image(
            scope, scope.ledger, BACKEND_ONLY, spec_image=fallback_image(scope, operation)
        )
        return found and replace(found, inputs_hash=backup.inputs_hash, backup=backup)
    choice = find_applied_values(scope.ledger, scope.state_hash)
    if operation == "destroy" and choice is not None and _was_never_applied(scope, choice.inputs):
        return _from_matching_spec(scope, choice.inputs)
    if operation == "destroy" and choice is not None:
        found = _to_destroy(scope, choice.inputs)
        return found and replace(found, mismatch=choice.mismatch)
    inputs = current(scope) if operation == "destroy" and scope.mutable else scope.normal.inputs
    if scope.mutable and inputs is not None and inputs.result is not None:
        found = _in_recorded_image(scope, scope.ledger, inputs.result.files)
        differs = operation == "destroy" and scope.state_hash not in ("", inputs.result.hash)
        mismatch = "the inputs Secrets are missing, so the current spec is used" if differs else ""
        return found and replace(found, inputs=inputs, mismatch=mismatch)
    if choice is None or _was_never_applied(scope, choice.inputs):
        return None
    found = _in_recorded_image(scope, scope.ledger, choice.inputs.files, choice.inputs)
    return found and replace(found, mismatch=choice.mismatch)


def _was_never_applied(scope: Scope, record: RunInputs) -> bool:
    """Return whether the only stored inputs, `record`, are those of an apply that never changed anything.

    This happens when the Secret with the inputs of the last successful apply is lost. A destroy must not use them.
    """
    if not scope.mutable or scope.ledger.applied is not None or scope.ledger.unfinished.changed_resources:
        return False
    accepted = corrections.VARIABLES in corrections.find_corrections(scope.obj, scope.ledger)
    return scope.state_hash not in ("", record.inputs_hash) and not accepted


def _from_matching_spec(scope: Scope, attempt: RunInputs) -> JobContent:
    """Return Job content from the current spec if the hash of its inputs equals the state's inputs hash.

    Otherwise return the inputs of the latest started apply, `attempt`, marked as never applied so that no destroy runs
    with them.
    """
    inputs = current(scope)
    if inputs is None or inputs.result is None or inputs.result.hash != scope.state_hash:
        return JobContent(
            files=attempt.files, inputs_hash=scope.state_hash, image=attempt.image, never_applied=True
        )
    image = destroy_image_override(scope) or scope.spec.source.image
    return JobContent(
        files=inputs.result.files, inputs_hash=scope.state_hash, image=image, unpinned=True, inputs=inputs
    )


def _to_destroy(scope: Scope, record: RunInputs) -> JobContent | None:
    """Return the files and image for a destroy: the applied ones, plus what the user has corrected in the spec."""
    if not scope.mutable:
        return _in_recorded_image(scope, scope.ledger, record.files, record)
    sources = _variable_sources(scope)
    corrected = corrections.find_corrections(scope.obj, scope.ledger, sources)
    files = _corrected_files(scope, record.files, sources, corrected)
    pinned_image = (scope.ledger.applied or record).image
    upgrade_image = _needs_upgrade_image(scope, record)
    image = record.image if upgrade_image else pinned_image
    if corrections.IMAGE in corrected and is_image_reference(scope.spec.source.image):
        image = scope.spec.source.image
    if image == pinned_image:
        found = _in_recorded_image(scope, scope.ledger, files, record)
        return found and replace(found, corrected=files != record.files)
    found = _in_recorded_image(scope, Ledger(scope.owner), files, replace(record, image=image))
    differs = files != record.files or image != record.image
    return found and replace(found, corrected=differs, upgrade_image=upgrade_image, unpinned=False)


def _to_apply(scope: Scope) -> JobContent | None:
    image = scope.spec.source.image
    if rendered := scope.rendered:
        return JobContent(
            files=rendered.files, inputs_hash=rendered.hash, image=image, inputs=scope.normal.inputs
        )
    record = scope.ledger.to_reapply
    if record is None:
        return None
    image = scope.ledger.pinned_digest or record.image or image
    return JobContent(files=record.files, inputs_hash=record.inputs_hash, image=image, record=record)


def fallback_image(scope: Scope, operation: str) -> str:
    """Return the spec's image if the operation may run it when no recorded image can be pulled, else "".

    Only a restore may, because it does not run the module. The spec's image may never have been applied.
    """
    return (
        scope.spec.source.image
        if operation == "restore" and scope.mutable and not destroy_image_override(scope)
        else ""
    )


def _in_recorded_image(
    scope: Scope, ledger: Ledger, files: Files, record: RunInputs | None = None, *, spec_image: str = ""
) -> JobContent | None:
    """Return the Job content that runs `files` in the module image of an earlier apply.

    The order of preference is the `captf.io/destroy-image` annotation, the digest of the last successful apply, and the
    image reference in the inputs Secrets. The spec's image is used when no image is recorded. `spec_image` adds it as
    the last fallback.
    """
    known = record or ledger.applied or ledger.durable
    recorded_image = known.image if known is not None else ""
    if known is None or (scope.mutable and not recorded_image):
        spec_image = scope.spec.source.image
    choice = choose_image(ledger.pinned_digest, recorded_image, spec_image, ledger.unpullable_images)
    if named := destroy_image_override(scope):
        choice = ImageChoice(named, ())
    if choice is None:
        return None
    return JobContent(
        files=files,
        inputs_hash=scope.state_hash,
        image=choice.image,
        fallbacks=choice.fallbacks,
        unpinned=not ledger.pinned_digest,
        record=record,
    )


# Corrections


def uses(
    scope: Scope, inputs: Inputs | None, *, upgrade_image: bool = False, waiting: bool = False
) -> JobFingerprints:
    """Return fingerprints of the settings that a user can change to end a backoff or replace a pending Job.

    Args:
        inputs: the current inputs of a non-terminating object.
        upgrade_image: see `JobContent.upgrade_image`.
        waiting: whether the operation is in backoff.
    """
    spec = scope.spec
    read = ""
    if not scope.deleting:
        read = inputs.result.hash if inputs is not None and inputs.result is not None else ""
    elif scope.mutable:
        sources = _variable_sources(scope)
        complete = all(found is not None for _, found in sources)
        read = canonical(_merged(sources).values) if complete else ""
    module = [spec.source.image, spec.variables, spec.variables_from, destroy_image_override(scope)]
    if requested := scope.annotation(keys.USE_CURRENT):
        module.append(requested)
    policy = replace(scope.config.jobs, successful_limit=0, failed_limit=0)
    return JobFingerprints(
        pod=fingerprint(
            policy,
            scope.config.identity,
            spec.source.image_pull_policy,
            scope.env.options.runner_image,
            may_forget(scope),
        ),
        module=fingerprint(*module),
        inputs=read and fingerprint(scope.uid, read),
        key=_credentials_fingerprint(scope, at_source=waiting and scope.deleting),
        corrected=upgrade_image,
    )


def backoff(scope: Scope, op: str, inputs: Inputs | None) -> float:
    """Return the seconds until the operation may start, which is 0 if a user has requested it.

    No API request is made unless the operation is in backoff.
    """
    failures, limit = scope.jobs.failures(op), scope.config.jobs.failed_limit
    if failures.n and run_requests.served_by(scope, op):
        return 0.0
    left = backoff_for(failures, limit, scope.now, lambda: uses(scope, inputs, waiting=True))
    return left and left + scope.env.retry_jitter.extra_delay(scope.uid, failures, limit)


def destroy_backoff(scope: Scope) -> float:
    """Return the seconds until a destroy may start. The switch to the image of an upgrade does not wait."""
    remaining = backoff(scope, "destroy", None)
    last, choice = scope.jobs.newest("destroy"), find_applied_values(scope.ledger, scope.state_hash)
    if not remaining or last is None or last.job.uses.corrected or choice is None:
        return remaining
    return 0.0 if _needs_upgrade_image(scope, choice.inputs) else remaining


def may_forget(scope: Scope) -> bool:
    """Return whether a user allows Terraform to drop resources with `destroy = false` from the state.

    Such resources keep running untracked.
    """
    return scope.annotation(keys.ALLOW_FORGET) == keys.TRUE


def destroy_image_override(scope: Scope) -> str:
    """Return the valid image in a terminating object's `captf.io/destroy-image` annotation, or ""."""
    image = (scope.annotation(keys.DESTROY_IMAGE) or "") if scope.deleting else ""
    return image if is_image_reference(image) else ""


def store_baseline(scope: Scope) -> None:
    """Store hashes of a terminating object's spec fields in an annotation, once.

    A field that differs from its hash later was corrected by the user, and the destroy uses its new value.
    """
    if scope.ledger.has_inputs and corrections.stored_baseline(scope.obj, scope.ledger) is None:
        baseline = corrections.new_baseline(scope.obj, scope.ledger, _variable_sources(scope))
        scope.record(transitions.destroy_attempted(scope.ledger, baseline))


def ignored_access_fields(scope: Scope) -> list[str]:
    """Return the spec paths of the identity and the ServiceAccount if Jobs use the applied values instead."""
    account = recorded_policy(scope, scope.config.jobs).service_account
    ignored = {
        corrections.IDENTITY: identity_key(scope.config.identity) not in ("", identity_key(scope.identity)),
        corrections.SERVICE_ACCOUNT: account != scope.config.jobs.service_account,
    }
    return [path for path, differs in ignored.items() if differs]


def ignored_fields(scope: Scope, content: JobContent) -> list[str]:
    """Return the paths of all spec fields whose current values the Job does not use."""
    paths = ignored_access_fields(scope)
    used, wanted = recorded_policy(scope, scope.config.jobs), scope.config.jobs
    if any(item not in wanted.env for item in used.env) or len(used.env) != len(wanted.env):
        paths.append(corrections.ENV)
    if set(used.volumes) != set(wanted.volumes):
        paths.append(corrections.VOLUMES)
    if not (scope.mutable and scope.deleting) or content.record is None:
        return paths
    if scope.spec.source.image != content.record.image and not destroy_image_override(scope):
        paths.append(corrections.IMAGE)
    if (rendered := user_variables(scope.owner.role, content.files)) is not None:
        paths += (
            f"{corrections.VARIABLES}.{name}"
            for name, value in _merged(_variable_sources(scope)).values.items()
            if name not in rendered.values or canonical(rendered.values[name]) != canonical(value)
        )
    return paths


def _needs_upgrade_image(scope: Scope, record: RunInputs) -> bool:
    """Return whether a destroy must switch to the new module image of an upgrade that was only partly applied.

    That is the case if the image of the last successful apply has rejected the inputs of the upgrade.
    """
    last, last_run = scope.jobs.newest("destroy"), scope.status.last_run
    if not scope.mutable or last is None or record.image == (scope.ledger.applied or record).image:
        return False
    error = last_run.error if last_run is not None and last_run.job == last.name else None
    rejected = error is not None and (error.kind == "image-layout" or error.step == "validate")
    return rejected or last.job.uses.corrected


def _corrected_files(scope: Scope, files: Files, sources: VariableSources, corrected: Corrections) -> Files:
    """Return the applied Terraform files with the variables that the user corrected for the destroy.

    Those variables are set, changed or removed. All other variables keep their applied values.
    """
    role, current = scope.owner.role, _merged(sources)
    if not corrected.paths or (recorded := user_variables(role, files)) is None:
        return files
    complete = all(found is not None for _, found in sources)
    values, sensitive = dict(recorded.values), set(recorded.sensitive)
    for name in {*recorded.values, *current.values}:
        path = f"{corrections.VARIABLES}.{name}"
        if name in current.values and path in corrected:
            values[name] = current.values[name]
            sensitive |= current.sensitive & {name}
        elif path in corrected.paths or (complete and path in corrected):
            # `use-current: variables` does not remove a variable that a missing source may have provided.
            del values[name]
    if canonical(values) == canonical(recorded.values):
        return files
    return with_variables(role, files, Variables(values, frozenset(sensitive)))


def _variable_sources(scope: Scope) -> VariableSources:
    """Read each source of variables on its own, in ascending precedence. A machine's variables cannot be corrected."""
    if not scope.mutable:
        return ()
    role, merged = scope.owner.role, []
    for source in scope.spec.variables_from or ():
        with suppress(ValueError):  # an entry that does not name exactly one source
            (ref,) = source_refs([source])
            try:
                found = scope.client.get(
                    SECRET if ref.kind == "Secret" else CONFIG_MAP, ref.name, scope.namespace
                )
            except NotFound:
                found = None
            variables = merge_variables(role, msgspec.UNSET, [(replace(ref, optional=False), found)])
            merged.append((f"{ref.kind}/{ref.name}", variables))
    merged.append(("spec", merge_variables(role, scope.obj["spec"].get("variables", msgspec.UNSET), ())))
    return [(name, None if isinstance(variables, Gate) else variables) for name, variables in merged]


def _merged(sources: VariableSources) -> Variables:
    readable = [found for _, found in sources if found is not None]
    values = {name: value for found in readable for name, value in found.values.items()}
    return Variables(values, frozenset(name for found in readable for name in found.sensitive))


def _credentials_fingerprint(scope: Scope, *, at_source: bool) -> str:
    """Return a fingerprint of the current cloud credentials, or "" if there are none.

    With `at_source`, the identity's own Secret is read instead of its copy in the object's namespace. A terminating
    object in backoff needs that, because it does not update the copy.
    """
    identity, cache = scope.identity, scope.env.cache
    if identity is None or not names.is_valid_object_name(identity.name):
        return ""
    read = partial(scope.client.get, SECRET, namespace=scope.namespace, metadata_only=True)
    version = ""
    with suppress(NotFound):
        if identity.kind == "Secret":
            version = resource_version_of(read(identity.name))
        elif not at_source:
            name = names.credential_mirror(identity.name)
            mirrors = cache.list(SECRET, scope.namespace, label_selector=MIRRORS)
            mirror = next((item for item in mirrors if name_of(item) == name), None) or read(name)
            version = annotations_of(mirror).get(keys.SOURCE_HASH, "")
        elif source := source_of(cache.get(TERRAFORM_CLUSTER_IDENTITY, identity.name)):
            version = source_hash(secret_bytes(scope.client.get(SECRET, source.name, source.namespace)))
    return version and fingerprint(scope.uid, version)
