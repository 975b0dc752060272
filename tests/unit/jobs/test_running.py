"""Tests of stuck, vanished, orphaned and crashed Jobs, and of fallback images."""

from __future__ import annotations

import pytest
from tests.support.job_objects import RECORDED, at, job, job_object, pod, pod_object, result
from tests.support.memory_api import MemoryApi

from captf_controllers.api import names, storage_keys
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.outcomes import classify, crashed, may_have_applied_now
from captf_controllers.jobs.stuck import lacks_secret
from captf_controllers.jobs.summaries import apply_observation
from captf_controllers.jobs.uncached import clear_active_job, has_vanished, is_orphaned
from captf_controllers.jobs.views import delete_job, pod_facts
from captf_controllers.ledger.values import choose_image
from captf_controllers.state.lock import lock_version
from captf_runtime.client import InternalError
from captf_runtime.objects import JOB, LEASE, SECRET
from captf_runtime.testing.clock import VirtualClock

NAME = "captf-m-web-apply-a1-abc123"
OWNER = Owner("TerraformMachine", "ns", "web", "owner-uid")
SUFFIX = OWNER.suffix


@pytest.fixture
def api():
    return MemoryApi(VirtualClock(at(0)))


def test_missing_per_run_secret_is_detected_after_a_minute(api):
    assert not lacks_secret(api, job(), [], at(59))
    assert not lacks_secret(api, job(), [pod(phase="Running")], at(600))
    assert api.requests == []
    assert lacks_secret(api, job(), [pod(phase="Pending")], at(60))
    api.put(SECRET, {"metadata": {"name": f"captf-run-{NAME}", "namespace": "ns"}})
    assert not lacks_secret(api, job(), [], at(60))


@pytest.mark.parametrize(("active", "uid"), [(NAME, "owner-uid"), ("another", "owner-uid"), (NAME, "later")])
def test_deleting_a_stuck_job_clears_the_status_so_it_does_not_count_as_vanished(api, active, uid):
    named = (active, uid) == (NAME, "owner-uid")
    metadata = {"name": "web", "namespace": "ns", "uid": uid}
    api.put(TERRAFORM_MACHINE, {"metadata": metadata, "status": {"activeJob": {"name": active}}})
    assert has_vanished(api, OWNER, NAME) is named
    api.put(JOB, job_object(owner="other", owner_uid="other-uid"))
    assert has_vanished(api, OWNER, NAME) is named
    api.put(JOB, job_object())
    assert not has_vanished(api, OWNER, NAME)
    assert (clear_active_job(api, OWNER, NAME) is not None) is named
    delete_job(api, job())
    assert [verb for verb, _, _ in api.writes] == ["patch"] * named + ["delete"]
    assert not has_vanished(api, OWNER, NAME)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"owner_uid": ""}, True),
        ({"owner": "other"}, True),
        ({}, False),
        ({"owner_uid": "earlier", "owner": "other"}, False),
        ({"name": "captf-m-other-apply-a1-abc123", "owner_uid": ""}, False),
        ({"owner_uid": "", "created": -3600}, False),
    ],
)
def test_job_is_orphaned_only_with_a_matching_name_and_no_other_controller(fields, expected):
    assert is_orphaned(job(**fields), OWNER, at(0)) is expected


def pod_with_statuses(*containers):
    return pod_facts(pod_object() | {"status": {"phase": "Failed", "containerStatuses": list(containers)}})


START_ERROR = {"terminated": {"reason": "StartError", "startedAt": "1970-01-01T00:00:00Z"}}


@pytest.mark.parametrize(
    ("its_pod", "may_have", "crash"),
    [
        (pod(message=result(kind="step", steps=("init",))), False, False),
        (pod(message=result(kind="step", steps=("init", "apply"))), True, False),
        (pod(message=result(kind="blocked", steps=("init", "plan"))), False, False),
        (pod(), True, True),
        (pod(started=None), True, True),
        (pod(phase="Running"), True, True),
        (pod(phase="Pending", waiting="ErrImagePull"), False, False),
        (pod_with_statuses({"name": "source", "state": START_ERROR}), False, False),
        (pod_with_statuses(), True, True),  # The node was lost and never reported the container.
    ],
)
def test_failed_apply_may_have_applied_unless_its_pod_shows_otherwise(api, its_pod, may_have, crash):
    failed = classify(job(outcome="Failed"), [its_pod])
    assert (may_have_applied_now(api, failed, SUFFIX), crashed(api, failed, SUFFIX)) == (may_have, crash)
    for other in ({"op": "destroy"}, {"job_annotations": RECORDED}):
        assert not crashed(api, classify(job(outcome="Failed", **other), [its_pod]), SUFFIX)
    assert api.requests == []


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("exec /captf/bin/runner: argument list too long", "exec /captf/bin/runner: argument list too long"),
        (
            'invalid environment variable "KEY": has a nul byte',
            'invalid environment variable "KEY": has a nul byte',
        ),
        ('invalid environment variable: "KEY=s3\\x00\ncret": unknown', 'invalid environment variable: "KEY'),
    ],
)
def test_start_error_of_a_container_is_reported_without_the_value_of_a_variable(error, shown):
    state = {"terminated": START_ERROR["terminated"] | {"message": error}}
    failed = classify(job(outcome="Failed"), [pod_with_statuses({"name": "source", "state": state})])
    assert apply_observation(failed).message.endswith(f": container source could not start: {shown}")


def test_without_a_pod_only_an_untouched_lock_proves_that_nothing_was_applied(api):
    def crashed_since(version):
        job_annotations = {storage_keys.STATE_LOCK_VERSION: version}
        return crashed(api, classify(job(outcome="Failed", job_annotations=job_annotations), []), SUFFIX)

    def fail(*_):
        raise InternalError("boom", code=500)

    for holder in "ab":
        version = lock_version(api, "ns", SUFFIX)
        assert (crashed_since(version), crashed_since("")) == (False, True)
        metadata = {"name": names.state_lock_lease(SUFFIX), "namespace": "ns"}
        api.put(LEASE, {"metadata": metadata, "spec": {"holderIdentity": holder}})
        assert crashed_since(version)
    version, api.before = lock_version(api, "ns", SUFFIX), fail
    assert crashed_since(version)


class TestImages:
    @pytest.mark.parametrize(
        ("pinned", "record", "spec", "unpullable", "image", "fallbacks"),
        [
            ("p", "r", "s", (), "p", ("r", "s")),
            ("p", "r", "", (), "p", ("r",)),
            ("", "r", "r", (), "r", ()),
            ("p", "r", "s", ("p",), "r", ("s",)),
            ("p", "r", "s", ("p", "r"), "s", ()),
            ("p", "r", "s", ("s", "r", "p"), "p", ()),
            ("", "", "s", (), "s", ()),
        ],
    )
    def test_first_pullable_image_is_chosen(self, pinned, record, spec, unpullable, image, fallbacks):
        choice = choose_image(pinned, record, spec, unpullable)
        assert (choice.image, choice.fallbacks) == (image, fallbacks)

    def test_no_choice_without_a_known_image(self):
        assert choose_image("", "", "") is None
