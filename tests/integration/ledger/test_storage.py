"""Tests of how the ledger stores the inputs of applies in Secrets."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import DIGEST, IMAGE, TEAM, Harness, secret

from captf_controllers.api.owner import Owner
from captf_controllers.contract.rendering import MAX_INPUTS_BYTES, Files
from captf_controllers.ledger import storage, transitions
from captf_controllers.ledger.applied_values import find_applied_values
from captf_controllers.ledger.encoding import EXPORTS_FILE, decode_durable
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.per_run import create_per_run, inputs_of_apply
from captf_controllers.ledger.stored_inputs import DurableInputs, RunInputs
from captf_runtime.client import Conflict
from captf_runtime.objects import SECRET, Object, annotations_of, finalizers_of, labels_of, owner_references

MAIN, TFVARS = "main.tf.json", "terraform.tfvars.json"

OWNER = Owner("TerraformMachine", TEAM, "m1", "uid")
DURABLE, APPLIED = "captf-inputs-m-m1", "captf-applied-m-m1"
ATTEMPT_ANNOTATIONS = {"image": IMAGE, "identity": "aws", "inputs-hash": "h2:x"}
HISTORY_ANNOTATIONS = {
    "applied": "true",
    "may-have-applied": "true",
    "unconfirmed-apply": "j0",
    "image-digest": DIGEST,
}


class Machine(Case):
    """Writes the ledger of a machine step by step, as reconciles would."""

    @property
    def ledger(self) -> Ledger:
        return storage.load(self.harness.client, Ledger(OWNER))

    def record(self, transition: Callable[..., Ledger], *arguments: Any) -> None:
        old = self.ledger
        stored = storage.store(self.harness.client, old, transition(old, *arguments), {}.update)
        assert replace(stored, marks=old.marks) == self.ledger, "the writer returns what a new read would"

    def start(
        self, job: str, main: bytes = b"", image: str = IMAGE, identity: str = "", uid: str = "u"
    ) -> None:
        inputs = RunInputs(Files(main or job.encode(), b"{}"), "h2:x", image, "aws", identity, job)
        self.record(transitions.apply_started, inputs)
        create_per_run(
            self.harness.client, {"metadata": {"name": job, "namespace": TEAM, "uid": uid}}, inputs
        )

    def promote(self, job: str, digest: str = DIGEST) -> str:
        if inputs := inputs_of_apply(self.harness.client, self.ledger, job):
            self.record(transitions.inputs_applied, job, inputs, digest)
        self.record(transitions.apply_succeeded, job)
        return "unknown" if inputs is None else "recorded" if self.ledger.pinned_digest else "no digest"

    def annotate_durable(self, annotations: dict[str, str], **more: Any) -> None:
        metadata = {"annotations": {f"captf.io/{key}": value for key, value in annotations.items()}}
        self.harness.client.patch(SECRET, DURABLE, {"metadata": metadata, **more}, TEAM)

    def secret(self, name: str) -> Object:
        return self.harness.client.get(SECRET, name, TEAM)

    def annotations_on(self, name: str) -> dict[str, str]:
        return {
            key.removeprefix("captf.io/"): text for key, text in annotations_of(self.secret(name)).items()
        }


@pytest.fixture
def machine(harness: Harness) -> Machine:
    return Machine(harness, OWNER.kind)


def test_earlier_attempt_does_not_displace_the_applied_exports(machine: Machine) -> None:
    machine.start("j1", b"1" * 320_000)
    machine.annotate_durable(HISTORY_ANNOTATIONS, data=secret("", {EXPORTS_FILE: "x" * 320_000})["data"])
    machine.start("j2", b"2" * 320_000)
    assert len(machine.ledger.durable.applied_exports) == 320_000


def test_apply_is_recorded_in_the_durable_per_run_and_applied_secrets(machine: Machine) -> None:
    machine.record(transitions.state_restored)
    assert machine.ledger.durable is None, "only an apply creates the durable inputs Secret"
    machine.start("j1", identity="Secret")
    annotations = ATTEMPT_ANNOTATIONS | {"identity-kind": "Secret"}
    assert machine.annotations_on("captf-run-j1") == annotations
    assert labels_of(machine.secret("captf-run-j1")) == {
        "captf.io/managed": "true",
        "velero.io/exclude-from-backup": "true",
    }
    assert machine.annotations_on(DURABLE) == annotations | {"job": "j1", "apply-progress": '{"job":"j1"}'}
    machine.annotate_durable({"may-have-applied": "true", "unpullable-images": '["x"]'})
    assert machine.promote("j1") == "recorded"
    assert machine.annotations_on(APPLIED) == annotations | {"job": "j1", "image-digest": DIGEST}
    assert not machine.annotations_on(DURABLE).keys() & {"may-have-applied", "unpullable-images"}
    for name in (DURABLE, APPLIED):
        assert machine.files_of(name) == {MAIN: b"j1", TFVARS: b"{}"}
        assert owner_references(machine.secret(name)) == [OWNER.reference()]
        assert finalizers_of(machine.secret(name)) == ["captf.io/state-protection"]
        assert labels_of(machine.secret(name)) == {
            "captf.io/managed": "true",
            "captf.infrastructure.cluster.x-k8s.io/owner-kind": "TerraformMachine",
            "captf.infrastructure.cluster.x-k8s.io/owner-name": "m1",
        }
    before = machine.ledger
    assert (machine.promote("j1"), machine.ledger) == ("recorded", before)
    machine.remove_secret(APPLIED)
    assert (machine.ledger.pinned_digest, machine.ledger.durable.image_digest) == ("", DIGEST), (
        "evidence of an apply remains"
    )


def test_history_annotations_survive_new_attempts_until_they_are_obsolete(
    harness: Harness, machine: Machine
) -> None:
    machine.start("j1", identity="Secret")
    machine.annotate_durable(HISTORY_ANNOTATIONS, data={"stray": "eA=="})
    for image in "aba":
        machine.record(transitions.image_unpullable, image)
    earlier = OWNER.reference().to_dict() | {"uid": "earlier"}
    harness.client.patch(SECRET, DURABLE, {"metadata": {"ownerReferences": [earlier]}}, TEAM)
    machine.start("j2")
    assert machine.files_of(DURABLE).keys() == {MAIN, TFVARS, "earlier-attempt.json"}
    assert owner_references(machine.secret(DURABLE)) == [OWNER.reference()]
    own = {"job": "j2", "apply-progress": '{"job":"j2"}', "unpullable-images": '["a","b"]'}
    assert machine.annotations_on(DURABLE) == ATTEMPT_ANNOTATIONS | HISTORY_ANNOTATIONS | own
    machine.start("j3", image="other:v2")
    machine.record(transitions.state_restored)
    assert machine.annotations_on(DURABLE).keys() & HISTORY_ANNOTATIONS == {"applied"}
    ran = find_applied_values(machine.ledger, "").inputs
    assert (ran.files.main, ran.image, ran.identity_kind) == (b"j1", IMAGE, "Secret")


def test_attempt_overwrites_neither_its_progress_nor_a_concurrent_change(
    harness: Harness, machine: Machine
) -> None:
    machine.start("j1")
    stale = machine.ledger
    machine.annotate_durable({"apply-progress": '{"job":"j1","since":"2026-09-25T12:00:00Z"}'})
    with pytest.raises(Conflict):
        storage.store(
            harness.client,
            stale,
            transitions.apply_started(stale, replace(stale.durable, job="j2")),
            {}.update,
        )
    machine.start("j1")  # A reconcile with a stale cache adopts the same Job.
    assert machine.ledger.unfinished.unknown_job == "j1"
    machine.start("j2")
    assert machine.ledger.unfinished.unknown_job == ""
    machine.record(transitions.outcome_confirmed, "j2")
    assert machine.ledger.unfinished.progress is None


def test_first_apply_of_unknown_outcome_stays_recorded_when_another_follows(machine: Machine) -> None:
    """Otherwise a confirmation for the second Job would hide the resources that the first one may have created."""
    for job in ("j1", "j2"):
        machine.start(job)
        machine.record(transitions.outcome_unknown, job)
    assert machine.ledger.unfinished.unconfirmed_job == "j1"


def test_recorded_exports_are_dropped_when_the_secret_would_be_too_large(machine: Machine) -> None:
    machine.start("j")
    machine.annotate_durable({}, data={"applied-cluster-outputs.json": "eHh4"})
    for excess in (0, 1):
        machine.start(f"j{excess}", b"x" * (MAX_INPUTS_BYTES - len("{}xxx") + excess))
        assert machine.ledger.durable.applied_exports == (None if excess else b"xxx")


def test_per_run_secret_is_replaced_only_for_a_job_with_another_uid(machine: Machine) -> None:
    for uid, main, kept in (("u1", b"a", b"a"), ("u1", b"b", b"a"), ("u2", b"c", b"c")):
        machine.start("j1", main, uid=uid)
        assert machine.files_of("captf-run-j1")[MAIN] == kept
        (reference,) = owner_references(machine.secret("captf-run-j1"))
        assert (reference.kind, reference.uid, reference.controller) == ("Job", uid, False)


def test_promotion_uses_the_inputs_of_the_successful_job(harness: Harness, machine: Machine) -> None:
    machine.start("j1")
    for job in ("j2", "j3"):
        machine.start(job, image="other:v2")
        machine.remove_secret(f"captf-run-{job}")
    machine.annotate_durable({"may-have-applied": "true"})
    assert (machine.promote("j1"), machine.promote("j2")) == ("recorded", "unknown")
    assert machine.files_of(APPLIED)[MAIN] == b"j1"
    later = machine.ledger.durable
    assert (later.may_have_applied, later.progress.job, later.image_digest) == (True, "j3", "")
    assert (machine.promote("j3"), machine.files_of(APPLIED)[MAIN]) == ("recorded", b"j3")


def test_pinned_digest_is_kept_if_the_new_one_is_unknown_and_the_image_is_unchanged(machine: Machine) -> None:
    machine.start("j1")
    machine.promote("j1")
    machine.start("j2")
    assert (machine.promote("j2", ""), machine.ledger.pinned_digest) == ("recorded", DIGEST)
    machine.start("j3", image="other:v2")
    assert (machine.promote("j3", ""), machine.ledger.pinned_digest) == ("no digest", "")


@pytest.mark.parametrize(
    ("attempt", "applied", "state", "chosen"),
    [
        ("b", "a", "a", ("applied", False)),
        ("b", "a", "b", ("attempt", False)),
        ("b", "a", "c", ("applied", True)),
        ("b", "a", "", ("applied", False)),
        ("b marked", "a", "a", ("attempt", True)),
        ("b marked", "a", "", ("attempt", False)),
        ("a marked", "a", "a", ("applied", False)),
        ("b", "", "c", ("attempt", True)),
        ("b empty", "", "b", None),
    ],
)
def test_destroy_uses_the_record_that_describes_the_infrastructure(
    attempt: str, applied: str, state: str, chosen: Any
) -> None:
    def record(which: str, words: str) -> DurableInputs | None:
        made = secret(which, {MAIN: "" if "empty" in words else which, TFVARS: "{}"})
        annotations = dict.fromkeys(("captf.io/job", "captf.io/inputs-hash"), words[:1])
        made["metadata"]["annotations"] = annotations | {
            "captf.io/may-have-applied": json.dumps("marked" in words)
        }
        return decode_durable(made) if words else None

    choice = find_applied_values(Ledger(OWNER, record("attempt", attempt), record("applied", applied)), state)
    assert (choice and (choice.inputs.files.main.decode(), bool(choice.mismatch))) == chosen
