"""The runner drives the real runtime through every operation, on the example modules and a state file."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import RunnerResult
from tests.support.state_secrets import SUFFIX, payload, state_secrets
from tests.system.managed_image import ManagedImage
from tests.system.module_image import BOOTSTRAP, KINDS, ModuleImage, contract_inputs, render
from tests.system.places import write_mirror

from captf_controllers.api.workspace import PublishedOutputs
from captf_controllers.contract.outputs import OutputFacts, map_outputs
from captf_controllers.contract.published import root_outputs
from captf_controllers.runner.protocol.result import EMPTY_PLAN_HASH
from captf_controllers.state.parsing import classify
from captf_runtime.testing.programs import require

HEALTHY = {"state": "running", "healthy": True, "message": None, "reasons": []}


ENDPOINT = {"host": "api.invalid", "port": 443}
NETWORK = {"pods": ["10.0.0.0/8"], "services": [], "service_domain": None, "api_server_port": 6443}
MEMBERS = sorted(f"noop:///team-a/pool/{index}" for index in range(11))


@pytest.mark.parametrize(
    ("role", "values", "outputs"),
    [
        (
            "cluster",
            {"control_plane_endpoint": ENDPOINT, "cluster_network": NETWORK},
            {"control_plane_endpoint": ENDPOINT},
        ),
        ("machine", {"failure_domain": None}, {"provider_id": "noop:///team-a/web", "interruptible": False}),
        ("machinepool", {"replicas": 11}, {"replicas": 11, "provider_id_list": MEMBERS}),
        ("machinepool", {"replicas": 0}, {"replicas": 0, "provider_id_list": []}),
    ],
)
def test_example_module_fulfils_the_contract(tmp_path: Path, role: str, values: Any, outputs: Any) -> None:
    image = ModuleImage(tmp_path, role)
    image.configure(**values)
    applied = image.run("apply")
    assert applied.steps == [("init", 0), ("apply", 0)]
    assert applied.result["changes"] == {"add": 1, "change": 0, "destroy": 0, "imported": 0}
    assert applied.result["runtime_version"]
    assert image.outputs() == image.outputs() | outputs | {"health": HEALTHY}
    state = classify(SUFFIX, state_secrets([payload(image.state_file.read_bytes())])).state
    assert all(output.sensitive for output in state.outputs.values())
    assert map_outputs(KINDS[role], state.outputs, OutputFacts()).provisions
    again = image.run("plan")
    assert again.result["plan"]["hash"] == EMPTY_PLAN_HASH, "a second plan must be empty"
    for secret in (BOOTSTRAP.split()[-1], contract_inputs("machine")["bootstrap_data"]):
        assert secret not in applied.log + again.log + image.state_file.read_text()


def test_destroy_drops_undeclared_variables_and_reports_rejected_ones(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, "cluster")
    image.run("apply")
    (image.module / "more.tf").write_text('variable "size" { type = number }')
    # OpenTofu can destroy without a refresh although a variable that nothing uses is invalid.
    (image.module / "override.tf").write_text(
        'resource "terraform_data" "load_balancer" { triggers_replace = var.size }'
    )
    for values in ({"sise": 1}, {"size": "huge"}):
        image.configure(**values)
        assert image.run("destroy").result["error"]["step"] == "validate"
    image.configure(size=1, sise=1, zone="a")
    assert image.run("destroy").result["changes"]["destroy"] == 1


def test_replacement_is_drift_and_is_applied_only_as_it_was_approved(tmp_path: Path) -> None:
    image, balancer = ModuleImage(tmp_path), "module.role.terraform_data.load_balancer"
    assert image.run("apply", "--guard-deletes").exit == 0
    image.configure(replace_when_changed="now")
    drift = image.run("drift").result["drift"]
    assert (drift["replace"], drift["resources"]) == (1, [balancer])
    blocked = image.run("apply", "--guard-deletes")
    assert (blocked.error["kind"], blocked.result["plan"]["resources"]) == (
        "blocked",
        [f"{balancer} (replace)"],
    )
    approved = f"--expect-plan={blocked.result['plan']['hash']}"
    image.configure(replace_when_changed="later")
    assert image.run("apply", approved).error["kind"] == "plan-changed"
    image.configure(replace_when_changed="now")
    assert image.run("apply", approved).result["changes"] == {
        "add": 1,
        "change": 0,
        "destroy": 1,
        "imported": 0,
    }


def test_failing_apply_names_the_cause_and_the_resource(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, "machine")
    image.configure(fail=True)
    failed = image.run("apply")
    assert (failed.exit, failed.error["kind"], failed.error["step"]) == (1, "step", "apply")
    cause = r"terraform_data.instance \(main.tf:\d+\): Error: Resource postcondition failed: The instance was told"
    assert re.match(cause, failed.error["tail"])
    assert failed.error["resources"] == [
        {"address": "terraform_data.instance", "summary": "Resource postcondition failed"}
    ]
    assert "Error: Resource postcondition failed" in failed.stderr


@pytest.mark.parametrize(
    ("op", "named"), [("apply", "Extraneous JSON object"), ("plan", "Unsupported attribute")]
)
def test_broken_contract_fails_before_the_plan(tmp_path: Path, op: str, named: str) -> None:
    image = ModuleImage(tmp_path)
    if op == "apply":
        image.configure(undeclared="x")
    else:
        (image.config / "more.tf").write_text('output "missing" { value = module.role.missing }')
    failed = image.run(op)
    assert (failed.error["kind"], failed.steps[-1]) == ("step", (failed.error["step"], 1))
    # Terraform 1.15 already checks the module's arguments in init.
    assert [step for step, _ in failed.steps] in (["init", "validate"], ["init"])
    assert named in failed.error["tail"]
    assert named in failed.stderr


def test_interrupted_apply_saves_the_created_resources(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path)
    image.configure(sleep_seconds=200)
    stopped = image.run("apply", until="terraform_data.delay[0]: Creating...")
    assert (stopped.exit, stopped.error["kind"], stopped.error["step"]) == (1, "interrupted", "apply")
    assert "execution halted" in stopped.error["tail"]
    assert json.loads(image.state_file.read_bytes())["resources"], "the state must list the created resources"
    image.configure()
    assert image.run("destroy").result["changes"]["destroy"] >= 1


def test_providers_come_from_the_mirror_only(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path)
    requirement = 'terraform {\n  required_providers {\n    thing = { source = "acme/thing" }\n  }\n}\n'
    (image.module / "more.tf").write_text(requirement)
    (tmp_path / "providers").mkdir()
    failed = image.run("apply")
    assert failed.error["step"] == "init"
    assert "acme/thing" in failed.stderr
    assert str(tmp_path / "providers") in failed.stderr


def test_module_for_another_role_is_reported(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, "cluster")
    image.role = "machine"
    image.configure()
    error = image.run("apply").error
    assert error["kind"] == "image-layout"
    assert error["tail"] == "the image holds a cluster module: spec.source.image must name one for machine"


def test_sensitive_output_is_published_only_to_a_secret(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, "machine")

    def apply(chosen: PublishedOutputs) -> RunnerResult:
        values = contract_inputs("machine")
        root = render("machine", values, image.backend)
        root["variable"]["failure_domain"]["sensitive"] = True
        root["output"] |= root_outputs(chosen)
        image.write_root(root, values)
        return image.run("apply")

    assert "sensitive" in apply(PublishedOutputs(config_map=("failure_domain",))).error["tail"]
    apply(PublishedOutputs(secret=("failure_domain",), config_map=("interruptible",)))
    found = image.outputs()
    assert (found["captf_secret_failure_domain"], found["captf_config_map_interruptible"]) == ("fd1", False)


def test_forgotten_resources_are_reported(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path)
    root = {"terraform": {"backend": image.backend}}
    image.write_root({**root, "resource": {"terraform_data": {"disk": {}}}}, {})
    assert not image.run("apply").result["forgotten"]
    image.write_root(
        {**root, "removed": [{"from": "terraform_data.disk", "lifecycle": {"destroy": False}}]}, {}
    )
    assert image.run("apply").result["forgotten"] == ["terraform_data.disk"]
    assert image.run("destroy").exit == 0, "a saved plan without changes is applied like any other"


def write_lookup(image: ModuleImage, value: str) -> Path:
    """Add the data source `lookup` to the module, or change its result. Return the file that it reads."""
    record = image.directory / "lookup.json"
    outputs = {"id": {"value": value, "type": "string"}}
    record.write_text(json.dumps({"version": 4, "serial": 1, "lineage": "x", "outputs": outputs}))
    lookup = {"terraform_remote_state": {"lookup": {"backend": "local", "config": {"path": str(record)}}}}
    (image.module / "lookup.tf.json").write_text(json.dumps({"data": lookup}))
    return record


def test_drift_check_is_one_plan_and_stores_a_change_of_the_health(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, "machine")
    write_lookup(image, "running")
    health = "{ state = data.terraform_remote_state.lookup.outputs.id, healthy = true }"
    (image.module / "override.tf").write_text(f'output "health" {{ value = {health} }}')
    image.run("apply")
    assert image.run("drift").steps == [("init", 0), ("plan", 0)]
    write_lookup(image, "stopped")
    assert not image.run("drift").result["drift"]["detected"]
    assert image.outputs()["health"]["state"] == "stopped"


@pytest.mark.parametrize("runtime", ["default", "tofu"])
def test_destroy_passes_a_failing_data_source(tmp_path: Path, runtime: str) -> None:
    image = ManagedImage(tmp_path, "machine", require("tofu") if runtime == "tofu" else None)
    record = write_lookup(image, "os-1")
    server = 'resource "terraform_data" "server" { input = data.terraform_remote_state.lookup.outputs.id }'
    (image.module / "server.tf").write_text(server)
    image.job("apply")
    record.unlink()
    # No resource is in an account, so a change of the settings hides none.
    destroyed = image.job("destroy", changed=["variables.region"])
    assert (destroyed.steps[1], destroyed.result["changes"]["destroy"]) == (("plan", 1), 2)


def test_primary_address_stays_first(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, "machine")
    addresses = '[for ip in ["10.0.0.9", "10.0.0.10"] : { type = "InternalIP", address = ip }]'
    (image.module / "override.tf").write_text(f'output "addresses" {{ value = {addresses} }}')
    image.run("apply")
    state = classify(SUFFIX, state_secrets([payload(image.state_file.read_bytes())])).state
    machine = map_outputs(KINDS["machine"], state.outputs, OutputFacts()).machine
    assert [item.address for item in machine.addresses] == ["10.0.0.9", "10.0.0.10"]


def test_apply_warns_that_opentofu_ignores_the_encryption_block(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, runtime=require("tofu"))
    (image.module / "encryption.tf").write_text(
        """terraform {
          encryption {
            key_provider "pbkdf2" "main" { passphrase = "a-phrase-for-this-test-only" }
            method "aes_gcm" "main" { keys = key_provider.pbkdf2.main }
            state {
              method   = method.aes_gcm.main
              enforced = true
            }
          }
        }"""
    )
    applied = image.run("apply")
    assert (applied.exit, image.outputs()["health"]) == (0, HEALTHY), "the state must be plain JSON"
    assert "The encryption block in encryption.tf is ignored" in applied.stderr


def test_refresh_of_an_ephemeral_resource_works_or_names_the_fixed_opentofu(tmp_path: Path) -> None:
    image = ModuleImage(tmp_path, runtime=require("tofu"))
    write_mirror(tmp_path / "providers")
    (image.module / "token.tf").write_text('ephemeral "local_command" "token" { command = "true" }')
    assert image.run("apply").exit == 0
    refreshed = image.run("refresh", image.existing_state())
    if re.fullmatch(r"1\.11\.[0-5]", refreshed.result["runtime_version"]):
        assert refreshed.error["tail"].startswith("Rebuild the image with OpenTofu 1.11.6 or later")
    else:
        assert refreshed.exit == 0
