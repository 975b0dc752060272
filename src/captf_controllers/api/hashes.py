"""Hashes of the inputs that a module receives.

Every hash starts with the scheme prefix `h2`. Changing the scheme makes every cluster and pool apply again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from hashlib import sha256

from captf_controllers.api.canonical import Json, canonical
from captf_controllers.api.kinds import Role

SCHEME = "h2"
CONTRACT = "v1alpha1"
"""The version of the module contract."""


def inputs_hash(
    role: Role,
    image: str,
    inputs: Mapping[str, Json],
    variables: Mapping[str, Json] | None = None,
    sensitive: Collection[str] = (),
) -> str:
    """Return the hash of the image, the contract inputs and the variables that a module runs with.

    While autoscaling is enabled, a pool's `replicas` is hashed as 0. The input then follows the size of the
    group, and a change of that number must not trigger an apply.

    Args:
        image: The image reference as written in the spec, never the digest that it resolves to.
        inputs: Every contract input of the role, by name.
        variables: The merged user variables, or None or empty if the object has none.
        sensitive: The names of the variables whose values came from a Secret.
    """
    hashed = dict(inputs)
    autoscaling = inputs.get("autoscaling")
    if role == "machinepool" and isinstance(autoscaling, Mapping) and autoscaling.get("enabled") is True:
        hashed["replicas"] = 0
    covered: dict[str, Json] = {
        "scheme": SCHEME,
        "contract": CONTRACT,
        "role": role,
        "image": image,
        "inputs": hashed,
    }
    if variables:
        covered["variables"] = canonical({"sensitive": sorted(sensitive), "values": variables})
    return _hash(canonical(covered))


def approval_hash(
    role: Role,
    image: str,
    inputs: Mapping[str, Json],
    variables: Mapping[str, Json] | None = None,
    sensitive: Collection[str] = (),
) -> str:
    """Return the hash of the module inputs for which a user's approval of a plan is valid.

    It equals the inputs hash, except that it excludes a pool's bootstrap data. That data rotates every few minutes
    and would invalidate every approval.
    """
    covered = {**inputs, "bootstrap_data": ""} if role == "machinepool" else inputs
    return inputs_hash(role, image, covered, variables, sensitive)


def exports_hash(exports: Json) -> str:
    """Return the hash of the cluster module's `exports` output, which is passed to its machines and pools.

    None hashes as the empty object.
    """
    return _hash(canonical({} if exports is None else exports))


def _hash(text: str) -> str:
    return f"{SCHEME}:{sha256(text.encode()).hexdigest()}"
