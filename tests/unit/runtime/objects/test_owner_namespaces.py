"""An owner reference cannot cross namespaces."""

from dataclasses import asdict

import pytest

from captf_runtime.objects import OwnerReference, owner_reference_to
from captf_runtime.resources import references_with

ENTRY = {"apiVersion": "example.com/v1", "kind": "Note", "name": "owner", "uid": "1"}


def owner_in(namespace: str) -> OwnerReference:
    metadata = {"name": "owner", "namespace": namespace, "uid": "1"}
    return owner_reference_to({"apiVersion": "example.com/v1", "kind": "Note", "metadata": metadata})


def test_owner_in_another_namespace_is_rejected() -> None:
    with pytest.raises(ValueError, match="b/child cannot be owned by Note a/owner"):
        references_with({"metadata": {"name": "child", "namespace": "b"}}, owner_in("a"))


@pytest.mark.parametrize(("owner", "child"), [("a", "a"), ("", "a"), ("", ""), ("a", "")])
def test_owner_is_accepted_if_a_namespace_is_equal_or_absent(owner: str, child: str) -> None:
    assert references_with({"metadata": {"namespace": child}}, owner_in(owner)) == [ENTRY]


def test_reference_equals_its_stored_entry() -> None:
    assert owner_in("a") in {OwnerReference.from_dict(ENTRY)}


def test_namespace_is_not_serialized() -> None:
    assert "namespace" not in asdict(owner_in("a"))
