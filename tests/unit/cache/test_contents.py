"""The content cache returns a credential mirror as it was stored, although its readers share the owner references."""

from __future__ import annotations

import pytest

from captf_controllers.api import labels, storage_keys
from captf_controllers.cache.contents import ContentCache
from captf_controllers.cache.reads import Read, versions_of
from captf_runtime.objects import SECRET, Object


def mirror(owners: int = 2) -> Object:
    metadata = {
        "namespace": "team-a",
        "name": "mirror",
        "resourceVersion": "7",
        "labels": {labels.MIRRORED: labels.TRUE},
        "annotations": {storage_keys.IDENTITY: "default"},
        "ownerReferences": [{"name": f"m{index}", "uid": f"uid-{index}"} for index in range(owners)],
    }
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"KEY": "a2V5"}}


def find(cache: ContentCache, *, full: bool = True) -> Object:
    found = cache.find(Read(True, SECRET, "team-a", "mirror"), versions_of([mirror()]), full=full)
    assert found is not None
    return found[0]


@pytest.mark.parametrize("owners", [1, 3])
def test_mirror_is_returned_with_its_owners(owners: int) -> None:
    cache = ContentCache()
    stored = mirror(owners)
    cache.store(SECRET, stored, full=True)
    assert find(cache) == stored == mirror(owners)
    assert find(cache, full=False)["metadata"] == stored["metadata"]


def test_change_of_a_list_of_owners_does_not_change_the_cache() -> None:
    cache = ContentCache()
    stored = mirror()
    cache.store(SECRET, stored, full=True)
    for obj in (stored, find(cache), find(cache, full=False)):
        obj["metadata"]["ownerReferences"].clear()
    assert find(cache) == mirror()
