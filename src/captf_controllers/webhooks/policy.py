"""Admission rules for the image, Job settings and variables of Terraform objects and their templates. All are pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import msgspec

from captf_controllers.api.canonical import MAX_INPUT_DEPTH, without_nulls
from captf_controllers.api.images import is_image_reference
from captf_controllers.api.kinds import Role
from captf_controllers.api.workspace import DEFAULT_ACTIVE_DEADLINE_SECONDS, DEFAULT_LOCK_TIMEOUT_SECONDS
from captf_controllers.contract.variables import variable_name_problem
from captf_controllers.jobs.policy import is_reserved_env
from captf_controllers.jobs.security import unsafe_container_settings, unsafe_pod_settings
from captf_controllers.json_paths import at
from captf_runtime.client.nesting import is_deep
from captf_runtime.objects import Object
from captf_runtime.webhook import Violation

MAX_VARIABLES = 256
NO_IMAGE = "is not a valid image reference, such as example.com/module:v1"
RESERVED = "do not use HOME, TMPDIR, CHECKPOINT_DISABLE or the prefixes TF_, KUBE_ and KUBERNETES_"

required = partial(Violation, "FieldValueRequired")
invalid = partial(Violation, "FieldValueInvalid")
forbidden = partial(Violation, "FieldValueForbidden")


def same_json(one: Any, other: Any) -> bool:
    """Return whether two JSON values are equal. Unlike `==`, this distinguishes true from 1 and false from 0."""
    # There is no recursion, because a stored object may be nested more deeply than Python's stack allows.
    pending = [(one, other)]
    while pending:
        one, other = pending.pop()
        if isinstance(one, dict) and isinstance(other, dict):
            if one.keys() != other.keys():
                return False
            pending += ((one[key], other[key]) for key in one)
        elif isinstance(one, list) and isinstance(other, list):
            if len(one) != len(other):
                return False
            pending += zip(one, other, strict=True)
        elif one != other or isinstance(one, bool) != isinstance(other, bool):
            return False
    return True


def check_content(role: Role, spec: Object, before: Object, path: str) -> Iterator[Violation]:
    """Yield the validation errors in a spec's image reference, rollout settings, Job settings and variables.

    The registry is not contacted.
    """
    image = (spec.get("source") or {}).get("image")
    if not image:
        yield required(f"{path}.source.image", "must be set to the module image")
    elif not is_image_reference(str(image)):
        yield invalid(f"{path}.source.image", NO_IMAGE)
    for name in ("rolloutStrategy", "maxSurge"):
        if spec.get(name) and not spec.get("machinePoolMachines"):
            yield forbidden(
                f"{path}.{name}",
                "requires machinePoolMachines: true. Without Machines, the module decides which instances it replaces",
            )
    yield from check_policies(spec, before, path)
    yield from _check_variables(spec, path, role)


def null_warnings(spec: Object, before: Object, path: str) -> list[str]:
    """Return a warning if changed variables contain a null, which is not passed to the module."""
    variables = spec.get("variables")
    if not isinstance(variables, dict) or variables == before.get("variables"):
        return []
    kept = without_nulls(variables)
    name = next((name for name, value in variables.items() if name not in kept or kept[name] != value), None)
    advice = "To pass a null, use a source in variablesFrom with format: JSON"
    return [] if name is None else [f"{path}.variables[{name}]: a null counts as unset. {advice}"]


def check_policies(spec: Object, before: Object, path: str) -> Iterator[Violation]:
    """Yield the validation errors in the Job settings `jobs` and `defaults.jobs`, and in the nesting of `variables`.

    These rules also apply to a terminating object. Fields that are unchanged from the spec `before` are skipped.
    """
    variables = msgspec.json.encode(spec.get("variables"))
    if is_deep(variables, MAX_INPUT_DEPTH + 1) and variables != msgspec.json.encode(before.get("variables")):
        yield invalid(
            f"{path}.variables", f"must not have a value that is nested deeper than {MAX_INPUT_DEPTH} levels"
        )
    for place in (("jobs",), ("defaults", "jobs")):
        if (jobs := at(spec, *place)) and jobs != at(before, *place):
            yield from _check_jobs(jobs, ".".join((path, *place)))


def _check_jobs(jobs: Object, path: str) -> Iterator[Violation]:
    """Check one Job policy for unsafe security settings, reserved variables and an invalid lock timeout."""
    for field, holder, find_unsafe in (
        ("securityContext", "container", unsafe_container_settings),
        ("podSecurityContext", "pod", unsafe_pod_settings),
    ):
        for setting in find_unsafe(jobs.get(field) or {}):
            message = f"the Job's {holder} holds cloud credentials and {setting.rule}"
            yield forbidden(f"{path}.{field}.{setting.path}", message)
    for index, entry in enumerate(jobs.get("env") or []):
        name = str((entry or {}).get("name", ""))
        if is_reserved_env(name):
            advice = f"set {path}.logLevel instead" if name.startswith("TF_LOG") else RESERVED
            yield forbidden(f"{path}.env[{index}].name", f"{name} is reserved for the Job; {advice}")
    lock, deadline = jobs.get("lockTimeoutSeconds"), jobs.get("activeDeadlineSeconds") or None
    if lock is not None and deadline is not None and lock >= deadline:
        yield invalid(f"{path}.lockTimeoutSeconds", f"must be below activeDeadlineSeconds ({deadline})")
    elif lock is None and deadline is not None and deadline <= DEFAULT_LOCK_TIMEOUT_SECONDS:
        yield invalid(
            f"{path}.activeDeadlineSeconds",
            f"must be above the default lockTimeoutSeconds of {DEFAULT_LOCK_TIMEOUT_SECONDS}",
        )
    elif lock is not None and deadline is None and lock >= DEFAULT_ACTIVE_DEADLINE_SECONDS:
        yield invalid(
            f"{path}.lockTimeoutSeconds",
            f"must be below the default activeDeadlineSeconds of {DEFAULT_ACTIVE_DEADLINE_SECONDS}",
        )


def _check_variables(spec: Object, path: str, role: Role) -> Iterator[Violation]:
    """Check inline variables and `variablesFrom`. Messages contain the names of variables, never their values."""
    variables = spec.get("variables")
    if variables is not None and not isinstance(variables, dict):
        yield invalid(f"{path}.variables", "must be a JSON object (value omitted)")
    elif variables:
        if len(variables) > MAX_VARIABLES:
            yield Violation(
                "FieldValueTooMany", f"{path}.variables", f"must have at most {MAX_VARIABLES} keys"
            )
        for name in sorted(variables):
            problem = variable_name_problem(role, name)
            if problem is not None:
                yield invalid(f"{path}.variables[{name}]", f"{name} {problem}")
    for index, source in enumerate(spec.get("variablesFrom") or []):
        named = [bool(((source or {}).get(ref) or {}).get("name")) for ref in ("configMapRef", "secretRef")]
        if sum(named) != 1:
            message = "must name exactly one of configMapRef.name and secretRef.name"
            yield invalid(f"{path}.variablesFrom[{index}]", message)
