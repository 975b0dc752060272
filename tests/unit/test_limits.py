"""Tests of docs/reference/limits.md. Input at a limit works, and larger input fails with little memory."""

from __future__ import annotations

import json
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
import msgspec
import pytest
from tests.support.admission_reviews import DELETING, violations_of, workload
from tests.support.state_secrets import SUFFIX, payload, state_secrets
from tests.unit.contract.sample_outputs import CLUSTER, POOL, RUNNING, outputs
from tests.unit.contract.variable_sources import config_map, merged, ref, rejected

from captf_controllers.api import names
from captf_controllers.api.canonical import MAX_INDENTED_BYTES, JsonError, indented, measure, parse
from captf_controllers.api.hashes import inputs_hash
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.cli.module_commands import _read_bootstrap_data
from captf_controllers.contract.outputs import OutputFacts, OutputsResult, map_outputs, read_exports
from captf_controllers.contract.shapes import ContractError
from captf_controllers.runner.plan import summary
from captf_controllers.state import addresses, parsing, pushed
from captf_controllers.state.parsing import Output, StateUnreadable, classify
from captf_controllers.state.reader import StateCache, _Parse
from captf_runtime.objects import Object

BASE = names.state_secret(SUFFIX)


@contextmanager
def memory_cap(mebibytes: int) -> Iterator[None]:
    """Fail if the block allocates more than this at any time."""
    tracemalloc.start()
    try:
        yield
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < mebibytes << 20


def array(item: str, count: int) -> str:
    return f"[{f'{item},' * (count - 1)}{item}]"


def nested(levels: int, inner: str = "1") -> str:
    return "[" * levels + inner + "]" * levels


def state(members: str) -> list[Object]:
    return state_secrets([payload(f'{{"version":4,{members}}}'.encode())])


# States


def test_state_may_have_250000_resources() -> None:
    at_limit = state(f'"resources":{array("{}", 250_000)}')
    assert classify(SUFFIX, at_limit).readable
    past = state(f'"resources":{array("{}", 1_000_000)}')
    with memory_cap(24):
        reading = classify(SUFFIX, past)
    assert reading.too_large
    assert "250000 resources" in reading.message


@pytest.mark.parametrize(("count", "readable"), [(10_000, True), (10_001, False)])
def test_state_may_have_10000_outputs(count: int, readable: bool) -> None:
    secrets = state(f'"outputs":{json.dumps({str(n): {} for n in range(count)})}')
    with memory_cap(8):
        reading = classify(SUFFIX, secrets)
    assert (reading.readable, "10000 outputs" in reading.message) == (readable, not readable)


def test_addresses_of_a_state_are_limited_in_number_and_length() -> None:
    def listed(name_length: int, count: int) -> int:
        resource = f'{{"mode":"managed","name":"{"n" * name_length}","instances":{array("{}", count)}}}'
        return len(addresses.managed_addresses(BASE, state(f'"resources":[{resource}]')))

    with memory_cap(24):
        assert listed(1 << 16, 256) == 256
    with memory_cap(2), pytest.raises(StateUnreadable, match="16777216 characters"):
        listed(1 << 16, 257)
    with pytest.raises(StateUnreadable, match="250000 resource instances"):
        listed(1, parsing.MAX_RESOURCES + 1)


@pytest.mark.parametrize("field", ["lineage", "terraform_version", "secrets"])
def test_state_cache_counts_every_field_that_a_tenant_controls(field: str) -> None:
    text, reading, cache = "x" * (1 << 20), classify(SUFFIX, state('"serial":1')), StateCache()
    large = replace(
        reading.state, **{field: ({"metadata": {"annotations": text}},) if field == "secrets" else text}
    )
    cache.parses["ns", SUFFIX] = _Parse(frozenset(), replace(reading, state=large))
    assert cache.parses.currsize > len(text)


def test_state_file_is_measured_before_it_is_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pushed, "MAX_FILE_BYTES", 1 << 20)
    for size, message in ((1 << 20, "not an unencrypted"), ((1 << 20) + 1, "larger than the 1 MiB")):
        with pytest.raises(pushed.InvalidStateFileError, match=message):
            pushed.rewrite(b" " * size, "", serial=1, guarded=True)


# Outputs


def with_text(valid: dict[str, Any], **texts: str) -> dict[str, Output]:
    return outputs(valid) | {name: Output(text.encode(), b"null", True) for name, text in texts.items()}


def map_cluster(found: dict[str, Output]) -> OutputsResult:
    return map_outputs("TerraformCluster", found, OutputFacts())


def map_pool(**values: Any) -> OutputsResult:
    return map_outputs("TerraformMachinePool", outputs(POOL | values), OutputFacts())


def test_long_exports_are_not_decoded_and_leave_the_cluster_valid() -> None:
    found = with_text(CLUSTER, exports=array("10", 2_000_000))
    with memory_cap(24):
        result = map_cluster(found)
        with pytest.raises(ContractError, match="larger than 2000000 bytes"):
            read_exports(found)
    assert result.complete
    assert result.cluster.exports_too_large


def test_whitespace_and_escapes_in_the_state_do_not_count_for_the_exports() -> None:
    text = '{"a":' + " " * 3_000_000 + '"' + "\\u003c" * 65_000 + '"}'
    assert map_cluster(with_text(CLUSTER, exports=text)).cluster.exports == {"a": "<" * 65_000}


@pytest.mark.parametrize(("extra", "valid"), [(0, True), (1, False)])
def test_output_may_have_300000_values(extra: int, valid: bool) -> None:
    ignored = array("{}", 149_998)[:-1] + ",1" * extra + "]"
    found = with_text(CLUSTER, health=f'{{"state":"running","healthy":true,"ignored":{ignored}}}')
    with memory_cap(16 if valid else 1):
        result = map_cluster(found)
    assert result.condition.message == ("" if valid else "output health has more than 300000 values")


@pytest.mark.parametrize(("length", "shown"), [(32_768, True), (32_769, False)])
def test_long_health_message_is_hidden_and_the_health_is_kept(length: int, shown: bool) -> None:
    health = map_cluster(outputs(CLUSTER | {"health": RUNNING | {"message": "x" * length}})).health
    assert health.healthy
    assert ("xxx" in health.message, "32768 characters" in health.message) == (shown, not shown)


@pytest.mark.parametrize(("length", "valid"), [(1_048_500, True), (1 << 20, False)])
def test_failure_domains_must_fit_into_the_object(length: int, valid: bool) -> None:
    domains = [{"name": "a", "attributes": {"k": "x" * length}}]
    result = map_cluster(outputs(CLUSTER | {"failure_domains": domains}))
    assert (result.complete, "more than the 1048576" in result.condition.message) == (valid, not valid)


def test_largest_pool_fits_into_etcd_and_longer_provider_ids_are_reported() -> None:
    ids = [f"{n:0101}" for n in range(10_000)]
    instances = [{"provider_id": one, "instance_id": "i" * 256, "member": one} for one in ids[:1000]]
    with memory_cap(16):
        result = map_pool(provider_id_list=ids, instances=instances)
    assert (result.condition.reason, len(result.pool.provider_id_list)) == ("InstancesTruncated", 10_000)
    assert len(result.pool.members) == 1000
    assert 1400 << 10 < len(msgspec.json.encode([ids, result.pool.instances])) < 1409 << 10
    past = map_pool(provider_id_list=[f"{one}x" for one in ids])
    assert past.condition.reason == "OutputsInvalid"
    assert (
        "output provider_id_list has 1050001 bytes as JSON, more than the 1048576" in past.condition.message
    )
    assert past.pool.provider_id_list is None


# Variables


def test_json_is_limited_by_the_size_that_rendering_gives_it() -> None:
    text = nested(150, array("1", 6_000))
    assert len(indented(parse(text)).rstrip()) == measure(text) <= MAX_INDENTED_BYTES
    past = nested(150, array("1", 400_000))
    with memory_cap(1), pytest.raises(JsonError, match="larger than 2000000 bytes"):
        parse(past)


@pytest.mark.parametrize("item", ["1", "[]", "[1]"])
def test_every_file_that_fits_into_an_inputs_secret_can_be_parsed(item: str) -> None:
    def rendered(count: int) -> str:
        return indented(json.loads(nested(190, array(item, count))))

    text = rendered(1 + (1_000_000 - len(rendered(1))) // (len(rendered(2)) - len(rendered(1))))
    assert 998_000 < len(text) <= 1_000_000
    assert parse(text)


def test_variables_of_all_sources_share_one_limit() -> None:
    half = "x" * (MAX_INDENTED_BYTES // 2 - 40)
    first = (ref(), config_map({"a": half}))
    assert merged(msgspec.UNSET, first, (ref(index=1), config_map({"b": half}))).values.keys() == {"a", "b"}
    assert 'variable "c" of spec.variables is too large' in rejected({"c": 1}, first, first).message
    sources = [
        (ref(index=n, json=True), config_map({f"v{n}": nested(20, array("1", 20_000))})) for n in range(16)
    ]
    with memory_cap(4):
        gate = rejected(msgspec.UNSET, *sources)
    assert gate.reason == "VariablesInvalid"
    assert (
        "source-2 (spec.variablesFrom[2]) is too large: all variables together may have 2000000"
        in gate.message
    )


def test_variables_and_exports_may_be_nested_198_levels_deep() -> None:
    variables = merged(
        {"a": json.loads(nested(198))}, (ref(json=True), config_map({"b": nested(198)}))
    ).values
    exports = read_exports(with_text(CLUSTER, exports=nested(198)))
    assert inputs_hash("machine", "image", {"captf_cluster_outputs": exports}, variables)
    assert "deeper than 198" in rejected({"a": json.loads(nested(199))}).message
    assert "deeper than 198" in rejected({}, (ref(json=True), config_map({"b": nested(199)}))).message
    with pytest.raises(ContractError, match="deeper than 198"):
        read_exports(with_text(CLUSTER, exports=nested(199)))


@pytest.mark.parametrize("metadata", [{}, DELETING])
def test_webhook_denies_deep_variables_unless_they_are_already_stored(metadata: Object) -> None:
    at_limit, past = (workload(variables={"a": json.loads(nested(n))}) | metadata for n in (198, 199))
    assert violations_of(TERRAFORM_CLUSTER, at_limit, workload() | metadata) == ""
    assert violations_of(TERRAFORM_CLUSTER, past, at_limit) == "Invalid spec.variables"
    assert violations_of(TERRAFORM_CLUSTER, past, past) == ""
    assert violations_of(TERRAFORM_CLUSTER, at_limit, past) == ""


def test_bootstrap_file_of_a_trial_may_have_one_mebibyte(tmp_path: Path) -> None:
    (file := tmp_path / "bootstrap").write_text("#" * (1 << 20))
    assert len(_read_bootstrap_data(file)) == 1 << 20
    file.write_text("#" * ((1 << 20) + 1))
    with memory_cap(1), pytest.raises(click.UsageError, match="larger than 1 MiB"):
        _read_bootstrap_data(file)


# Plans


@pytest.mark.parametrize(("item", "values"), [("1234567", 1), ('{"a":1234567}', 3), ("[[]]", 3)])
def test_plan_at_the_limit_fits_into_a_job(monkeypatch: pytest.MonkeyPatch, item: str, values: int) -> None:
    """The limit and the memory, 1.5 of the Job's 2 GiB, are both scaled down by the same factor."""
    monkeypatch.setattr(summary, "MAX_PLAN_VALUES", summary.MAX_PLAN_VALUES // 512)
    count = (summary.MAX_PLAN_VALUES - 3) // values
    at_limit, past = (f'{{"format_version":"1.2","x":{array(item, n)}}}'.encode() for n in (count, count + 1))
    with memory_cap(1536 // 512):
        assert len(summary.parse_plan(at_limit).document["x"]) == count
    with pytest.raises(summary.PlanError, match="values"):
        summary.parse_plan(past)


def test_plan_with_too_many_values_is_not_parsed() -> None:
    document = array("8", 10_000_001).encode()
    with memory_cap(1), pytest.raises(summary.PlanError, match="more than 10000000 values"):
        summary.parse_plan(document)
