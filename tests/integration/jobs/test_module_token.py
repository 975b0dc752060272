"""Which Jobs give their module the ServiceAccount's token."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.steps import do

from captf_controllers.api.ledger_keys import MODULE_TOKEN
from captf_runtime.objects import SECRET

FIELD = "automountServiceAccountToken"


def has_token(case: Case, op: str) -> bool:
    """Reconcile, let the Job of the operation succeed, and return whether its module had the token."""
    case.settle()
    pod = case.job(op)["spec"]["template"]["spec"]
    case.end()
    case.advance(1)
    case.settle()
    return pod[FIELD]


def check_and_destroy_have_token(case: Case) -> tuple[bool, bool]:
    case.annotate(drift_requested_at="now")
    checked = has_token(case, "drift")
    case.delete()
    return checked, has_token(case, "destroy")


def provision_before_0_12(case: Case, **spec: object) -> None:
    """Earlier releases did not record the token. `test_recorded_releases.py` uses their real data."""
    case.provision(**spec)
    for name in case.inputs_secrets:
        case.harness.client.patch(SECRET, name, {"metadata": {"annotations": {MODULE_TOKEN: None}}}, TEAM)


@pytest.mark.parametrize("setting", [None, False, True])
def test_module_gets_the_token_only_on_request(case: Case, setting: bool | None) -> None:
    case.add(**({} if setting is None else {"jobs": {FIELD: setting}}))
    found = (has_token(case, "apply"), *check_and_destroy_have_token(case))
    assert found == (setting is True,) * 3


@pytest.mark.parametrize(("setting", "keeps_token"), [(None, True), (False, False)])
def test_applied_token_is_kept_unless_the_field_is_false(
    case: Case, setting: bool | None, keeps_token: bool
) -> None:
    case.provision(jobs={FIELD: True})
    case.spec(jobs={FIELD: setting, "lockTimeoutSeconds": 60})
    assert check_and_destroy_have_token(case) == (keeps_token, keeps_token)


def test_apply_without_the_field_ends_the_token(cluster_case: Case) -> None:
    cluster_case.provision(jobs={FIELD: True})
    cluster_case.spec(jobs=None)
    do.change_variables(cluster_case)
    assert not has_token(cluster_case, "apply")
    assert check_and_destroy_have_token(cluster_case) == (False, False)


def test_object_of_an_earlier_release_keeps_its_default_token(case: Case) -> None:
    provision_before_0_12(case)
    if case.kind != "TerraformMachine":
        do.change_variables(case)
        assert has_token(case, "apply")
    assert check_and_destroy_have_token(case) == (True, True)


def test_isolated_object_of_an_earlier_release_stays_isolated_without_the_field(case: Case) -> None:
    provision_before_0_12(case, jobs={FIELD: False})
    case.settle()
    case.spec(jobs=None)
    assert check_and_destroy_have_token(case) == (False, False)
