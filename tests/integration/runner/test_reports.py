"""The runner saves the diff of a plan and the end of a failed run's log, and the manager's readers find them."""

from __future__ import annotations

import json

import pytest
from tests.support.fake_runtime import RunnerResult, change
from tests.support.runner_pod import TEAM, Pod

from captf_controllers.api.owner import Owner
from captf_controllers.jobs.attachments import (
    read_debug_log,
    read_plan_diff,
    read_saved_log,
    read_saved_result,
    report_metadata,
    report_secrets,
)
from captf_controllers.jobs.podspec import controller_reference
from captf_controllers.jobs.result import parse_result
from captf_controllers.jobs.views import view_job
from captf_controllers.localenv.environment import find_runtime, write_runtime
from captf_runtime.testing.faults import Match, forbidden


@pytest.fixture
def owner(pod: Pod) -> Owner:
    """Return the object that the pod saves its reports for."""
    owner = Owner("TerraformMachine", TEAM, "m1", "uid-1")
    pod.image.fields |= {
        "job_name": "job-1",
        "namespace": TEAM,
        "reports": report_secrets(owner, debug="apply"),
        "report_metadata": report_metadata(owner),
    }
    pod.image.environ["TOKEN"] = "t0p-s3cret"
    return owner


def test_each_failure_replaces_the_saved_log_and_a_success_keeps_it(pod: Pod, owner: Owner) -> None:
    pod.image.script("apply", "seq 20000; echo 'denied: t0p-s3cret'; exit 1")
    pod.image.run("apply")
    saved = read_saved_log(pod.client, owner)
    assert (saved.job, saved.time is not None) == ("job-1", True)
    assert "\n20000\ndenied: (sensitive)\n" in saved.text
    assert 60 << 10 < len(saved.text) <= 64 << 10

    pod.image.script("apply", "echo stopping; exec sleep 600")
    assert pod.image.run("apply", until="stopping").error["kind"] == "interrupted"
    pod.image.script("apply", "echo fine")
    assert pod.image.run("apply").exit == 0
    assert "\nstopping\n" in read_saved_log(pod.client, owner).text
    assert read_saved_log(pod.client, Owner(owner.kind, TEAM, owner.name, "uid-2")) is None


@pytest.mark.parametrize(
    "arguments", [("plan",), ("apply", "--guard-deletes"), ("apply", "--expect-plan=p2:0")], ids=" ".join
)
def test_run_that_needs_approval_saves_a_diff_and_no_log(
    pod: Pod, owner: Owner, arguments: tuple[str, ...]
) -> None:
    pod.image.plan(change("vm.a", "delete", before={"key": "t0p-s3cret"}))
    ran = pod.image.run(*arguments)
    assert "- key = (sensitive value)" in read_plan_diff(
        pod.client, owner, "job-1", ran.result["plan"]["hash"]
    )
    assert read_saved_log(pod.client, owner) is None


def test_plan_that_exceeds_the_termination_message_is_read_from_its_report(pod: Pod, owner: Owner) -> None:
    addresses = [f'module.role.hv_vm.node["workers-{number:05}"]' for number in range(500)]
    pod.image.plan(*(change(address, "delete", before={}) for address in addresses))
    assert pod.image.run("plan").exit == 0
    message = pod.image.result_path.read_text()
    job = view_job(
        {"metadata": {"name": "job-1", "namespace": TEAM, "ownerReferences": [controller_reference(owner)]}}
    )
    plan = parse_result(message, lambda: read_saved_result(pod.client, job)).plan
    assert (len(message) <= 1024, plan.delete, len(plan.resources)) == (True, 500, 50)


def test_rejected_report_does_not_fail_the_run(pod: Pod, owner: Owner) -> None:
    assert pod.image.run("refresh").exit == 0  # This run creates the state.
    pod.server.faults.add(Match(verb="create", resource="secrets", namespace=TEAM), forbidden())
    pod.image.plan(change("vm.a", "delete", before={}))
    ran = pod.image.run("plan")
    assert (ran.exit, ran.result["plan"]["delete"]) == (0, 1)
    assert "the plan of this run could not be saved" in ran.stderr


def test_real_runtime_gets_the_parallelism_and_its_debug_log_goes_only_to_a_secret(
    pod: Pod, owner: Owner
) -> None:
    write_runtime(pod.image.runtime, find_runtime())
    alone = {"local-exec": {"command": "mkdir busy && sleep 0.1 && rmdir busy"}}  # Fails if two run at once.
    pod.image.write_root({"resource": {"terraform_data": {"a": {"count": 3, "provisioner": alone}}}}, {})
    pod.image.environ |= {
        "CAPTF_RUNTIME_LOG_LEVEL": "Debug",
        "CAPTF_PARALLELISM": "1",
        "CHECKPOINT_DISABLE": "1",
    }
    ran = pod.image.run("apply")
    assert (ran.exit, "[DEBUG]" in ran.log) == (0, False), ran.log
    saved = read_debug_log(pod.client, owner, "apply")
    assert (saved.job, saved.truncated, "[DEBUG]" in saved.text) == ("job-1", False, True)
    assert read_debug_log(pod.client, owner, "destroy") is None


def test_large_debug_log_keeps_its_redacted_end(pod: Pod, owner: Owner) -> None:
    pod.image.environ["CAPTF_RUNTIME_LOG_LEVEL"] = "Trace"
    pod.image.script("apply", '{ seq 800000; echo "sent $TOKEN"; } >"$TF_LOG_PATH"; exit 1')
    pod.image.run("apply")
    saved = read_debug_log(pod.client, owner, "apply")
    assert (saved.truncated, saved.text.endswith("\n800000\nsent (sensitive)\n")) == (True, True)


def test_second_approval_holds_if_a_value_differs_in_every_real_plan(pod: Pod, owner: Owner) -> None:
    write_runtime(pod.image.runtime, find_runtime())
    pod.image.environ["CHECKPOINT_DISABLE"] = "1"
    clock = pod.image.directory / "clock"  # Unlike plantimestamp(), it advances without a wait.
    server = {"input": {"size": "large", "created_at": f'${{file("{clock}")}}'}}
    pod.image.write_root({"resource": {"terraform_data": {"a": server}}}, {})
    clock.write_text("1")
    first = pod.image.run("plan").result["plan"]
    clock.write_text("2")
    changed = pod.image.run("apply", f"--expect-plan={first['hash']}")
    assert "the values of terraform_data.a.input.created_at differ" in changed.error["tail"]
    second = changed.result["plan"]
    assert second["resources"] == [
        "terraform_data.a.input.created_at (may differ)",
        "terraform_data.a (create)",
    ]
    diff = read_plan_diff(pod.client, owner, "job-1", second["hash"])
    assert "accepts ANY value for them:\n  #   terraform_data.a.input.created_at\n" in diff
    clock.write_text("3")
    assert pod.image.run("apply", f"--expect-plan={second['hash']}").result["changes"]["add"] == 1


def test_approval_of_varying_values_names_no_secret_and_covers_no_other_change(
    pod: Pod, owner: Owner
) -> None:
    write_runtime(pod.image.runtime, find_runtime())
    pod.image.environ["CHECKPOINT_DISABLE"] = "1"
    secret, facts = "key-of-a-sensitive-map", pod.image.directory / "facts.json"
    server = {"count": "${local.facts.count}", "input": f'${{sensitive({{"{secret}" = local.facts.time}})}}'}
    root = {"locals": {"facts": f'${{jsondecode(file("{facts}"))}}'}}
    pod.image.write_root({**root, "resource": {"terraform_data": {"a": server}}}, {})

    def run(op: str, *flags: str, time: int, count: int = 1) -> RunnerResult:
        facts.write_text(json.dumps({"time": time, "count": count}))
        return pod.image.run(op, *flags)

    changed = run("apply", f"--expect-plan={run('plan', time=1).result['plan']['hash']}", time=2)
    second = changed.result["plan"]
    assert second["resources"][0] == "terraform_data.a[0].input (may differ)"
    assert secret not in str(changed.result) + read_plan_diff(pod.client, owner, "job-1", second["hash"])
    larger = run("apply", f"--expect-plan={second['hash']}", time=3, count=2)
    assert larger.error["kind"] == "plan-changed"
    assert larger.result["plan"]["resources"] == [f"terraform_data.a[{n}] (create)" for n in (0, 1)]


def test_name_of_a_varying_attribute_is_redacted(pod: Pod, owner: Owner) -> None:
    token = pod.image.environ["TOKEN"]
    pod.image.plan(change("vm.a", "create", after={"keys": {token: 1}}))
    first = pod.image.run("plan").result["plan"]
    pod.image.plan(change("vm.a", "create", after={"keys": {token: 2}}))
    changed = pod.image.run("apply", f"--expect-plan={first['hash']}")
    assert changed.result["plan"]["resources"][0] == "vm.a.keys.(sensitive) (may differ)"
    assert token not in str(changed.result) + changed.log


def test_varying_attribute_reaches_the_plan_of_the_next_blocked_apply(pod: Pod, owner: Owner) -> None:
    def apply(time: int, *flags: str) -> RunnerResult:
        pod.image.plan(change("vm.a", "delete", "create", before={"at": 0}, after={"at": time}))
        return pod.image.run("apply", "--guard-deletes", *flags)

    apply(1)
    exact = apply(2).result["plan"]
    assert exact["resources"] == ["vm.a (replace)"], "only a difference after an approval counts"
    apply(3, f"--expect-plan={exact['hash']}")
    assert apply(5, f"--expect-plan={apply(4).result['plan']['hash']}").exit == 0
