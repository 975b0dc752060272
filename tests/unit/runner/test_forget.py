"""Resources with `destroy = false`. The fake runtime reports them as Terraform 1.16 and OpenTofu 1.12 do."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.fake_runtime import FakeImage, change, prints


@pytest.fixture(params=[("create", "forget"), ("forget", "create")], ids="-".join)
def image(tmp_path: Path, request: pytest.FixtureRequest) -> FakeImage:
    image = FakeImage(tmp_path)
    image.plan(change("disk.a", *request.param, before={"size": 1}, after={"size": 2}))
    return image


def test_guarded_replacement_needs_approval_and_is_reported(image: FakeImage) -> None:
    blocked = image.run("apply", "--guard-deletes", "--inputs-hash=h")
    assert (blocked.error["kind"], blocked.result["plan"]["forget"]) == ("blocked", 1)
    approved = image.run("apply", f"--expect-plan={blocked.result['plan']['hash']}")
    assert (approved.exit, approved.result["forgotten"]) == (0, ["disk.a"])


@pytest.mark.parametrize(
    "flags", [["--state-lineage=x"], ["--guard-deletes", "--inputs-hash=h", "--allow-deletes-hash=h"]]
)
def test_replacement_without_a_reviewed_plan_needs_the_annotation(image: FakeImage, flags: list[str]) -> None:
    image.existing_state()
    rejected = image.run("apply", *flags)
    assert (rejected.exit, rejected.calls[-1][0]) == (1, "show")
    assert "captf.io/allow-forget=true" in rejected.error["tail"]
    allowed = image.run("apply", *flags, "--allow-forget")
    assert (allowed.exit, allowed.result["forgotten"]) == (0, ["disk.a"])


@pytest.mark.parametrize(
    ("product", "version", "suppressed"),
    [("OpenTofu", "1.12.0", True), ("OpenTofu", "1.11.5", False), ("Terraform", "1.16.0", False)],
)
def test_only_opentofu_1_12_gets_suppress_forget_errors(
    tmp_path: Path, product: str, version: str, suppressed: bool
) -> None:
    image = FakeImage(tmp_path)
    as_json = prints({"terraform_version": version})
    image.script("version", f'if [ "$2" = -json ]; then\n{as_json}else echo "{product} v{version}"; fi')
    planned = {"type": "planned_change", "change": {"resource": {"addr": "disk.a"}, "action": "remove"}}
    image.script("plan", prints(planned))
    ran = image.run("destroy", "--allow-forget")
    assert (ran.exit, "-suppress-forget-errors" in ran.calls[-1]) == (0, suppressed)
