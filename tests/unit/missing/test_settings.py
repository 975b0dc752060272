"""A Job's settings are compared with those that last found the resources."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import pytest
from tests.unit.missing.objects import applied, empty_ledger, inputs

from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.missing.settings import Comparison, compare_settings, source_of
from captf_controllers.runner.protocol.verification import (
    UNKNOWN_SETTINGS,
    VerificationReport,
    VerificationRequest,
)

APPLIED = applied(empty_ledger())


def found_with(ledger: Ledger, run: RunInputs) -> Ledger:
    salt, changed, hashes = compare_settings(ledger, run, "salt")
    request = VerificationRequest(salt, changed=changed, settings=hashes)
    return transitions.resources_found(ledger, request, VerificationReport(), None)


@pytest.mark.parametrize(
    "ledger",
    [APPLIED, found_with(applied(empty_ledger(), inputs(size=9)), inputs())],
    ids=["applied", "checked"],
)
@pytest.mark.parametrize(
    ("run", "changed"),
    [
        (inputs(), ()),
        (inputs(replicas=3, bootstrap_data="eA=="), ()),
        (inputs(region="west", size=1), ("variables.region", "variables.size")),
        (inputs(captf_cluster_outputs={"region": "west"}), ("exports",)),
        (replace(inputs(), image="image:2"), ("source.image",)),
        (replace(inputs(), identity_kind="Secret"), ("identityRef",)),
        (replace(inputs(), environment='{"env":[]}'), ("jobs",)),
    ],
)
def test_changed_settings_are_named(ledger: Ledger, run: RunInputs, changed: tuple[str, ...]) -> None:
    comparison = compare_settings(ledger, run, "new")
    assert (comparison.changed, bool(comparison.hashes)) == (changed, bool(changed))


def test_removed_variable_is_a_change() -> None:
    assert compare_settings(applied(empty_ledger(), inputs(zone="a")), inputs(), "new").changed == (
        "variables.zone",
    )


def test_settings_that_have_found_the_resources_replace_the_applied_ones() -> None:
    ledger = found_with(APPLIED, inputs(region="west"))
    assert compare_settings(ledger, inputs(region="west"), "new") == Comparison("salt", (), {})
    assert compare_settings(ledger, inputs(), "new").changed == ("variables.region",)


def test_check_with_the_applied_settings_leaves_them_in_force() -> None:
    assert compare_settings(found_with(APPLIED, inputs()), inputs(), "new") == Comparison("new", (), {})


def test_unrecorded_job_environment_is_no_change() -> None:
    ledger = applied(empty_ledger(), replace(inputs(), environment=""))
    assert compare_settings(ledger, inputs(), "salt").changed == ()


def test_settings_of_an_apply_that_never_ran_are_unknown() -> None:
    ledger = transitions.apply_started(empty_ledger(), inputs())
    assert compare_settings(ledger, inputs(), "salt").changed == (UNKNOWN_SETTINGS,)
    assert compare_settings(found_with(ledger, inputs()), inputs(), "salt").changed == ()


def test_settings_of_a_failed_apply_count_once_it_may_have_changed_resources() -> None:
    ledger = transitions.apply_started(found_with(APPLIED, inputs(size=1)), inputs("second", region="west"))
    assert compare_settings(ledger, inputs(size=1), "new").changed == ()
    ledger = transitions.resources_changed(ledger, "second")
    assert compare_settings(ledger, inputs(), "new").changed == ("variables.region",)


def test_hashes_of_many_variables_fit_in_an_annotation() -> None:
    many = inputs(**{f"variable_{number}": number for number in range(20_000)})
    comparison = compare_settings(APPLIED, many, "salt")
    assert "variables" in comparison.changed
    assert len(msgspec.json.encode(comparison)) < 1000


def test_hashes_depend_on_the_salt() -> None:
    first, second = (compare_settings(APPLIED, inputs(size=1), salt).hashes for salt in ("one", "two"))
    assert set(first.values()).isdisjoint(second.values())


def test_source_depends_only_on_the_identity_and_the_job_environment() -> None:
    assert source_of(replace(inputs(region="west"), image="image:2")) == source_of(inputs())
    for change in ({"identity": "other"}, {"identity_kind": "Secret"}, {"environment": '{"env":[]}'}):
        assert source_of(replace(inputs(), **change)) != source_of(inputs())
