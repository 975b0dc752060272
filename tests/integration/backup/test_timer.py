"""The timer keeps the last backup of a lost namespace, and the other commands find it."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from tests.support.backup_site import Site
from tests.support.environment import OPERATOR, TEAM

from captf_controllers.api.kinds import CLUSTER, TERRAFORM_MACHINE_TEMPLATE
from captf_controllers.backup import folder
from captf_controllers.cli.captf import main
from captf_runtime.objects import NAMESPACE, SECRET, parse_time
from captf_runtime.testing import faults
from captf_runtime.testing.faults import Match

pytestmark = pytest.mark.real_apiserver


def test_half_restored_namespace_keeps_its_last_backup_while_the_folder_is_thinned(site: Site) -> None:
    good = site.back_up()
    site.lose()
    site.harness.create(CLUSTER, {"metadata": {"name": "other"}, "spec": {"paused": True}}, "default")
    later = folder.read_file(site.back_up())
    for _ in range(65):
        folder.write(site.folder, later, parse_time(later.header.taken_at))
    site.harness.server.faults.add(Match("create", "machines"), faults.forbidden(), times=1)
    site.restore("-n", TEAM, expect=1)

    result = site.captf("backup", site.folder, "--thin")

    assert (result.exit_code, f"lacks the namespaces {TEAM}" in result.stderr) == (1, True), result.output
    assert folder.backups_in(site.folder)[:-60] == [good]
    checked = CliRunner().invoke(main, ["check-backup", str(site.folder)])
    assert checked.exit_code == 1
    assert f"  {good}: namespace {OPERATOR}, {TEAM}/prod\n" in checked.stdout
    assert f"Backup: {good}" in site.restore("-n", TEAM)
    assert not site.is_paused


@pytest.mark.parametrize(("saved", "restored"), [((), ("-n", TEAM)), (("-n", TEAM), ())])
def test_backup_of_a_terminating_namespace_is_passed_over(
    site: Site, saved: tuple[str, ...], restored: tuple[str, ...]
) -> None:
    client = site.harness.client
    good = site.back_up(*saved)
    client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    client.delete(SECRET, "m1-bootstrap", TEAM, propagation_policy="Background")
    partial = site.back_up(*saved)
    site.lose()
    named = site.captf("restore", partial, "--dry-run", *restored)
    assert f"Warning: namespace {TEAM} was terminating" in named.stderr

    output = site.restore(*restored)

    assert f"The newest is {partial}.\nBackup: {good}" in output
    assert site.harness.exists(SECRET, "m1-bootstrap", TEAM)


@pytest.mark.parametrize("lost_again", [False, True])
def test_recreated_namespace_without_a_cluster_is_not_restored_from_the_folder(
    site: Site, lost_again: bool
) -> None:
    good = site.back_up()
    site.lose()
    site.harness.create(CLUSTER, {"metadata": {"name": "other"}, "spec": {"paused": True}}, "default")
    template = {"template": {"spec": {"source": {"image": "example.com/modules/x:v1"}}}}
    site.harness.create(TERRAFORM_MACHINE_TEMPLATE, {"metadata": {"name": "workers"}, "spec": template}, TEAM)
    recreated = site.back_up()
    site.harness.client.delete(TERRAFORM_MACHINE_TEMPLATE, "workers", TEAM, propagation_policy="Background")
    if lost_again:
        site.back_up()

    output = site.restore("-n", TEAM, expect=1)

    assert (
        f"has no Cluster in {recreated}. The last backup with a Cluster in that namespace is {good}."
        in output
    )
    assert not site.harness.exists(TERRAFORM_MACHINE_TEMPLATE, "workers", TEAM)
    assert site.captf("restore", recreated, "-n", TEAM, "--yes").exit_code == 0
    assert site.harness.exists(TERRAFORM_MACHINE_TEMPLATE, "workers", TEAM)
