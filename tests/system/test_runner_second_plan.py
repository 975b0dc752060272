"""A pool scales beside a member that is left out, with each feature that can affect a plan with targets."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
from tests.system.hypervisor import write_provider
from tests.system.pool_image import A, B, PoolImage
from tests.system.second_plan_features import CHILD, FEATURES, Feature

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

pytestmark = pytest.mark.long


class FeatureImage(PoolImage):
    def __init__(self, folder: Path, binary: Path) -> None:
        super().__init__(folder, binary)
        write_provider(folder / "providers", "example.com/test/hv", "2.0.0", "tests.system.feature_provider")
        (self.module / "child").mkdir()
        (self.module / "child" / "main.tf").write_text(CHILD)
        environ = {"CHECKPOINT_DISABLE": "1"}
        found = re.match(
            r"(\w+) v(\d+)\.(\d+)", subprocess.check_output([binary, "version"], env=environ, text=True)
        )
        assert found is not None
        self.product = found[1]
        self.version = int(found[2]), int(found[3])

    def has(self, feature: Feature) -> bool:
        since = feature.since
        return since is None or (self.product in since and self.version >= since[self.product])


@pytest.fixture(params=["default", "tofu"])
def image(request: pytest.FixtureRequest, tmp_path: Path) -> FeatureImage:
    return FeatureImage(tmp_path, require("tofu") if request.param == "tofu" else find_runtime())


@pytest.mark.parametrize(
    "name", ["all", *(pytest.param(one, marks=pytest.mark.on_request) for one in FEATURES)]
)
def test_pool_scales_beside_a_member_that_is_left_out(image: FeatureImage, name: str) -> None:
    """The row `all` has every feature of the runtime. The other rows show which of them causes a failure."""
    features = [one for key, one in FEATURES.items() if name in ("all", key) and image.has(one)]
    if not features:
        pytest.skip("the runtime does not have this feature")
    image.write_module("".join(one.code if one.earlier is None else one.earlier for one in features))
    first = image.apply([A])
    assert first.exit == 0, first.error
    image.mark()
    running = image.marked()

    image.write_module("".join(one.code for one in features))
    scaled = image.apply([A, B], suffix="-new")
    assert scaled.exit == 0, scaled.error
    assert image.marked() == running
    assert {one.replace(A, B) for one in running} <= {one.removesuffix("-new") for one in image.vms()}

    # Without a new member, no instance of a member's block remains in the plan.
    edited = image.apply([A, B], suffix="-newer")
    assert edited.exit == 0, edited.error
    assert (image.marked(), f"{B}-new" in image.vms()) == (running, True)
    if FEATURES["action"] in features:
        assert (image.hypervisor.folder / "announced").read_text().split() == [f"created-{A}", f"created-{B}"]


def test_pool_scales_after_its_provider_has_dropped_an_attribute(image: FeatureImage) -> None:
    assert image.apply([A]).exit == 0
    image.mark()
    state = json.loads(image.state_file.read_text())
    (block,) = (one for one in state["resources"] if one["type"] == "hv_vm")
    block["instances"][0]["attributes"]["note"] = None
    image.state_file.write_text(json.dumps(state))
    scaled = image.apply([A, B], suffix="-new")
    assert scaled.exit == 0, scaled.error
    assert (image.vms(), image.marked()) == ({A, f"{B}-new"}, {A})
