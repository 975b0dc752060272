"""`captf backup` saves a consistent and complete copy, and never harms an earlier one."""

from __future__ import annotations

import json
import stat

import pytest
from tests.support.backup_site import Site, items_of
from tests.support.environment import IDENTITY, IMAGE, OPERATOR, TEAM
from tests.support.environment.objects import secret
from tests.support.kubectl import Shell

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.backup import discovery, folder, lock, progress, snapshot
from captf_runtime.objects import CONFIG_MAP, NAMESPACE, ROLE, ROLE_BINDING, SECRET, SERVICE_ACCOUNT, uid_of
from captf_runtime.testing import faults
from captf_runtime.testing.faults import Match
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.real_apiserver

STATE = names.state_secret(names.state_suffix(TEAM, "TerraformMachine", "m1"))


def test_backup_has_whole_namespaces_and_the_identities(site: Site) -> None:
    harness = site.harness
    harness.create(CONFIG_MAP, {"metadata": {"name": "settings"}}, TEAM)
    harness.create(SERVICE_ACCOUNT, {"metadata": {"name": "own", "labels": {labels.RUNNER: "true"}}}, TEAM)
    harness.create(SERVICE_ACCOUNT, {"metadata": {"name": "unrelated"}}, TEAM)
    harness.create(SECRET, secret("unrelated", {}), OPERATOR)
    harness.create(NAMESPACE, {"metadata": {"name": "retired"}})
    retained = {labels.TFSTATE: "true", labels.MANAGED: "true", labels.RETAINED_FROM_UID: "earlier"}
    harness.create(SECRET, {"metadata": {"name": "retained", "labels": retained}}, "retired")
    harness.create(NAMESPACE, {"metadata": {"name": "skipped"}})
    orphaned = {labels.TFSTATE: "true", labels.MANAGED: "true"}
    harness.create(SECRET, {"metadata": {"name": "orphaned", "labels": orphaned}}, "skipped")
    harness.create(NAMESPACE, {"metadata": {"name": "plain-terraform"}})
    foreign = {"name": "unrelated-state", "labels": {labels.TFSTATE: "true"}}
    harness.create(SECRET, {"metadata": foreign}, "plain-terraform")
    harness.client.delete(SECRET, STATE, TEAM, propagation_policy="Background")
    harness.forget_requests()

    result = site.captf("backup", site.folder)

    (file,) = site.folder.iterdir()
    items = items_of(file)
    assert {
        f"Namespace/{TEAM}",
        f"Namespace/{OPERATOR}",
        "Cluster/prod",
        "Machine/m1",
        "TerraformMachine/m1",
        f"TerraformClusterIdentity/{IDENTITY}",
        f"Secret/{IDENTITY}-credentials",
        "Secret/retained",
        "Secret/orphaned",
        "ConfigMap/settings",
        "ServiceAccount/own",
    } <= items.keys()
    assert "deletionTimestamp" in items[f"Secret/{STATE}"]["metadata"]
    assert [key for key in items if "unrelated" in key or key.startswith(("Job", "Namespace/kube"))] == []
    assert [stat.S_IMODE(path.stat().st_mode) for path in (site.folder, file)] == [0o700, 0o600]
    assert site.writes() == []
    assert f"\n  {IMAGE}\n" in result.stdout
    listed = Shell(harness, site.directory).run(f"kubectl get -f {file} -o name")
    assert (listed.code, len(listed.text.splitlines())) == (0, len(items)), listed.text


def test_all_pages_and_kinds_are_read_at_one_revision(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    client, get = site.harness.client, discovery.get
    before = items_of(site.back_up())
    pages = []

    def get_and_change(*arguments: object) -> bytes:
        body = get(*arguments)
        if len(arguments) == 3:
            pages.append(arguments)
            patch = {"metadata": {"annotations": {"page": str(len(pages))}}}
            for kind, name in ((CLUSTER, "prod"), (MACHINE, "m1"), (SECRET, STATE)):
                client.patch(kind, name, patch, TEAM)
        return body

    monkeypatch.setattr(snapshot, "PAGE_SIZE", 2)
    monkeypatch.setattr(discovery, "get", get_and_change)
    assert items_of(site.back_up()) == before
    assert any("continue" in query for _, _, query in pages)


def test_only_a_successful_backup_displaces_an_earlier_one(site: Site) -> None:
    first, second = site.back_up(), site.back_up()
    notes = site.folder / "a-note.json"
    notes.write_text("{}")
    earlier = {path: path.read_bytes() for path in (first, second, notes)}

    def assert_fails(message: str, *flags: str) -> None:
        result = site.captf("backup", site.folder, "--keep", 1, *flags)
        assert (result.exit_code, message in result.stderr) == (1, True), result.output
        assert {path: path.read_bytes() for path in site.folder.iterdir()} == earlier

    assert_fails("has backups of the whole management cluster", "-n", TEAM)
    site.harness.server.faults.add(Match("list", "configmaps"), faults.forbidden(), times=1)
    assert_fails(f"you may not list configmaps in namespace {TEAM}")
    site.harness.server.faults.add(Match("list", "machines"), faults.error(410, "Expired"), times=1)
    assert_fails("discarded the revision")
    site.lose()
    assert_fails("has no Cluster and no Terraform state")
    site.harness.server.faults.add(Match("create", "machines"), faults.forbidden(), times=1)
    site.restore(expect=1)
    assert_fails(f"the restore of Cluster {TEAM}/prod is incomplete")
    site.restore()
    third = site.back_up("--keep", "2")
    assert set(site.folder.iterdir()) == {notes, second, third}


def test_team_backs_up_and_restores_with_its_own_permissions(site: Site) -> None:
    def grant() -> None:
        client = site.harness.client
        rules = [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list", "create", "patch"]}]
        client.create(ROLE, {"metadata": {"name": "team"}, "rules": rules}, TEAM)
        binding = {
            "roleRef": {"kind": "Role", "name": "team"},
            "subjects": [{"kind": "User", "name": "member"}],
        }
        client.create(ROLE_BINDING, {"metadata": {"name": "team"}, **binding}, TEAM)
        as_member = {"Impersonate-User": "member"}
        eventually(lambda: client.raw("GET", SECRET.path(TEAM), headers=as_member).status == 200)

    grant()
    assert "forbidden: you may not list secrets" in site.captf("backup", "-", user="member").stderr
    saved = site.captf("backup", "-", "-n", TEAM, user="member")
    assert saved.exit_code == 0, saved.stderr
    items = json.loads(saved.stdout_bytes)["items"]
    assert {obj["metadata"].get("namespace", obj["metadata"]["name"]) for obj in items} == {TEAM}
    site.lose()
    grant()
    restored = site.captf("restore", "-", "--yes", user="member", stdin=saved.stdout_bytes)
    assert (restored.exit_code, site.is_paused) == (0, False), restored.output


def test_incomplete_restore_of_one_team_does_not_prevent_the_backup(site: Site) -> None:
    complete = site.back_up()
    metadata = {"name": "partial", "annotations": progress.annotation("print", progress.Phase.CREATING)}
    site.harness.create(CLUSTER, {"metadata": metadata, "spec": {"paused": True}}, "default")
    result = site.captf("backup", site.folder, "--keep=1")
    assert "Warning: skipped namespace default" in result.stderr
    assert (result.exit_code, complete.exists()) == (1, True)
    assert max(site.folder.iterdir()) != complete
    items = items_of(max(site.folder.iterdir()))
    assert "Cluster/prod" in items
    assert "Cluster/partial" not in items
    assert "Warning: this backup lacks the namespaces default" in site.restore("--dry-run", expect=1)


def test_object_that_is_nested_too_deeply_does_not_prevent_the_backup(site: Site) -> None:
    nested = json.loads("[" * 250 + "]" * 250)
    site.harness.create(MACHINE, {"metadata": {"name": "deep"}, "spec": {"extra": nested}}, TEAM)
    result = site.captf("backup", site.folder)
    assert "skipped a Machine that is nested more than 200 levels deep" in result.stderr
    assert "Machine/m1" in items_of(next(site.folder.iterdir()))


def test_timer_needs_its_folder_and_does_not_overlap(site: Site) -> None:
    missing = site.captf("backup", site.folder, "--thin")
    assert (missing.exit_code, site.folder.exists()) == (1, False)
    assert "does not exist: mount or create it" in missing.stderr
    assert "Warning: created the folder" in site.captf("backup", site.folder).stderr
    (first,) = site.folder.iterdir()

    with lock.exclusive(site.folder / ".captf-backup.lock"):
        overlapping = site.captf("backup", site.folder, "--thin")
    assert (overlapping.exit_code, folder.backups_in(site.folder)) == (1, [first])
    assert "another backup is still writing" in overlapping.stderr
    newest = site.back_up("--thin")
    assert folder.backups_in(site.folder) == [first, newest]


@pytest.mark.parametrize(("flags", "namespace"), [((), "kube-system"), (("-n", TEAM), TEAM)])
def test_file_of_another_source_is_kept_with_a_warning(
    site: Site, flags: tuple[str, ...], namespace: str
) -> None:
    other = site.back_up(*flags)
    source = uid_of(site.harness.client.get(NAMESPACE, namespace))
    assert folder.read_file(other).header.source == source
    text = other.read_text().replace(f'"source":"{source}"', '"source":"other"')
    other.write_text(text.replace('"uid":"', '"uid":"other-'))
    result = site.captf("backup", site.folder, "--keep=1", *flags)
    assert (result.exit_code, other.exists()) == (0, True)
    assert f"Warning: {other} is from another management cluster" in result.stderr
