"""Converts the `status.instanceHash` and `captf.io/instance-hash` that development builds after 0.11.0 stored."""

from __future__ import annotations


def converted_status(stored: str) -> str:
    """Remove the prefix that marked a hash which covers serials. The rest of the hash is unchanged."""
    return stored.removeprefix("s:")


def converted_annotation(stored: str, applied_as: str) -> str:
    """Add the state suffix to an annotation that has only the hash.

    Args:
        applied_as: the machine's `captf.io/applied-as`. In a copied manifest, that is the suffix of the original.
    """
    return stored if "/" in stored else f"{applied_as}/{stored}"
