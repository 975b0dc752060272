"""Reads the values of an object's next Job, and finds the fields of the spec that this Job does not use."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import msgspec

from captf_controllers.api.canonical import canonical
from captf_controllers.api.workspace import Operation
from captf_controllers.contract.rendering import user_variables
from captf_controllers.contract.variables import merge_variables, source_refs
from captf_controllers.inputs.build import Inputs
from captf_controllers.ledger import corrections
from captf_controllers.ledger.access import Access, identity_key
from captf_controllers.ledger.applied_values import find_applied_values
from captf_controllers.ledger.corrections import VariableSources, merged_variables
from captf_controllers.ledger.values import (
    JobValues,
    SpecValues,
    choose_values,
    destroy_image,
)
from captf_controllers.observe.config import EffectiveConfig, situation_of
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.exports import current_exports
from captf_controllers.status.gate import Gate
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import CONFIG_MAP, SECRET


def destroys_with_spec(evidence: Evidence, operation: Operation) -> bool:
    """Return whether the Job is a destroy without applied values, for which the spec must be rendered."""
    return (
        operation == "destroy"
        and evidence.mutable
        and find_applied_values(evidence.ledger, evidence.state_hash) is None
    )


def values_for(
    client: Verbs, evidence: Evidence, config: EffectiveConfig, operation: Operation, inputs: Inputs | None
) -> JobValues | None:
    """Return the values for a Job of the given operation, or None if they are lost.

    Args:
        inputs: the current inputs. A destroy needs them only if `destroys_with_spec` is True.
    """
    spec = SpecValues(
        image=evidence.spec.source.image, access=config.access, token_setting=config.jobs.token_setting
    )
    if operation == "destroy" and evidence.mutable and not destroys_with_spec(evidence, operation):
        spec = replace(spec, sources=read_variable_sources(client, evidence))
    if inputs is not None and inputs.result is not None:
        spec = replace(
            spec, files=inputs.result.files, inputs_hash=inputs.result.hash, hash_key=inputs.result.hash_key
        )
    if corrections.wants_current_exports(evidence.obj):
        spec = replace(spec, exports=current_exports(client, evidence))
    values = choose_values(operation, evidence.ledger, spec, situation_of(evidence))
    if operation == "restore" and values is not None and evidence.restore.start is not None:
        return replace(values, inputs_hash=evidence.restore.start.backup.inputs_hash)
    return values


def ignored_access_fields(used: Access, wanted: Access) -> list[str]:
    """Return the spec paths of the identity and the ServiceAccount if a Job uses other values than the current ones."""
    accounts = {access.environment.service_account_name for access in (used, wanted)}
    ignored = {
        corrections.IDENTITY: identity_key(wanted.identity) not in ("", identity_key(used.identity)),
        corrections.SERVICE_ACCOUNT: len(accounts) > 1,
    }
    return [path for path, differs in ignored.items() if differs]


def ignored_fields(client: Verbs, evidence: Evidence, values: JobValues, current: Access) -> list[str]:
    """Return the paths of all spec fields whose current values the Job does not use."""
    paths = ignored_access_fields(values.access, current)
    used, wanted = values.access.environment, current.environment
    if any(item not in wanted.env for item in used.env) or len(used.env) != len(wanted.env):
        paths.append(corrections.ENV)
    if set(used.volumes) != set(wanted.volumes):
        paths.append(corrections.VOLUMES)
    if not (evidence.mutable and evidence.deleting) or values.stored is None:
        return paths
    if evidence.spec.source.image != values.image_reference and not destroy_image(evidence.obj):
        paths.append(corrections.IMAGE)
    if (rendered := user_variables(evidence.owner.role, values.files)) is not None:
        paths += (
            f"{corrections.VARIABLES}.{name}"
            for name, value in merged_variables(read_variable_sources(client, evidence)).values.items()
            if name not in rendered.values or canonical(rendered.values[name]) != canonical(value)
        )
    return paths


def read_variable_sources(client: Verbs, evidence: Evidence) -> VariableSources:
    """Read each source of variables on its own, in ascending precedence. A machine's variables cannot be corrected."""
    if not evidence.mutable:
        return ()
    role, merged = evidence.owner.role, []
    # A byte order mark that was applied must stay. Otherwise its removal would count as a user's correction.
    stored = evidence.ledger.applied or evidence.ledger.durable
    applied = stored.tfvars if stored is not None else dict
    for source in evidence.spec.variables_from or ():
        with suppress(ValueError):  # an entry that does not name exactly one source
            (ref,) = source_refs([source])
            try:
                found = client.get(
                    SECRET if ref.kind == "Secret" else CONFIG_MAP, ref.name, evidence.namespace
                )
            except NotFound:
                found = None
            variables = merge_variables(role, msgspec.UNSET, [(replace(ref, optional=False), found)], applied)
            merged.append((f"{ref.kind}/{ref.name}", variables))
    merged.append(("spec", merge_variables(role, evidence.obj["spec"].get("variables", msgspec.UNSET), ())))
    return [(name, None if isinstance(variables, Gate) else variables) for name, variables in merged]
