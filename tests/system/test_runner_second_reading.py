"""A drift check reads the cloud a second time only if that could change the stored outputs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.system.managed_image import ManagedImage

from captf_runtime.testing.programs import require

ONE_READING = ["init", "plan", "show-json"]
READ = 'data "terraform_remote_state" "%s" {\nbackend = "local"\nconfig = { path = "../../cloud" }\n%s\n}\n'
SERVER = 'resource "terraform_data" "server" { input = file("../../size") }\n'
CHECK = (
    'check "up" {\n%s\nassert {\ncondition = data.terraform_remote_state.up.backend == "local"\n'
    'error_message = "Down."\n}\n}\n'
) % (READ % ("up", ""))


class DriftingImage(ManagedImage):
    """A machine whose server drifts when the file `size` changes, and whose data sources read the file `cloud`."""

    def create(self, module: str, interruptible: str = "false") -> None:
        (self.module / "more.tf").write_text(SERVER + module)
        (self.module / "override.tf").write_text(f'output "interruptible" {{ value = {interruptible} }}')
        self.change(size="small")
        assert self.run("apply").exit == 0

    def change(self, *, size: str, spot: bool = False) -> None:
        (self.directory / "size").write_text(size)
        outputs = {"spot": {"value": spot, "type": "bool"}}
        (self.directory / "cloud").write_text(json.dumps({"version": 4, "outputs": outputs}))

    def check(self, *, drifted: bool, current: bool = True) -> list[str]:
        checked = self.job("drift", outputs_current=current)
        assert (checked.exit, checked.result["drift"]["detected"]) == (0, drifted)
        return [name for name, _ in checked.steps]


@pytest.fixture
def image(tmp_path: Path, request: pytest.FixtureRequest) -> DriftingImage:
    return DriftingImage(tmp_path, "machine", require(*getattr(request, "param", ("terraform", "tofu"))))


@pytest.mark.parametrize("image", [("terraform", "tofu"), ("tofu",)], ids=" or ".join, indirect=True)
def test_check_block_and_lasting_drift_need_one_reading(image: DriftingImage) -> None:
    image.create(CHECK)
    assert image.check(drifted=False, current=False) == ONE_READING
    image.change(size="large")
    assert image.check(drifted=True) == ONE_READING


@pytest.mark.long
def test_outputs_that_a_failed_apply_has_only_planned_are_corrected(image: DriftingImage) -> None:
    failing = 'provisioner "local-exec" { command = "grep small ../../size" }'
    gate = f'resource "terraform_data" "gate" {{\ntriggers_replace = file("../../size")\n{failing}\n}}\n'
    late = 'resource "terraform_data" "late" {\ninput = file("../../size")\ndepends_on = [terraform_data.gate]\n}'
    image.create(gate + late, 'terraform_data.late.input == "large"')
    image.change(size="large")
    assert (image.run("apply", image.existing_state()).exit, image.outputs()["interruptible"]) == (1, True)
    image.check(drifted=True, current=False)
    assert image.outputs()["interruptible"] is False


@pytest.mark.parametrize("argument", ["", "depends_on = [terraform_data.server]"], ids=["read", "postponed"])
@pytest.mark.long
def test_changed_data_source_is_read_again_during_lasting_drift(image: DriftingImage, argument: str) -> None:
    image.create(READ % ("vm", argument))
    image.change(size="large", spot=True)
    assert image.check(drifted=True)[:4] == [*ONE_READING, "plan"]
