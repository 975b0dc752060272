"""Corrections of a destroy when variables are removed, unreadable or very many."""

from __future__ import annotations

import pytest

from captf_controllers.api.owner import Owner
from captf_controllers.contract.inputs import contract_inputs
from captf_controllers.contract.rendering import render, user_variables
from captf_controllers.contract.variables import Variables
from captf_controllers.ledger import transitions
from captf_controllers.ledger.corrections import Corrections, corrected_files, find_corrections, new_baseline
from captf_controllers.ledger.model import Ledger

CONTRACT = dict.fromkeys(contract_inputs("cluster", {}))


def variables(**values: str) -> Variables:
    return Variables(values, frozenset())


@pytest.mark.parametrize(
    ("secret", "expected"),
    [(variables(), {"size": "large"}), (None, {"size": "large", "region": "east"})],
    ids=["readable", "unreadable"],
)
def test_use_current_for_all_variables_removes_one_only_if_every_source_can_be_read(secret, expected):
    applied = render("cluster", CONTRACT, {"size": "small", "region": "east"})
    sources = [("secret", secret), ("spec", variables(size="large"))]
    files = corrected_files("cluster", applied, sources, Corrections(frozenset({"variables"})))
    assert user_variables("cluster", files).values == expected


def test_baseline_of_very_many_variables_fits_in_an_annotation_and_detects_other_edits():
    ledger = Ledger(Owner("TerraformCluster", "team", "one", "uid"))
    obj = {"metadata": {"uid": "uid", "deletionTimestamp": "2026-01-01T00:00:00Z"}}
    sources = [("spec", variables(**{f"variable_{number}": "" for number in range(3000)}))]
    baseline = new_baseline(obj, ledger, sources)
    assert len(baseline) <= 64 << 10
    edited = obj | {"spec": {"identityRef": {"name": "other"}}}
    assert find_corrections(edited, transitions.destroy_failed(ledger, baseline), sources).paths == {
        "identityRef"
    }
