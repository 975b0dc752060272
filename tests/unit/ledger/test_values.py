"""Tests of the ledger when the spec differs from the stored inputs, or when some of those are missing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from captf_controllers.api import annotations, names
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import IdentityRef
from captf_controllers.contract.rendering import Files
from captf_controllers.ledger import transitions
from captf_controllers.ledger.access import Access, JobEnvironment
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.ledger.values import JobValues, Situation, SpecValues, choose_access, choose_values

CLUSTER, MACHINE, POOL = "TerraformCluster", "TerraformMachine", "TerraformMachinePool"
OLD_IMAGE, NEW_IMAGE = "example.com/module:1", "example.com/module:2"
DIGEST = f"example.com/module@sha256:{'a' * 64}"
OLD_ACCESS = Access(IdentityRef(name="old"), JobEnvironment("old"))
INPUTS = JobValues(
    files=Files(b"{}", b"{}"),
    inputs_hash="old",
    image=OLD_IMAGE,
    image_reference=OLD_IMAGE,
    access=OLD_ACCESS,
).run_inputs("first")
SPEC = SpecValues(image=NEW_IMAGE, access=Access(IdentityRef(name="new"), JobEnvironment("new")))
SITUATION = Situation(obj={"metadata": {}}, state_hash=INPUTS.inputs_hash)


def empty(kind: str) -> Ledger:
    return Ledger(Owner(kind, "team", "one", "uid"))


def applied(kind: str, inputs: RunInputs = INPUTS, digest: str = DIGEST) -> Ledger:
    ledger = transitions.apply_started(empty(kind), inputs)
    return transitions.apply_succeeded(
        transitions.inputs_applied(ledger, inputs.job, inputs, digest), inputs.job
    )


@pytest.mark.parametrize(
    ("kind", "fallbacks"),
    [(CLUSTER, (OLD_IMAGE, NEW_IMAGE)), (POOL, (OLD_IMAGE, NEW_IMAGE)), (MACHINE, (OLD_IMAGE,))],
)
def test_restore_of_a_cluster_or_pool_may_fall_back_to_the_image_in_the_spec(kind, fallbacks):
    values = choose_values("restore", applied(kind), SPEC, SITUATION)
    assert (values.image, values.fallbacks) == (DIGEST, fallbacks)


@pytest.mark.parametrize("operation", ["apply", "plan"])
@pytest.mark.parametrize(("reference", "image"), [(OLD_IMAGE, DIGEST), (NEW_IMAGE, NEW_IMAGE)])
def test_apply_runs_the_pinned_digest_until_the_reference_changes(operation, reference, image):
    spec = replace(SPEC, image=reference, files=INPUTS.files)
    values = choose_values(operation, applied(POOL), spec, SITUATION)
    assert (values.image, values.image_reference, values.fallbacks) == (image, reference, ())


@pytest.mark.parametrize(("upgrade", "image"), [(OLD_IMAGE, DIGEST), (NEW_IMAGE, NEW_IMAGE)])
def test_destroy_tries_the_image_of_a_failed_apply_only_if_its_reference_is_new(upgrade, image):
    ledger = transitions.apply_started(applied(CLUSTER), replace(INPUTS, job="second", image=upgrade))
    ledger = transitions.resources_changed(ledger, "second")
    values = choose_values("destroy", ledger, SPEC, replace(SITUATION, tries_upgrade_image=True))
    assert values.image == image


def test_image_that_a_user_gave_after_a_failed_upgrade_has_no_fallback():
    """The next Job would run that image again, so a fallback would replace Jobs forever without a failure."""
    ledger = transitions.apply_started(applied(CLUSTER), replace(INPUTS, job="second", image=NEW_IMAGE))
    ledger = transitions.resources_changed(ledger, "second")
    obj = {"metadata": {"annotations": {annotations.USE_CURRENT: "source.image"}}}
    situation = replace(SITUATION, obj=obj, tries_upgrade_image=True)
    values = choose_values("destroy", ledger, replace(SPEC, image=OLD_IMAGE), situation)
    assert (values.image, values.fallbacks) == (DIGEST, ())


@pytest.mark.parametrize(("digest", "image"), [(DIGEST, DIGEST), ("", OLD_IMAGE)], ids=["pinned", "unpinned"])
def test_machine_applies_again_with_its_applied_values(digest, image):
    values = choose_values("apply", applied(MACHINE, digest=digest), SPEC, replace(SITUATION, state_hash=""))
    assert (values.image, values.run_inputs(INPUTS.job)) == (image, INPUTS)


def test_destroy_warns_if_the_inputs_of_the_state_are_not_stored():
    values = choose_values("destroy", applied(MACHINE), SPEC, replace(SITUATION, state_hash="other"))
    assert "that produced the state: those are no longer stored, so the last" in values.warning


def test_machine_cannot_apply_again_without_stored_inputs():
    assert choose_values("apply", empty(MACHINE), SPEC, SITUATION) is None


@pytest.mark.parametrize(("kind", "image"), [(CLUSTER, NEW_IMAGE), (POOL, NEW_IMAGE), (MACHINE, None)])
def test_only_a_cluster_or_pool_is_destroyed_with_the_image_in_the_spec_if_none_is_recorded(kind, image):
    values = choose_values("destroy", applied(kind, replace(INPUTS, image=""), digest=""), SPEC, SITUATION)
    assert (values and values.image) == image


def test_destroy_uses_the_current_identity_if_none_is_recorded():
    access = choose_access("destroy", applied(MACHINE, replace(INPUTS, identity="")), SPEC.access, SITUATION)
    assert access == Access(SPEC.access.identity, OLD_ACCESS.environment)


@pytest.mark.parametrize(
    ("given", "used"), [(NEW_IMAGE, NEW_IMAGE), ("not an image", DIGEST)], ids=["valid", "invalid"]
)
def test_destroy_uses_a_corrected_image_only_if_it_is_valid(given, used):
    situation = replace(
        SITUATION, obj={"metadata": {"annotations": {annotations.USE_CURRENT: "source.image"}}}
    )
    assert choose_values("destroy", applied(CLUSTER), replace(SPEC, image=given), situation).image == used


def test_destroy_keeps_the_applied_identity_if_an_empty_state_was_backed_up_during_an_apply():
    ledger = replace(applied(CLUSTER), terminating=True)
    situation = replace(SITUATION, state_is_empty=True)
    assert choose_access("destroy", ledger, SPEC.access, situation) == SPEC.access
    running = transitions.apply_announced(ledger, names.job_name(CLUSTER, "one", "apply", 2, "hash"))
    restored = replace(running, owner=Owner(CLUSTER, "team", "one", "another-uid"))
    assert choose_access("destroy", restored, SPEC.access, situation) == OLD_ACCESS


def test_revert_of_a_failed_apply_is_still_needed_after_its_job_is_lost():
    ledger = applied(CLUSTER)
    assert not ledger.needs_another_apply(INPUTS.inputs_hash, has_apply_job=False)
    ledger = transitions.apply_started(ledger, replace(INPUTS, job="failed", inputs_hash="new"))
    ledger = transitions.resources_changed(ledger, "failed")
    ledger = transitions.apply_started(ledger, replace(INPUTS, job="revert"))
    assert ledger.needs_another_apply(INPUTS.inputs_hash, has_apply_job=False)
