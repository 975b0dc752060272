"""``captf state replace-provider`` unblocks an object whose new image has a provider under another address."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, arguments_of, image_of
from tests.support.environment import OUTPUTS

from captf_controllers.api import annotations as keys
from captf_controllers.runner.state.missing_providers import find_missing_providers
from captf_controllers.runner.terraform.diagnostics import Diagnostic
from captf_runtime.objects import Object

IMAGE = "example.com/moved:v2"
OLD = ("registry.opentofu.org/hashicorp/tls", "registry.terraform.io/hashicorp/vsphere")
NEW = ("registry.terraform.io/hashicorp/tls", "registry.terraform.io/vmware/vsphere")


@pytest.fixture
def error(tmp_path: Path) -> Object:
    """Return the runner's error for a state with the old providers and an image with the new ones."""
    for address in NEW:
        (tmp_path / address).mkdir(parents=True)
    state = {"resources": [{"provider": f'provider["{address}"]'} for address in OLD]}
    errors = [Diagnostic("error", "", f"provider {address} was not found", "", "") for address in OLD]
    missing = find_missing_providers(state, tmp_path, errors)
    assert missing is not None
    return {"tail": missing.message, "moved_providers": list(missing.moved.items())}


def provision(case: Case) -> None:
    case.provision()
    state = json.loads(state_secrets.document(serial=2, outputs=OUTPUTS[case.kind], resources=2))
    for resource, address in zip(state["resources"][1:], OLD, strict=True):
        resource["provider"] = f'module.role.provider["{address}"]'
    payload = state_secrets.payload(json.dumps(state).encode())
    case.harness.write_state(case.kind, case.name, payload=payload)
    case.settle()
    case.advance(1)


def follow_advice(captf: CommandLine, case: Case, error: Object) -> str:
    """Fail the running Job in `init`, run the command that `captf why` prints, and return its output."""
    case.settle()
    case.end("failed", steps=("init",), error_fields=error)
    case.settle()
    case.advance(1)
    options = (option for finding in captf.why(case)["findings"] for option in finding["exits"])
    [command] = (one for option in options for one in option["commands"] if "replace-provider" in one)
    result = captf.run(*shlex.split(command)[1:], "--yes", "--no-wait")
    assert result.code == 0, result.text
    case.settle()
    return result.text


def providers(captf: CommandLine, case: Case) -> tuple[str, ...]:
    text = captf.on(case, "state pull").text
    return tuple(address for address in (*OLD, *NEW) if address in text)


def test_cluster_applies_its_new_image_after_the_edit(
    captf: CommandLine, cluster_case: Case, error: Object
) -> None:
    case = cluster_case
    provision(case)
    case.spec(source={"image": IMAGE})
    assert f"to {NEW[1]}: 1\n    x.r1\n" in follow_advice(captf, case, error)
    case.harness.finish_job(case.job("restore"))
    case.advance(1)
    case.settle()
    assert providers(captf, case) == NEW
    assert image_of(case.job("apply")) == IMAGE
    assert not case.event_messages("ResourcesForgotten")


def test_machine_is_destroyed_with_its_destroy_image_after_the_edit(
    captf: CommandLine, machine_case: Case, error: Object
) -> None:
    case = machine_case
    provision(case)
    case.annotate(destroy_image=IMAGE)
    case.delete()
    assert "The destroy of all resources in the new state follows." in follow_advice(captf, case, error)
    destroy = case.job("destroy")
    assert (image_of(destroy), "--store-edit" in arguments_of(destroy)) == (IMAGE, True)
    assert providers(captf, case) == NEW


@pytest.mark.parametrize(
    ("addresses", "message"),
    [
        ("hashicorp/tls new/tls hashicorp/vsphre new/vsphere", "The providers in the state are: "),
        ("hashicorp/vsphere vsphere", "'vsphere' is not the address of a provider"),
    ],
)
def test_wrong_address_changes_nothing(
    captf: CommandLine, machine_case: Case, addresses: str, message: str
) -> None:
    case = machine_case
    provision(case)
    backups = len(case.backups())
    result = captf.run("state", "replace-provider", case.kind, case.name, *addresses.split(), "--yes")
    assert (result.code != 0, message in result.text) == (True, True), result.text
    assert (len(case.backups()), keys.STATE_EDIT in case.annotations) == (backups, False)
