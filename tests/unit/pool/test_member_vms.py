"""A member's VM is recognized although the outputs lack it, as they do after a check has missed it."""

from __future__ import annotations

from captf_controllers.runner.missing.resources import describe_resources
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.protocol.verification import VerificationRequest

MEMBERS = ("workers-bbbbb", "workers-ccccc")


def test_instance_of_an_unknown_type_is_a_vm_if_a_provider_id_names_another_one_of_its_block() -> None:
    resources = [
        {
            "mode": "managed",
            "type": type_,
            "name": "member",
            "provider": 'provider["example.com/example/cloud"]',
            "instances": [{"index_key": name, "attributes": {"id": f"{type_}-{name}"}} for name in MEMBERS],
        }
        for type_ in ("box", "gadget")
    ]
    outputs = {"provider_id_list": {"value": [f"cloud://box-{MEMBERS[0]}"]}}
    state = {"version": 4, "resources": resources, "outputs": outputs}
    request = VerificationRequest(has_instances=True, member_prefix="workers")

    entries = describe_resources(RefreshResult.of(state, state), request).values()

    assert [one.id for one in entries if one.is_vm] == [f"box-{name}" for name in MEMBERS]
