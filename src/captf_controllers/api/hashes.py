"""Hashes of the inputs that a module receives.

Every hash starts with the scheme prefix `h2`. Changing the scheme makes every cluster and pool apply again.

Jobs, plans and conditions show these hashes to users who cannot read Secrets. A hash that covers a secret therefore
needs the object's *hash key*. Without it, such a user could test guesses of a password.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection, Iterable, Mapping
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
    *,
    key: str = "",
) -> str:
    """Return the hash of the image, the contract inputs and the variables that a module runs with.

    While autoscaling is enabled, a pool's `replicas` is hashed as 0. The input then follows the size of the
    group, and a change of that number must not trigger an apply.

    Args:
        image: The image reference as written in the spec, never the digest that it resolves to.
        inputs: Every contract input of the role, by name.
        variables: The merged user variables, or None or empty if the object has none.
        sensitive: The names of the variables whose values came from a Secret.
        key: The hash key, or "" for a hash without a key.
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
    return _hash(canonical(covered), key)


def approval_hash(
    role: Role,
    image: str,
    inputs: Mapping[str, Json],
    variables: Mapping[str, Json] | None = None,
    sensitive: Collection[str] = (),
    *,
    key: str = "",
) -> str:
    """Return the hash of the module inputs for which a user's approval of a plan is valid.

    It equals the inputs hash, except that it excludes a pool's bootstrap data. That data rotates every few minutes
    and would invalidate every approval.
    """
    covered = {**inputs, "bootstrap_data": ""} if role == "machinepool" else inputs
    return inputs_hash(role, image, covered, variables, sensitive, key=key)


def exports_hash(exports: Json) -> str:
    """Return the hash of the cluster module's `exports` output, which is passed to its machines and pools.

    None hashes as the empty object. The hash has no key, so store it only in a Secret.
    """
    return _hash(canonical({} if exports is None else exports))


def new_hash_key(secret_uids: Iterable[str]) -> str:
    """Derive a hash key from the UIDs of the Secrets that supply an object's inputs. Without a Secret, return "".

    A UID is random, and only a reader of its Secret knows it. The key therefore needs no write before the first Job.
    A move or a restore changes the UIDs, so each apply stores the key as `RunInputs.hash_key`.
    """
    uids = " ".join(secret_uids)
    return uids and sha256(uids.encode()).hexdigest()


def keyed_fingerprint(key: str, *parts: Json) -> str:
    """Return a short hash of values that may be secret. Only a holder of the hash key can test guesses against it."""
    return hmac.digest(key.encode(), canonical(list(parts)).encode(), "sha256").hex()[:12]


def _hash(text: str, key: str = "") -> str:
    data = text.encode()
    digest = hmac.digest(key.encode(), data, "sha256") if key else sha256(data).digest()
    return f"{SCHEME}:{digest.hex()}"
