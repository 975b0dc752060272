"""Progress events of the runner, as they arrive at the API server."""

from __future__ import annotations

import json
import re
import sys
from typing import Any

import pytest
from tests.support.fake_runtime import prints
from tests.support.job_requests import word
from tests.support.modules import write_files
from tests.support.runner_pod import Pod

from captf_controllers.runner.mounts import credentials_directory
from captf_runtime.objects import EVENTS_V1, Object
from captf_runtime.testing.faults import Match, forbidden, latency

REFERENCE = {
    "apiVersion": "infrastructure.cluster.x-k8s.io/v1beta1",
    "kind": "TerraformMachine",
    "namespace": "team-a",
    "name": "web",
    "uid": "0000-1111",
}

#: Starts the runner with a longer event timeout, because a busy machine may need more than two seconds.
PATIENT = """
import sys
from captf_controllers.runner.report import events
assert events._TIMEOUT <= 2
events._TIMEOUT = 120.0
from captf_controllers.runner.cli import main
sys.exit(main(sys.argv[1:]))
"""


def run(pod: Pod, op: str, *flags: str, reference: Object = REFERENCE) -> Any:
    pod.image.runner = (sys.executable, "-Sc", PATIENT)
    pod.image.environ["HOSTNAME"] = "captf-m-web-apply-a1-abc123-x7k2p"
    return pod.image.run(
        op, word("event_object", reference), "--job-name=captf-m-web-apply-a1-abc123", *flags
    )


def events(pod: Pod) -> list[Object]:
    return pod.client.list(EVENTS_V1, "team-a").items


def test_waiting_events_are_posted_at_doubling_intervals(pod: Pod) -> None:
    lines = [
        {"type": "apply_progress", "hook": {"elapsed_seconds": n}, "@message": f"net.a: Still destroying {n}"}
        for n in range(10, 400, 10)
    ]
    pod.image.script("destroy", "\n".join(f"echo '{json.dumps(line)}'" for line in lines))
    run(pod, "destroy")
    events = pod.client.list(EVENTS_V1, "team-a", label_selector="job-name=captf-m-web-apply-a1-abc123")
    notes = [event["note"] for event in events if event["reason"] == "RunWaiting"]
    assert notes == ["net.a: Still destroying 120", "net.a: Still destroying 240"]


def test_warnings_of_a_destroy_become_one_event(pod: Pod) -> None:
    kept = {"severity": "warning", "summary": "Not deleted", "detail": "It only\nleaves the state."}
    warnings = [
        {"severity": "warning", "summary": "Deprecated"},
        *(kept | {"address": f"disk.{n}"} for n in "ab"),
    ]
    pod.image.script("destroy", prints(*({"type": "diagnostic", "diagnostic": one} for one in warnings)))
    run(pod, "destroy")
    (event,) = (one for one in events(pod) if one["type"] == "Warning")
    assert (event["reason"], event["note"]) == (
        "DestroyWarnings",
        "The destroy had warnings: disk.a, disk.b: Not deleted: It only leaves the state.; Deprecated",
    )


def test_reserved_keys_of_the_credentials_cause_a_warning(pod: Pod) -> None:
    keys = {"TF_LOG": "trace", "TF_VAR_size": "3", "TF_VAR_of_another_module": "b", "AWS_REGION": "a"}
    write_files(credentials_directory(pod.image.config), keys)
    write_files(pod.image.directory / "module", {"size.tf": 'variable "size" { default = 1 }'})
    pod.image.write_root({"variable": {}, "module": {"role": {}}}, {})
    pod.image.environ |= keys | {"KUBE_DNS_SERVICE_HOST": "10.0.0.1"}
    run(pod, "apply")
    (event,) = (event for event in events(pod) if event["type"] == "Warning")
    assert event["reason"] == "ReservedEnvDropped"
    assert re.findall(r"ignores the keys (.+?) of the credentials", event["note"]) == [
        "TF_LOG",
        "TF_VAR_size",
    ]


@pytest.mark.real_apiserver
def test_run_posts_a_start_event_and_no_end_event(pod: Pod) -> None:
    pod.image.script("init", "exit 3")
    run(pod, "apply", "--image=registry.invalid/m:1")
    (event,) = events(pod)
    assert (event["type"], event["reason"], event["action"]) == ("Normal", "RunStarted", "apply")
    assert event["note"] == "Run of apply with registry.invalid/m:1, runtime version 1.99.0"
    assert event["regarding"] == REFERENCE
    assert event["related"]["kind"] == "Job"
    assert event["related"]["name"] == "captf-m-web-apply-a1-abc123"
    assert event["reportingController"] == "captf.io/runner"
    assert event["reportingInstance"] == "captf-m-web-apply-a1-abc123-x7k2p"
    assert re.fullmatch(r"web\.[0-9a-f]+", event["metadata"]["name"])


def test_failed_event_does_not_affect_the_run(pod: Pod) -> None:
    fault = pod.server.faults.add(Match(verb="create", resource="events"), forbidden())
    ran = run(pod, "apply")
    assert (ran.exit, fault.hits) == (0, 1)
    assert ran.stderr.count("event could not be posted") == 1


def test_run_does_not_wait_for_the_response_to_an_event(pod: Pod) -> None:
    pod.server.faults.add(Match(resource="events"), latency(3))
    ran = pod.image.run("refresh", word("event_object", REFERENCE))  # with the production timeout
    assert ran.exit == 0
    assert "event could not be posted" in ran.stderr


def test_event_handles_a_long_name_and_an_unknown_version(pod: Pod) -> None:
    pod.image.script("version", "exit 1")
    name = "n" * 199 + "." + "m" * 40
    run(pod, "apply", reference=REFERENCE | {"name": name})
    assert re.fullmatch(r"n{199}\.[0-9a-f]+", events(pod)[0]["metadata"]["name"])
    assert "version unknown" in events(pod)[0]["note"]


def test_encryption_block_causes_a_warning_only_in_an_apply(pod: Pod) -> None:
    block = "terraform {\n  encryption {\n    state { enforced = true }\n  }\n}"
    write_files(pod.image.directory / "module", {"state.tofu": block})
    run(pod, "destroy")
    run(pod, "apply")
    warnings = [(event["reason"], event["action"]) for event in events(pod) if event["type"] == "Warning"]
    assert warnings == [("EncryptionIgnored", "apply")]
