"""The runner handles the faults of real providers, as Terraform and OpenTofu report them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from hack.sidecar_api import NAMESPACE, api_access
from tests.system.hypervisor import Fault
from tests.system.module_image import contract_inputs, render
from tests.system.vm_image import VmImage, address

from captf_controllers.api.ledger_keys import APPLY_PROGRESS
from captf_controllers.ledger.unfinished import Progress, encode_progress, parse_progress
from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.terraform.diagnostics import UiReader
from captf_runtime.objects import SECRET, annotations_of
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.programs import require


@pytest.fixture(params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def image(request: pytest.FixtureRequest, tmp_path: Path) -> VmImage:
    return VmImage(tmp_path, require("tofu") if request.param == "tofu" else find_runtime())


@pytest.fixture
def api_server() -> Iterator[FakeApiServer]:
    with FakeApiServer(tls=True, controllers=False) as server:
        yield server


@pytest.mark.long
def test_destroy_skips_the_refresh_for_a_failing_expression_but_not_for_an_outage(image: VmImage) -> None:
    (image.module / "ip.tf").write_text('\noutput "ip" { value = hv_vm.this["web"].ips[0] }\n')
    assert image.run("apply").exit == 0
    image.hypervisor.inject("web", "outage")
    failed = image.run("destroy")
    assert (failed.steps[1:], image.hypervisor.vms()) == ([("plan", 1)], {100: "web"})
    assert failed.error["tail"] == (
        f"{address('web')}: Error: Connection failed: The host did not respond. Error: connection refused"
    )

    image.hypervisor.inject("web", None)
    image.hypervisor.edit(100, ips=[])
    assert image.run("refresh").error["tail"].startswith("ip.tf:2: Error: Invalid index: ")
    assert (image.run("destroy").exit, image.hypervisor.vms()) == (0, {})


def test_each_creation_without_a_result_is_recognized(image: VmImage) -> None:
    lost = ("cancelled", "internal", "no object")
    names = (*lost, "untracked", "tainted")
    for name in names:
        image.hypervisor.inject(name, name)
    image.configure(hypervisor=str(image.hypervisor.folder), names=[*names, "healthy"])
    output = image.directory / "output"
    inner = image.runtime.rename(image.directory / "inner")
    image.runtime.write_text(f'#!/bin/bash\nset -o pipefail\n{inner} "$@" | tee -a {output}\n')
    image.runtime.chmod(0o755)
    assert image.run("apply").result["failed_creations"] == [address("untracked")]
    ui = UiReader(str)
    for line in output.read_text().splitlines():
        ui.read(line)
    assert ui.unknown_outcome == set(map(address, lost))


def test_pool_names_only_the_member_whose_creation_got_no_response(
    tmp_path: Path, api_server: FakeApiServer
) -> None:
    image = VmImage(tmp_path, find_runtime())
    faults: dict[str, Fault] = {
        "pool-bbbbb": "no response",
        "pool-ccccc": "no address",
        "pool-ddddd": "unreachable",
    }
    for name, fault in faults.items():
        image.hypervisor.inject(name, fault)
    values = contract_inputs("machine") | {"hypervisor": str(image.hypervisor.folder), "names": [*faults]}
    members = {"captf_members": {name: {} for name in faults}}
    image.write_root(render("machine", values, image.backend), values | members)
    image.api_access = api_access(api_server, tmp_path)
    annotations = {APPLY_PROGRESS: encode_progress(Progress("apply"))}
    api_server.objects.create(SECRET, NAMESPACE, {"metadata": {"name": "record", "annotations": annotations}})
    ran = image.run("apply", "--job-name=apply", "--progress-record=record")
    image.stop_sidecar()
    record = annotations_of(api_server.objects.get(SECRET, NAMESPACE, "record") or {})
    progress = parse_progress(record[APPLY_PROGRESS], "apply")
    assert progress is not None
    assert (progress.ended, progress.unanswered) == (True, ("pool-bbbbb",))
    assert address("pool-bbbbb") in progress.failed
    assert list(progress.failed) == ran.result["failed_creations"]


@pytest.mark.parametrize("has_cleanup", [True, False])
def test_failed_provisioner_is_reported_only_if_the_taint_skips_its_cleanup(
    tmp_path: Path, has_cleanup: bool
) -> None:
    image = VmImage(tmp_path, find_runtime())
    cleanup = 'provisioner "local-exec" {\nwhen = destroy\ncommand = "true"\n}\n' * has_cleanup
    (image.module / "registration.tf").write_text(
        f'resource "terraform_data" "registration" {{\nprovisioner "local-exec" {{ command = "exit 1" }}\n{cleanup}}}\n'
    )
    reported = image.run("apply").result["failed_creations"]
    assert reported == ["module.role.terraform_data.registration"] * has_cleanup
