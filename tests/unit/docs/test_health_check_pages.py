"""The pages about health checks and drains agree with the class, and omit no step."""

from __future__ import annotations

from tests.e2e.tutorial import example
from tests.support.paths import REPOSITORY
from tests.support.templates import by_kind

from captf_controllers.api.annotations import SKIP_DRAIN, SKIP_VOLUME_DETACH


def test_example_of_a_health_check_is_the_complete_check_of_the_class() -> None:
    (group,) = example("vms.md", "health-check")
    spec = by_kind("clusterclass-terraform-vms.yaml")["ClusterClass"]["spec"]
    assert group["healthCheck"] == spec["workers"]["machineDeployments"][0]["healthCheck"]


def test_every_page_that_skips_a_drain_also_names_the_wait_for_volumes() -> None:
    pages = {path.name: path.read_text(encoding="utf-8") for path in REPOSITORY.glob("docs/**/*.md")}
    advising = [name for name, text in pages.items() if SKIP_DRAIN in text]
    assert advising
    assert [name for name in advising if SKIP_VOLUME_DETACH not in pages[name]] == []
