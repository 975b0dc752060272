"""The hashes of a cluster's tested credentials in its accepted-access Secret."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from tests.support.memory_api import stale_write_conflict
from tests.unit.missing.objects import GROUP, NAMESPACE, Cluster, applied

from captf_controllers.api import ledger_keys, names
from captf_controllers.jobs.result import MAX_PROVIDER_LENGTH, MAX_PROVIDERS
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.missing import tested_credentials
from captf_controllers.missing.tested_credentials import (
    MAX_SOURCES,
    read_tested,
    readopt_tested,
    store_tested,
)
from captf_runtime.objects import SECRET, Kind, annotations_of, format_time

OLD, NEW = ("salt", "old"), ("salt", "new")
NAME = names.accepted_access_secret("prod")


def overwrite(cluster: Cluster, text: str) -> None:
    store_tested(cluster.api, cluster.owner, "one", {})
    patch = {"metadata": {"annotations": {ledger_keys.ACCEPTED_ACCESS: text}}}
    cluster.api.patch(SECRET, NAME, patch, NAMESPACE)


def test_hash_is_replaced_or_removed_for_one_source_and_provider(cluster: Cluster) -> None:
    for source in ("one", "two"):
        store_tested(cluster.api, cluster.owner, source, {"dns": OLD, "ipam": OLD, "vms": OLD})
    store_tested(cluster.api, cluster.owner, "one", {"dns": None, "vms": NEW})
    assert read_tested(cluster.api, cluster.owner, "one") == {"ipam": OLD, "vms": NEW}
    assert read_tested(cluster.api, cluster.owner, "two") == {"dns": OLD, "ipam": OLD, "vms": OLD}


def test_nothing_is_tested_without_a_cluster(cluster: Cluster) -> None:
    assert read_tested(cluster.api, None, "one") == {}
    assert tested_credentials.tested_version(cluster.api, None)


def test_version_changes_with_each_test(cluster: Cluster) -> None:
    versions = {tested_credentials.tested_version(cluster.api, cluster.owner)}
    for hash_ in (OLD, NEW, NEW):
        store_tested(cluster.api, cluster.owner, "one", {"vms": hash_})
        versions.add(tested_credentials.tested_version(cluster.api, cluster.owner))
    assert len(versions) == 3


def test_newest_hashes_fit_in_an_annotation(cluster: Cluster) -> None:
    providers = [f"{number:0{MAX_PROVIDER_LENGTH}}" for number in range(2 * MAX_PROVIDERS)]
    sources = [f"{number:016}" for number in range(MAX_SOURCES + 1)]
    for source in sources:
        store_tested(cluster.api, cluster.owner, source, dict.fromkeys(providers, ("s" * 32, "h" * 64)))
    assert (
        len(annotations_of(cluster.api.find(SECRET, NAME, NAMESPACE))[ledger_keys.ACCEPTED_ACCESS])
        < 255 << 10
    )
    assert read_tested(cluster.api, cluster.owner, sources[0]) == {}
    assert providers[-1] in read_tested(cluster.api, cluster.owner, sources[-1])


@pytest.mark.parametrize(("conflicts", "expected"), [(2, NEW), (3, OLD)])
def test_write_is_tried_three_times(cluster: Cluster, conflicts: int, expected: tuple[str, str]) -> None:
    store_tested(cluster.api, cluster.owner, "one", {"vms": OLD})
    errors = [stale_write_conflict() for _ in range(conflicts)]

    def conflict(verb: str, kind: Kind, name: str) -> None:
        if verb == "patch" and errors:
            raise errors.pop()

    cluster.api.before = conflict
    store_tested(cluster.api, cluster.owner, "one", {"vms": NEW})
    assert read_tested(cluster.api, cluster.owner, "one") == {"vms": expected}


@pytest.mark.parametrize("text", ["", "{", "7", '{"one":{"vms":"new"}}', '[{"source":"one"}]'])
def test_malformed_annotation_has_no_hashes_and_is_replaced(cluster: Cluster, text: str) -> None:
    overwrite(cluster, text)
    assert read_tested(cluster.api, cluster.owner, "one") == {}
    store_tested(cluster.api, cluster.owner, "one", {"vms": NEW})
    assert read_tested(cluster.api, cluster.owner, "one") == {"vms": NEW}


def test_list_of_an_earlier_release_counts_for_the_group_of_the_cluster(cluster: Cluster) -> None:
    common = {"source": "one", "salt": "salt", "providers": ["vms"]}
    listed = [common | {"credentials": "old"}, common | {"credentials": "new", "place": format_time(GROUP)}]
    overwrite(cluster, json.dumps(listed))
    assert read_tested(cluster.api, cluster.owner, "one") == {"vms": OLD}
    cluster.store(transitions.providers_reported(applied(Ledger(cluster.owner)), (), GROUP))
    assert read_tested(cluster.api, cluster.owner, "one") == {"vms": NEW}


@pytest.mark.parametrize(("restored", "expected"), [(True, {"vms": OLD}), (False, {})])
def test_hashes_of_an_earlier_cluster_count_only_after_its_restore(
    cluster: Cluster, restored: bool, expected: dict[str, object]
) -> None:
    api = cluster.api
    assert not readopt_tested(api, api, cluster.owner, restored=restored)
    store_tested(api, replace(cluster.owner, uid="earlier"), "one", {"vms": OLD})
    assert read_tested(api, cluster.owner, "one") == {}
    assert [readopt_tested(api, api, cluster.owner, restored=restored) for _ in range(2)] == [True, False]
    assert read_tested(api, cluster.owner, "one") == expected
