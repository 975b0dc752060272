"""The ledger's records of the lookups of Jobs, including the records of releases up to 0.12.0."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import msgspec
import pytest
from tests.unit.missing.objects import GROUP, applied, empty_ledger, inputs

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import VerifiedValues
from captf_controllers.migrations.missing_resources import converted_access, records_move
from captf_controllers.runner.protocol.verification import VerificationReport, VerificationRequest
from captf_runtime.objects import format_time

MACHINE = applied(empty_ledger(TERRAFORM_MACHINE))
MOVED = '{"instance":true,"outlived":true}'


def losses(item: str, suffix: str = MACHINE.owner.suffix) -> str:
    return f'{{"suffix":"{suffix}","items":{{"disk":{{}},"vm":{item}}}}}'


def with_losses(item: str) -> Ledger:
    return transitions.with_marks(MACHINE, missing=losses(item))


def test_first_report_puts_an_object_into_the_group_of_its_cluster() -> None:
    ledger = transitions.providers_reported(MACHINE, ("vms",), GROUP)
    assert ledger.verified == VerifiedValues(providers=("vms",), group=GROUP)
    assert transitions.providers_reported(ledger, None, None).verified == VerifiedValues(group=GROUP)


def test_unknown_providers_are_not_recorded() -> None:
    assert transitions.providers_reported(MACHINE, None, GROUP) is MACHINE


@pytest.mark.parametrize(("matched", "group"), [(("dns", "vms"), None), (("dns",), GROUP), (("*",), GROUP)])
def test_object_joins_the_group_of_its_cluster_only_with_credentials_tested_for_each_provider(
    matched: tuple[str, ...], group: datetime | None
) -> None:
    ledger = transitions.providers_reported(MACHINE, ("dns", "vms"), GROUP)
    report = VerificationReport(matched=matched, providers=("dns", "vms"))
    assert transitions.resources_found(ledger, VerificationRequest(), report, None).verified.group == group


def test_next_apply_removes_the_found_settings_and_keeps_the_providers_and_the_group() -> None:
    request = VerificationRequest("salt", changed=("jobs",), settings={"jobs": "hash"})
    ledger = transitions.providers_reported(MACHINE, ("vms",), GROUP)
    ledger = transitions.resources_found(ledger, request, VerificationReport(), GROUP)
    assert ledger.verified == VerifiedValues("salt", {"jobs": "hash"}, ("vms",), GROUP)
    assert (
        transitions.resources_found(ledger, VerificationRequest("new"), VerificationReport(), GROUP) == ledger
    )
    assert applied(ledger, inputs("second")).verified == VerifiedValues(providers=("vms",), group=GROUP)


def test_mark_of_a_restore_ends_once_a_job_has_compared_the_names() -> None:
    ledger = transitions.with_marks(MACHINE, restored="true")
    assert (ledger.is_restored, transitions.restored_state_compared(ledger).is_restored) == (True, False)


@pytest.mark.parametrize(
    "text",
    [
        None,
        "[",
        losses(MOVED, "copied"),
        losses('{"instance":true}'),
        losses('{"instance":false,"outlived":true}'),
        losses('{"instance":"yes","outlived":true}'),
        losses(MOVED) + " " * 4096,
    ],
    ids=["absent", "malformed", "copied", "only missed", "no VM", "wrong type", "oversized"],
)
def test_other_annotation_records_no_move(text: str | None) -> None:
    assert not records_move(text, MACHINE.owner.suffix)


def test_vm_that_was_missing_while_its_node_was_ready_counts_as_moved() -> None:
    ledger = with_losses('{"instance":true,"readySince":"2026-01-01T00:01:26Z"}')
    assert ledger.recorded_as_moved == {"web"}


def test_record_of_a_move_lasts_until_a_job_finds_the_vm() -> None:
    ledger = with_losses(MOVED)
    assert transitions.moved_vms_found(ledger, but={"web"}).recorded_as_moved == {"web"}
    assert transitions.moved_vms_found(ledger, but=()) == MACHINE


def test_record_of_a_mere_miss_is_removed() -> None:
    assert transitions.moved_vms_found(with_losses("{}"), but={"web"}) == MACHINE
    assert transitions.machine_retained(with_losses("{}")).durable == MACHINE.durable


def test_record_of_a_move_reaches_each_machine_that_adopts_the_retained_state() -> None:
    adopted = transitions.with_marks(transitions.machine_retained(with_losses(MOVED)), missing=None)
    assert transitions.machine_retained(adopted).recorded_as_moved == {"web"}
    assert transitions.moved_vms_found(adopted, but=()) == MACHINE


def test_pool_keeps_the_record_of_each_moved_member_that_is_still_missing() -> None:
    ledger = transitions.with_durable(applied(empty_ledger()), moved_members=("bbbbb", "ccccc"))
    found = transitions.moved_vms_found(ledger, but={"web-ccccc", "web-ddddd"})
    assert found.recorded_as_moved == {"web-ccccc"}


def test_verified_values_of_v0_4_0_are_read() -> None:
    stored = '{"salt":"s","settings":{},"credentials":"ab","seen":["aws"],"relocated":"2026-01-01T00:00:00Z"}'
    expected = VerifiedValues("s", group=datetime(2026, 1, 1, tzinfo=UTC))
    assert msgspec.json.decode(stored, type=VerifiedValues) == expected


def test_only_the_newest_credentials_in_the_group_of_the_cluster_stay_tested() -> None:
    common = {"source": "one", "salt": "salt", "providers": ["vms"]}
    newest_first = [
        common | {"credentials": "other account", "place": format_time(GROUP)},
        common | {"credentials": "new"},
        common | {"credentials": "old", "providers": ["dns", "vms"]},
        common | {"credentials": "other source", "source": "two"},
    ]
    assert converted_access(json.dumps(newest_first), None) == {
        "one": {"vms": ("salt", "new"), "dns": ("salt", "old")},
        "two": {"vms": ("salt", "other source")},
    }
    assert converted_access(json.dumps(newest_first), GROUP) == {"one": {"vms": ("salt", "other account")}}
