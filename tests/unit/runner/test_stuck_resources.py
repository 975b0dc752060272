"""A failed run names its resource, also if the provider hangs or its error is very long."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import FakeImage, failure, prints

from captf_controllers.runner.log import Log
from captf_controllers.runner.terraform import held_output
from captf_controllers.runner.terraform.lines import OMITTED_LINE


def messages(address: str, *types: str) -> list[dict[str, Any]]:
    change = {"resource": {"addr": address}, "action": "delete"}
    return [
        {"type": type_, "change": change, "hook": change, "@message": f"{type_} {address}"} for type_ in types
    ]


def test_interrupted_destroy_names_only_the_unfinished_resource(tmp_path: Path) -> None:
    image = FakeImage(tmp_path)
    output = prints(
        *messages("disk.a", "planned_change"),
        *messages("record.a", "planned_change", "apply_start", "apply_complete"),
        *messages("vm.a", "planned_change", "apply_start"),
    )
    image.script("destroy", f"{output}exec sleep 100")
    assert image.run("destroy", until="apply_start vm.a").error["tail"].startswith("did not finish vm.a\n")


def test_error_of_more_than_a_mebibyte_is_reported_and_shortened_in_the_log(tmp_path: Path) -> None:
    image = FakeImage(tmp_path)
    error = failure("the API rejected the request", detail="page " * (220 << 10), address="vm.a")
    image.script("destroy", f"{prints(error)}exit 1")
    done = image.run("destroy")
    assert done.error["resources"] == [{"address": "vm.a", "summary": "the API rejected the request"}]
    assert "Error: the API rejected the request\n  with vm.a\npage " in done.log
    assert len(done.log) < 64 << 10


def test_long_errors_have_a_total_limit_that_spares_short_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_output, "MAX_LONG_DIAGNOSTICS_BYTES", 2 << 20)
    short, seen = '{"type":"diagnostic"}', list[str]()
    long = short + " " * (1 << 20)
    held = held_output.HeldOutput(seen.append, Log())
    for line in (long, long, short):
        held.add(line)
    held.release(lambda: True)
    assert seen == [long, OMITTED_LINE, short]
