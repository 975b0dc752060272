"""The advice for a destroy that fails or hangs names its likely cause, and what a workaround would lose."""

from __future__ import annotations

import json
import shlex
from base64 import b64encode

import pytest
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.api import names
from captf_controllers.runner.protocol.result import ResourceError
from captf_runtime.objects import SECRET, name_of, uid_of


def test_rm_names_the_dependencies_and_the_command_that_keeps_them(
    captf: CommandLine, cluster_case: Case
) -> None:
    case = cluster_case
    case.destroying()
    dependencies = {"group": [], "record": ["x.group"], "key": ["x.group"], "bucket": ["x.key"]}
    document = json.loads(state_secrets.document(serial=2))
    document["resources"] = [
        {
            "mode": "managed",
            "type": "x",
            "name": name,
            "instances": [{"index_key": "a", "dependencies": needed}],
        }
        for name, needed in dependencies.items()
    ]
    payload = state_secrets.payload(json.dumps(document).encode())
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=payload)
    case.fail()
    text = captf.run("state", "rm", f"{case.kind}/{case.name}", "x.bucket").text
    assert 'but deleted by the destroy: 2\n    x.group["a"]\n    x.key["a"]\n' in text
    (command,) = (line for line in text.splitlines() if line.startswith("  captf state rm"))
    repeated = captf.run(*shlex.split(command)[1:], "--yes", "--no-wait").text
    assert "left running untracked: 3\n" in repeated
    assert "deleted by the destroy" not in repeated


@pytest.mark.parametrize(("type_", "is_first"), [("aws_subnet", True), ("aws_s3_bucket", False)])
def test_load_balancers_are_the_first_advice_for_a_network(
    captf: CommandLine, cluster_case: Case, type_: str, is_first: bool
) -> None:
    cluster_case.destroying()
    cluster_case.end("failed", errors=(ResourceError(f"module.role.{type_}.main", "deleting it"),))
    cluster_case.settle()
    first = captf.why(cluster_case)["findings"][0]["exits"][0]
    assert ("load balancers" in first["purpose"]) == is_first


@pytest.mark.parametrize("is_same_job", [True, False])
def test_deadline_quotes_the_saved_error_of_the_deleted_pod(
    captf: CommandLine, machine_case: Case, is_same_job: bool
) -> None:
    case = machine_case
    job = case.destroying()
    report = {
        "job": name_of(job),
        "job-uid": uid_of(job) if is_same_job else "earlier",
        "log": "text",
        "error": "did not finish hv_vm.node\nError: waiting for the guest",
    }
    data = {key: b64encode(text.encode()).decode() for key, text in report.items()}
    owner = {"apiVersion": case.object["apiVersion"], "kind": case.kind, "name": case.name, "uid": case.uid}
    metadata = {"name": names.failed_log_secret(case.suffix), "ownerReferences": [owner]}
    case.harness.create(SECRET, {"metadata": metadata, "data": data}, TEAM)
    case.harness.end_job(job, succeeded=False, deadline=True)
    case.settle()
    message = captf.why(case)["findings"][0]["message"]
    assert "activeDeadlineSeconds" in message
    assert ("did not finish hv_vm.node; Error: waiting for the guest" in message) == is_same_job
