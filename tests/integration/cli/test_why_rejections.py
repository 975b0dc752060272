"""``captf why`` names a rejected request once, and first offers to remove its cause."""

from __future__ import annotations

from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.steps import do, given, inject, reconcile, run_steps

from captf_controllers.webhooks.configuration import webhook_configuration
from captf_runtime.testing.faults import Match, error


def test_failure_of_the_own_webhook_leads_to_its_certificate(case: Case, captf: CommandLine) -> None:
    resource = f"{case.kind.lower()}s"
    webhooks = webhook_configuration({"url": "https://127.0.0.1"})["webhooks"]
    name = next(one["name"] for one in webhooks if one["rules"][0]["resources"] == [resource])
    expired = f'failed calling webhook "{name}": failed to call webhook: x509: certificate has expired'
    run_steps(case, given.new_object, reconcile.starts("apply"), do.succeed_job)
    case.harness.server.faults.add(
        Match("patch", resource, subresource=""), error(500, "InternalError", expired)
    )
    run_steps(case, reconcile.raises())
    first = captf.why(case)["findings"][0]
    assert first["code"] == "RequestRejected"
    assert expired in first["message"]
    assert any("describe certificates" in command for command in captf.commands(case))


def test_rejected_destroy_offers_to_change_the_quota_before_retain(case: Case, captf: CommandLine) -> None:
    run_steps(
        case, given.provisioned, do.delete, inject.exceeded_job_quota, reconcile.raises(), do.wait(3600)
    )
    (finding,) = captf.why(case)["findings"]
    assert finding["code"] == "DestroyDue"
    for text in (captf.on(case, "why").text, case.message("Deleting")):
        words = " ".join(text.lower().split())
        assert words.index("change the quota") < words.index("retain")
