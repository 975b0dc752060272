"""The lookup of cached Secrets finds the same objects as the label selector that it resolves."""

from __future__ import annotations

import pytest

from captf_controllers.api import labels, names
from captf_controllers.cache.reads import Read
from captf_controllers.cache.version_lookups import selected
from captf_runtime.cache import Form
from captf_runtime.cache.store import Store
from captf_runtime.cache.stored import store_object
from captf_runtime.objects import SECRET

SUFFIX = labels.TFSTATE_SECRET_SUFFIX
STATE = dict(requirement.split("=") for requirement in names.state_selector("a-m").split(","))


def store_of(*secrets: tuple[str, str, dict[str, str]]) -> Store:
    store = Store()
    for key in (SUFFIX, labels.STATE_BACKUP_SUFFIX):
        store.index_label(key)
    for namespace, name, found in secrets:
        store.put(
            store_object({"metadata": {"namespace": namespace, "name": name, "labels": found}}, Form(SECRET))
        )
    return store


@pytest.mark.parametrize(
    ("name", "selector", "expected"),
    [
        ("state", "", "state"),
        ("absent", "", ""),
        ("", names.state_selector("a-m"), "state unmanaged"),
        ("", names.backup_selector("a-m"), ""),
        ("", f"{SUFFIX}=a-m", "only-suffix state unmanaged"),
        ("", f"{labels.TFSTATE}=true", "other state unmanaged"),
        ("", f"{SUFFIX}==b-m", "other"),
        ("", f"{SUFFIX}!=a-m", "other"),
        ("", f"{SUFFIX}=a-m,!{labels.TFSTATE}", "only-suffix"),
        ("", f"{SUFFIX}=a-m,{SUFFIX}=b-m", ""),
        ("", "", "only-suffix other state unmanaged"),
    ],
)
def test_read_selects_the_matching_secrets_of_its_namespace(name: str, selector: str, expected: str) -> None:
    stores = [
        store_of(
            ("team", "state", STATE),
            ("team", "only-suffix", {SUFFIX: "a-m"}),
            ("team", "other", STATE | {SUFFIX: "b-m"}),
            ("elsewhere", "foreign", STATE),
        ),
        store_of(("team", "unmanaged", STATE)),
    ]
    found = [obj for store in stores for obj in selected(store, Read(True, SECRET, "team", name, selector))]
    assert sorted(obj.header.name for obj in found) == expected.split()
