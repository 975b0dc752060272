"""The data that each release stored opens whole, and the manager finishes the work that the release left.

`record.py` writes the recordings, and `in_release.py` has their situations.
"""

from __future__ import annotations

import base64
import gzip
import json
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from tests.integration.stored_data.recordings import load, recording
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, CaseNamedProd, arguments_of
from tests.support.environment import KINDS, TEAM, Harness
from tests.support.fake_server import definitions, schema_violations
from tests.support.pool_machines import MemberPool
from tests.support.releases import RELEASES
from tests.support.steps import Step, do

from captf_controllers.api import labels
from captf_controllers.api.annotations import REMEDIATE_MACHINE, SKIP_REMEDIATION
from captf_controllers.api.kinds import MACHINE, TERRAFORM_PLAN
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
)

#: `test_first_releases.py` covers the other two, whose recordings have other situations.
VERSIONS = [version for version in RELEASES if version not in ("v0.1.0", "v0.4.1")]


def since(version: str) -> list[str]:
    return VERSIONS[VERSIONS.index(version) :]


@pytest.fixture(
    params=[pytest.param(one, marks=() if one == VERSIONS[-1] else pytest.mark.long) for one in VERSIONS]
)
def version(request: pytest.FixtureRequest) -> str:
    return request.param


# The steps of a user, and the Jobs that follow from them


def start_apply(case: Case) -> None:
    """The recorded cluster has reported no providers, so a first apply waits two minutes for its refresh."""
    case.settle()
    if not case.unfinished_jobs():
        case.advance(120)
        case.settle()


def retry(case: Case) -> None:
    case.advance(600)
    start_apply(case)
    case.end()


def confirm_and_apply(case: Case) -> None:
    (job,) = case.jobs("apply")
    case.annotate(confirm_no_resources=name_of(job))
    retry(case)


def restore(case: Case) -> None:
    case.restore(case.status["stateBackups"][0]["serial"])
    start_apply(case)
    case.harness.finish_job(case.job("restore"))


def restore_and_destroy(case: Case) -> None:
    restore(case)
    start_apply(case)
    case.harness.finish_job(case.job("destroy"))


def approve_and_apply(case: Case) -> None:
    plan = case.harness.client.get(TERRAFORM_PLAN, case.status["pendingPlanRef"]["name"], TEAM)
    approval = {"spec": {"approved": True, "approvedBy": "alice"}}
    case.harness.client.patch(TERRAFORM_PLAN, name_of(plan), approval, TEAM)
    case.advance(1)
    case.settle()
    assert f"--expect-plan={plan['spec']['planHash']}" in arguments_of(case.job("apply"))
    case.end()


def finish_checks(case: Case) -> None:
    """Reconcile, and let each check succeed that the controller starts."""
    case.settle()
    while jobs := case.unfinished_jobs():
        assert [labels_of(job)[labels.OP] for job in jobs] in (["refresh"], ["drift"])
        case.advance(1)
        case.end()
        case.settle()


def check_restore_and_destroy(case: Case) -> None:
    """Take an object that has applied through the rest of its life."""
    finish_checks(case)
    case.advance(1)
    case.annotate(refresh_requested_at="after the upgrade")
    case.settle()
    case.harness.finish_job(case.job("refresh"))
    finish_checks(case)
    assert case.status_and_reason("Ready") == "True/Ready"

    case.remove_secrets(case.states())
    case.settle()
    assert case.status_and_reason("StateReadable") == "False/StateLost"
    restore(case)
    finish_checks(case)
    assert case.status_and_reason("StateReadable") == "True/StateRead"

    case.delete()
    case.settle()
    case.harness.finish_job(case.job("destroy"))
    assert_destroyed(case)


def assert_destroyed(case: Case) -> None:
    case.settle()
    assert case.released
    if case.harness.find(case.kind, case.name):
        do.remove_all_finalizers(case)
    case.harness.step()
    assert (case.states(), case.backups()) == ([], [])


def states_and_changes(harness: Harness) -> Object:
    """Return what the upgrade must keep: each state, each provider ID, and the Jobs that change something."""
    reader = harness.reader
    found = {name_of(one): one["data"] for one in reader.list(SECRET, TEAM, label_selector="tfstate=true")}
    for kind in KINDS.values():
        for obj in reader.list(kind, TEAM):
            found[name_of(obj)] = obj["spec"].get("providerID"), obj["spec"].get("providerIDList")
    return found | {
        op: [name_of(job) for job in harness.jobs(op=op)] for op in ("apply", "destroy", "restore")
    }


class Waiting(NamedTuple):
    """The condition that reports a recorded situation, and the step that ends it."""

    condition: str
    reported: str
    step: Step
    #: The operation that has failed. A change of the Job's settings ends its backoff, as a new runner image does.
    retried: str = ""


WAITING = {
    "healthy": Waiting("Ready", "True/Ready", do.settle),
    "applying": Waiting("InputsApplied", "False/ApplyRunning", do.succeed_job),
    "change applying": Waiting("InputsApplied", "False/ApplyRunning", do.succeed_job),
    "plan waiting": Waiting("ApplyJobSucceeded", "False/DestructivePlanBlocked", approve_and_apply),
    "first apply failed": Waiting("ApplyJobSucceeded", "False/ApplyFailed", retry, "apply"),
    "outcome unknown": Waiting("StateReadable", "False/ApplyOutcomeUnknown", confirm_and_apply),
    "state lost": Waiting("StateReadable", "False/StateLost", restore),
    "retained state found": Waiting("StateReadable", "False/RetainedStateFound", do.adopt_retained_state),
    "destroying": Waiting("Deleting", "True/Deleting", do.succeed_job),
    "destroy failed": Waiting("ApplyJobSucceeded", "False/DestroyFailed", retry, "destroy"),
    "deletion held": Waiting("StateReadable", "False/StateLost", restore_and_destroy),
}
WAITING_KINDS = [
    (kind, situation)
    for kind, _, situation in (key.partition(": ") for key in recording(VERSIONS[-1]))
    if situation in WAITING
]


@pytest.mark.parametrize(("kind", "situation"), WAITING_KINDS)
def test_upgrade_changes_nothing_and_the_work_can_be_finished(
    harness: Harness, version: str, kind: str, situation: str
) -> None:
    case, waiting = Case(harness, kind), WAITING[situation]
    load(harness, version, f"{kind}: {situation}")
    before = states_and_changes(harness)
    case.settle()
    if waiting.retried and case.status_and_reason(waiting.condition) == "Unknown/WaitingForClusterOperation":
        start_apply(case)
    assert states_and_changes(harness) | {waiting.retried: None} == before | {waiting.retried: None}
    assert case.status_and_reason(waiting.condition) == waiting.reported

    waiting.step(case)
    if is_deleting(case.object):
        assert_destroyed(case)
    else:
        check_restore_and_destroy(case)


def test_apply_that_ended_during_the_upgrade_is_recorded_and_not_repeated(case: Case, version: str) -> None:
    load(case.harness, version, f"{case.kind}: apply not recorded")
    case.settle()
    assert case.status_and_reason("ApplyJobSucceeded") == "True/ApplySucceeded"
    check_restore_and_destroy(case)


def test_destroy_that_ended_during_the_upgrade_releases_the_object(case: Case, version: str) -> None:
    load(case.harness, version, f"{case.kind}: destroy not recorded")
    assert_destroyed(case)


def test_retained_state_is_listed_and_can_be_destroyed(captf: CommandLine, case: Case, version: str) -> None:
    load(case.harness, version, f"{case.kind}: retained state found")
    case.remove_owner()
    case.delete(keep=False)
    case.settle()
    has_age = "Retained since: unknown" not in captf.run("state", "retained").text
    assert has_age == (version in since("v0.12.0"))
    result = captf.on(case, "state destroy --yes")
    assert result.code == 0, result.text
    case.settle()
    case.harness.finish_job(case.job("destroy"))
    assert_destroyed(case)


@pytest.mark.parametrize("version", since("v0.3.0"))
def test_pool_keeps_its_members_and_can_grow(harness: Harness, version: str) -> None:
    load(harness, version, "TerraformMachinePool: members")
    pool = MemberPool(harness)
    before, members = states_and_changes(harness), pool.instances()
    pool.settle()
    assert (states_and_changes(harness), pool.terminating()) == (before, [])

    pool.change(replicas=3)
    pool.converge()
    assert (members < pool.instances(), len(pool.instances()), pool.terminating()) == (True, 3, [])


@pytest.mark.parametrize("version", since("v0.5.0"))
def test_rotated_key_and_missing_disk_replace_no_machine(harness: Harness, version: str) -> None:
    load(harness, version, "rotated key and missing disk")
    cases = [
        Case(harness, "TerraformMachine"),
        Case(harness, "TerraformMachinePool"),
        CaseNamedProd(harness, "TerraformCluster"),
    ]
    before = states_and_changes(harness), [case.status_and_reason("Ready") for case in cases]
    for case in cases:
        case.settle()
    assert (states_and_changes(harness), [case.status_and_reason("Ready") for case in cases]) == before

    for case in cases:
        finish_checks(case)
        if case.kind != "TerraformCluster":
            case.remove_owner()
        case.delete(keep=False)
        case.settle()
        (secret,) = case.states()
        state = json.loads(gzip.decompress(base64.b64decode(secret["data"]["tfstate"])))
        harness.finish_job(case.job("destroy"))
        emptied = state_secrets.document(serial=state["serial"] + 1, resources=0, lineage=state["lineage"])
        harness.write_state(case.kind, case.name, payload=state_secrets.payload(emptied))
        assert_destroyed(case)


def settle_all(harness: Harness) -> None:
    for kind in KINDS.values():
        for obj in harness.reader.list(kind, TEAM):
            harness.settle(kind.kind, name_of(obj))


@pytest.mark.parametrize("version", since("v0.12.0"))
@pytest.mark.parametrize(
    "situation", ["moved VM", "moved member", "missed member", "note", "other account group"]
)
def test_upgrade_releases_no_vm_that_a_job_has_not_found(
    harness: Harness, version: str, situation: str
) -> None:
    def machines() -> dict[str, tuple[bool, bool, bool]]:
        return {
            name_of(one): (
                is_deleting(one),
                REMEDIATE_MACHINE in annotations_of(one),
                SKIP_REMEDIATION in annotations_of(one),
            )
            for one in harness.reader.list(MACHINE, TEAM)
        }

    load(harness, version, situation)
    before = states_and_changes(harness), machines()
    settle_all(harness)
    assert (states_and_changes(harness), machines()) == before


@pytest.mark.parametrize("version", since("v0.12.0"))
def test_note_still_names_its_vm(captf: CommandLine, harness: Harness, version: str) -> None:
    load(harness, version, "note")
    (note,) = captf.run("state", "not-found", "-o", "json").json
    (vm,) = note["resources"]
    assert (note["kind"], note["name"], vm["name"], bool(vm["id"])) == ("TerraformMachine", "m1", "m1", True)


def test_crds_accept_and_keep_every_stored_field(version: str) -> None:
    schemas = {
        crd["spec"]["names"]["kind"]: crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]
        for crd in definitions()
        if crd["spec"]["names"]["kind"].startswith("Terraform")
    }
    problems = {
        f"{obj['kind']} {path}: {problem}"
        for situation in recording(version).values()
        for obj in situation["objects"]
        if obj["kind"] in schemas
        for part in obj.keys() & {"spec", "status"}
        for path, problem in (
            *schema_violations(schemas[obj["kind"]][part], obj[part], None, part),
            *pruned_fields(schemas[obj["kind"]][part], obj[part], part),
        )
    }
    assert problems == set()


def pruned_fields(schema: Object, value: object, path: str) -> Iterator[tuple[str, str]]:
    """Yield each field that the API server would drop when it reads the object."""
    if isinstance(value, list):
        for item in value:
            yield from pruned_fields(schema["items"], item, path)
    elif isinstance(value, dict) and "properties" in schema:
        for name, item in value.items():
            if name in schema["properties"]:
                yield from pruned_fields(schema["properties"][name], item, f"{path}.{name}")
            else:
                yield f"{path}.{name}", "is pruned"
