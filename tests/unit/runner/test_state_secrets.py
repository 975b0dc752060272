"""The redaction of values that only the state marks as sensitive, such as a generated password."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import FakeImage, failure, prints

from captf_controllers.runner.log import Log
from captf_controllers.runner.redaction import Redactor, add_state
from captf_controllers.runner.terraform import held_output
from captf_controllers.runner.terraform.diagnostics import UiReader
from captf_controllers.runner.terraform.held_output import HeldOutput

PASSWORD = "generated-password"
PROVISIONER = {"type": "provision_progress", "@message": f"login with {PASSWORD}"}


def state_with(attributes: dict[str, Any], *paths: list[str | int]) -> dict[str, Any]:
    def step(key: str | int) -> dict[str, Any]:
        if isinstance(key, int):
            return {"type": "index", "value": {"value": key, "type": "number"}}
        return {"type": "get_attr", "value": key}

    instance = {"attributes": attributes, "sensitive_attributes": [list(map(step, path)) for path in paths]}
    resource = {"mode": "managed", "type": "random_password", "name": "db", "instances": [instance]}
    return {"version": 4, "serial": 2, "lineage": "x", "resources": [resource]}


STATE = json.dumps(state_with({"result": PASSWORD}, ["result"]))


@pytest.fixture
def image(tmp_path: Path) -> FakeImage:
    return FakeImage(tmp_path)


def test_only_the_marked_values_are_registered() -> None:
    attributes = {
        "input": {"value": {"keys": ["public", "secret1"]}, "type": ["object", {}]},
        "triggers": {"value": "secret2", "type": "string"},
        "login": {"port": 6443, "pin": 123456},
        "name": "public",
    }
    add_state(known := Redactor(), state_with(attributes, ["input", "keys", 1], ["triggers"], ["login"]))
    assert (
        known.redact("public string 6443 secret1 secret2 123456") == "public string 6443" + " (sensitive)" * 3
    )


@pytest.mark.parametrize(
    ("op", "step", "script"),
    [
        ("plan", "plan", f"echo 'Error: login with {PASSWORD}' >&2; exit 1"),
        ("drift", "plan", f"echo; echo 'Warning: login with {PASSWORD}'"),
        ("refresh", "apply-refresh-only", prints(failure(f"login with {PASSWORD}")) + "exit 1"),
        ("destroy", "plan", prints(failure(f"login with {PASSWORD}")) + "exit 1"),
    ],
    ids=["plan", "warning of a drift check", "refresh", "destroy"],
)
def test_secret_of_an_earlier_apply_is_redacted(image: FakeImage, op: str, step: str, script: str) -> None:
    image.state_file.write_text(STATE)
    image.script(step, script)
    ran = image.run(op, image.existing_state())
    assert "login with (sensitive)" in ran.log
    assert PASSWORD not in ran.log + json.dumps(ran.result)


def test_secret_in_a_state_that_terraform_could_not_store_is_redacted(image: FakeImage) -> None:
    image.script("apply", prints(PROVISIONER) + f"echo '{STATE}' >errored.tfstate; exit 1")
    ran = image.run("apply")
    assert ("login with (sensitive)" in ran.log, PASSWORD in ran.log) == (True, False)


@pytest.mark.parametrize("type_", ["action_progress", "action_errored"])
def test_generated_secret_that_an_action_prints_is_redacted(type_: str) -> None:
    known = Redactor()
    logged: list[str] = []
    held = HeldOutput(lambda line: logged.append(known.redact(line)), Log())
    held.add(json.dumps(PROVISIONER | {"type": type_}))

    def learn_secrets() -> bool:
        add_state(known, json.loads(STATE))
        return True

    held.release(learn_secrets)
    assert [json.loads(line)["@message"] for line in logged] == ["login with (sensitive)"]


def test_output_of_a_provisioner_is_omitted_after_a_crash(image: FakeImage) -> None:
    lineage = image.existing_state()
    image.script("apply", prints(PROVISIONER, failure("the cause")) + "kill -KILL $$")
    ran = image.run("apply", lineage)
    assert ("login with" in ran.log, "actions is omitted" in ran.log) == (False, True)
    assert "Error: the cause" in ran.log


def test_clean_run_does_not_read_the_state() -> None:
    logged: list[str] = []
    held = HeldOutput(logged.append, Log())
    lines = [json.dumps({"type": "refresh_start", "@message": '"type":"diagnostic"'}), "plain text"]
    for line in lines:
        held.add(line)
    assert logged == lines
    held.release(lambda: pytest.fail("the state was read"))


def test_long_output_of_a_provisioner_keeps_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [json.dumps(PROVISIONER | {"@message": str(number)}) for number in range(5)]
    monkeypatch.setattr(held_output, "MAX_OUTPUT_BYTES", 2 * len(lines[0]))
    logged: list[str] = []
    held = HeldOutput(logged.append, log := Log())
    for line in lines:
        held.add(line)
    held.release(lambda: True)
    assert (logged, "omitted" in log.tail.text()) == (lines[-2:], True)


def test_new_secret_in_an_address_does_not_hide_an_unknown_outcome() -> None:
    address, known = "libvirt_domain.node", Redactor()
    ui = UiReader(known.redact)
    for kind in ("apply_start", "apply_errored"):
        ui.read(json.dumps({"type": kind, "hook": {"resource": {"addr": address}, "action": "create"}}))
    known.add("node")
    detail = "The plugin failed to respond to the plugin.(*GRPCProvider).ApplyResourceChange call."
    ui.read(json.dumps(failure("Plugin did not respond", detail=detail, address=address)))
    assert ui.unknown_outcome == {address}
