"""The public hashes of inputs confirm no guess of a secret, and their key causes no apply."""

from __future__ import annotations

import json
import re

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM, Harness, secret
from tests.support.mover import Mover

from captf_controllers.api import labels, storage_keys
from captf_controllers.inputs import build
from captf_controllers.jobs.views import view_job
from captf_runtime.objects import SECRET, annotations_of, uid_of

SOURCES = {"variablesFrom": [{"secretRef": {"name": "values"}}]}
MUTABLE_KINDS = pytest.mark.parametrize("kind", ["TerraformCluster", "TerraformMachinePool"])


def add_password(harness: Harness) -> None:
    values = secret("values", {"password": "summer-2026"})
    values["metadata"]["labels"] = {labels.VARIABLES: "true"}
    harness.create(SECRET, values, TEAM)


def provision(harness: Harness, kind: str) -> Case:
    add_password(harness)
    case = Case(harness, kind)
    case.add(**SOURCES)
    harness.provision(kind, case.name)
    return case


def change_password(case: Case) -> None:
    case.harness.client.patch(SECRET, "values", {"data": secret("", {"password": "other"})["data"]}, TEAM)
    case.advance(1)
    case.settle()


def finish_checks(case: Case) -> None:
    case.settle()
    while case.unfinished_jobs():
        assert view_job(case.job()).op in ("refresh", "drift")
        case.end()
        case.settle()


def test_the_same_objects_have_another_hash_elsewhere(case: Case) -> None:
    def inputs_hash(harness: Harness) -> str:
        (job,) = provision(harness, case.kind).jobs("apply")
        return annotations_of(job)[storage_keys.INPUTS_HASH]

    with Harness() as guess:
        guess.create(SECRET, secret("unrelated", {}), TEAM)
        assert inputs_hash(case.harness) != inputs_hash(guess)


@pytest.mark.parametrize("kind", ["TerraformMachine", "TerraformMachinePool"])
def test_no_hash_on_a_job_confirms_a_guessed_export(kind: str) -> None:
    def hashes(password: str, other_secrets: int) -> set[str]:
        """Return the hashes on the first apply. Other Secrets change the UIDs, as another management cluster does."""
        with Harness() as harness:
            for number in range(other_secrets):
                harness.create(SECRET, secret(f"unrelated-{number}", {}), TEAM)
            case = Case(harness, kind)
            case.add()
            outputs = OUTPUTS["TerraformCluster"] | {"exports": {"password": password}}
            harness.write_state("TerraformCluster", case.cluster, outputs=outputs)
            case.settle()
            assert password.encode() in case.run_files(case.job("apply"))["terraform.tfvars.json"]
            return set(re.findall(r"\b[0-9a-f]{12,}\b", json.dumps(case.job("apply"))))

    assert hashes("summer-2026", 0) & hashes("summer-2026", 1) <= hashes("winter-2026", 2)


@MUTABLE_KINDS
def test_fingerprint_of_a_destroy_depends_on_the_key(harness: Harness, kind: str) -> None:
    """The object, its UID and its variables stay the same. Only the key, which no viewer knows, is replaced."""
    case = provision(harness, kind)
    case.delete()
    checkpoint = harness.checkpoint()
    case.settle()
    first = view_job(case.job("destroy")).uses.inputs
    harness.rewind(checkpoint)
    for name in case.inputs_secrets:
        harness.client.patch(
            SECRET, name, {"metadata": {"annotations": {"captf.io/hash-key": "other"}}}, TEAM
        )
    case.settle()
    assert first not in ("", view_job(case.job("destroy")).uses.inputs)


@MUTABLE_KINDS
def test_new_uids_after_a_move_start_no_apply(harness: Harness, kind: str) -> None:
    """A restore gives the Secrets new UIDs in the same way."""
    provision(harness, kind)
    with Harness() as target:
        add_password(target)
        mover = Mover(harness)
        mover.create(target, mover.read())
        mover.unpause(target)
        uids = {uid_of(one.client.get(SECRET, "values", TEAM)) for one in (harness, target)}
        assert len(uids) == 2
        case = Case(target, kind)
        finish_checks(case)
        assert (case.status_and_reason("Ready"), case.jobs("apply")) == ("True/Ready", [])
        change_password(case)
        assert case.job("apply")


@MUTABLE_KINDS
def test_hash_without_a_key_is_kept_until_the_inputs_change(
    harness: Harness, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as release_0_11:
        release_0_11.setattr(build, "new_hash_key", lambda _uids: "")
        case = provision(harness, kind)
    finish_checks(case)
    assert len(case.jobs("apply")) == 1
    change_password(case)
    case.end()
    finish_checks(case)
    for name in case.inputs_secrets:
        assert annotations_of(harness.client.get(SECRET, name, TEAM))["captf.io/hash-key"]
    assert len(case.jobs("apply")) == 2
