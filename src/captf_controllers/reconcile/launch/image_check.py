"""The gate that compares an apply with the labels of its module image."""

from __future__ import annotations

import json
from collections.abc import Collection
from functools import cache, partial

from captf_controllers import delays
from captf_controllers.api import reasons
from captf_controllers.api.images import SCHEMA_LABEL, is_image_reference, label_problem, split_reference
from captf_controllers.api.kinds import role_of
from captf_controllers.contract.inputs import contract_inputs
from captf_controllers.images.registry import ImageQuery
from captf_controllers.images.schema import rejection_message, variable_problems
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.reconcile.scope import Outcome, Scope
from captf_runtime.client import NotFound
from captf_runtime.objects import SECRET


def check_image(scope: Scope) -> Blocker | Outcome | None:
    """Block the apply if the image's labels name another contract or role, or its schema rejects the variables.

    Without labels, for example because the registry is unreachable, nothing is blocked.
    """
    reference = scope.spec.source.image
    image = scope.ledger.digest_of(reference) or reference
    registry = scope.env.registries.get(split_reference(image)[0])
    if registry is None or not is_image_reference(image):
        return None
    labels = registry.labels(ImageQuery(image, scope.namespace, scope.config.jobs.image_pull_secrets))
    if labels is None:  # The lookup is still running.
        return Outcome(delays.SHORT)
    role = role_of(scope.kind.kind)
    if problem := label_problem(labels, role):
        return Blocker(reasons.IMAGE_INVALID, f"Image {image} {problem}")
    if SCHEMA_LABEL not in labels or scope.rendered is None:
        return None
    values = json.loads(scope.rendered.files.tfvars)
    contract = contract_inputs(role, values)
    variables = {name: value for name, value in values.items() if name not in contract}
    if problems := variable_problems(
        labels[SCHEMA_LABEL], variables, cache(partial(_credential_keys, scope))
    ):
        return Blocker(reasons.VARIABLES_REJECTED, rejection_message(image, problems))
    scope.start.variables_match_schema = problems == []
    return None


def _credential_keys(scope: Scope) -> Collection[str]:
    """Return the keys of the credentials Secret that a Job would get."""
    if scope.start.credentials is None:
        return ()
    try:
        secret = scope.client.get(SECRET, scope.start.credentials.secret_name, scope.namespace)
    except NotFound:
        return ()
    return tuple(secret.get("data") or ())
