"""The commands of the pages on backups and on uninstalling work as printed, on a real API server."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.support import cluster_backup, velero
from tests.support.backup_site import Site
from tests.support.deletion_case import Case
from tests.support.environment import KINDS, TEAM, Harness
from tests.support.fake_server import definitions
from tests.support.flux import sync_like_flux
from tests.support.kubectl import Shell
from tests.support.paths import REPOSITORY
from tests.support.runbooks import PAGE, RECOVERY_RUNBOOKS, runbooks_of
from tests.support.uninstall import delete_crd, reinstall_crds, wait_until_crd_is_gone

from captf_controllers.api import names
from captf_controllers.api.kinds import ALL_KINDS, CLUSTER, GROUP, MACHINE, OWNER_KINDS
from captf_controllers.api.labels import VARIABLES
from captf_controllers.api.ledger_keys import APPLIED_AS
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_runtime.objects import (
    CONFIG_MAP,
    JOB,
    NODE,
    POD,
    SECRET,
    Object,
    annotations_of,
    labels_of,
    name_of,
    uid_of,
)
from captf_runtime.testing.programs import require

PAGES = [REPOSITORY / "docs" / name for name in ("backup.md", "restore.md", "install.md")]
RUNBOOKS = {name: commands for page in PAGES for name, commands in runbooks_of(page).items()}
RUNBOOKS |= {name: runbooks_of(PAGE)[name] for name in RECOVERY_RUNBOOKS}
OBJECTS = (("TerraformCluster", "prod"), ("TerraformMachine", "m1"))
#: The blocks that are not run here, by their first words.
NOT_RUN_HERE = {
    "backups=": "sets the variables",
    "namespace=": "sets the variables",
    "captf backup /mnt/": "the runbook `backup` with a literal folder",
    "make management ": "tests/e2e/test_kept_cluster.py",
    "clusterctl delete": "tests/e2e/conftest.py",
    "velero ": "needs a Velero server and object storage; tests/support/velero.py reproduces a backup",
    "etcdctl ": "needs the etcd of a control plane node",
    "etcdutl ": "needs etcd 3.5 or newer",
}
#: The runbooks that need real nodes. tests/e2e runs them.
RUN_ON_NODES = {
    "management-backup",
    "secret",
    "restore-snapshot",
    "survivor",
    "replace",
    "members",
    "remove-member",
}


@dataclass
class Operator:
    """Runs the commands of the page against a provisioned cluster with one machine."""

    harness: Harness
    shell: Shell

    def run(self, *runbooks: str) -> str:
        ran = self.shell.run("".join(RUNBOOKS[name] for name in runbooks))
        assert ran.code == 0, ran.text
        return ran.text

    def restore_with_velero(self, backup: velero.Backup, name: str) -> list[str]:
        return velero.run_restore(self.harness, backup, RUNBOOKS[name])

    def sync_flux(self) -> None:
        for kind, name in ((CLUSTER, "prod"), *((KINDS[kind], name) for kind, name in OBJECTS)):
            sync_like_flux(self.harness.client, kind, name, TEAM)

    def reconcile(self) -> None:
        for kind, name in OBJECTS:
            self.harness.settle(kind, name)

    def states(self) -> list[Object]:
        return [secret["data"] for kind, name in OBJECTS for secret in self.harness.state_secrets(kind, name)]

    def act_as_cluster_api(self) -> None:
        """Set the owner references, and report the cluster's infrastructure as provisioned."""
        client = self.harness.client
        status = {"status": {"initialization": {"infrastructureProvisioned": True}}}
        client.patch(CLUSTER, "prod", status, TEAM, subresource="status")
        for kind, name in OBJECTS:
            owner = client.get(OWNER_KINDS[kind], name, TEAM)
            reference = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name}
            references = [reference | {"uid": uid_of(owner)}]
            self.harness.patch(kind, name, {"metadata": {"ownerReferences": references}})

    def assert_recovered(self, states: list[Object]) -> None:
        self.harness.step()
        for _ in range(2):
            self.reconcile()
        assert [self.harness.status_and_reason(kind, name, "StateReadable") for kind, name in OBJECTS] == [
            "True/StateRead"
        ] * 2
        assert self.states() == states
        assert self.harness.jobs(op="apply") == self.harness.jobs(op="destroy") == []


@pytest.fixture
def operator(machine_case: Case, tmp_path: Path) -> Operator:
    require("jq")
    machine_case.provision()
    variables = {"namespace": TEAM, "components": "components.json", "backups": "backups"}
    shell = Shell(machine_case.harness, tmp_path, variables=variables)
    return Operator(machine_case.harness, shell)


@pytest.fixture
def components(harness: Harness, tmp_path: Path) -> Iterator[None]:
    """Write the release for a test that deletes the CRDs. Without nodes for a Deployment, it consists of its CRDs."""
    crds = [crd for crd in definitions() if name_of(crd).endswith(GROUP)]
    (tmp_path / "components.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": crds}))
    yield
    reinstall_crds(harness)


def test_every_command_of_the_page_is_accounted_for() -> None:
    backup, restore, install = (page.read_text() for page in PAGES)
    text = backup + restore + install[install.index("## Uninstall CAPTF") :]
    blocks = map(textwrap.dedent, re.findall(r"^ *```sh\n(.*?)^ *```$", text, re.MULTILINE | re.DOTALL))
    others = [block for block in blocks if block not in RUNBOOKS.values()]
    assert [block for block in others if not block.startswith(tuple(NOT_RUN_HERE))] == []
    calls = re.findall(r"operator\.(?:run|restore_with_velero)\((.*?)\)", Path(__file__).read_text())
    # tests/unit/backup/test_encrypted_backup.py runs `encrypt`.
    assert (
        set(re.findall(r'"([a-z-]+)"', " ".join(calls))) | {"encrypt", "filter"}
        == RUNBOOKS.keys() - RUN_ON_NODES
    )


@pytest.mark.real_apiserver
@pytest.mark.long
def test_back_up_and_restore(operator: Operator, tmp_path: Path) -> None:
    harness, states = operator.harness, operator.states()
    site = Site(harness, tmp_path)
    site.connect_workload_cluster()
    site.join("m1")
    harness.create(CONFIG_MAP, {"metadata": {"name": "settings", "labels": {VARIABLES: "true"}}}, TEAM)
    site.folder.mkdir()
    operator.run("backup")
    site.lose()
    assert "The checks passed" in operator.run("check")

    harness.create(CLUSTER, {"metadata": {"name": "prod"}}, TEAM)
    harness.create(CONFIG_MAP, {"metadata": {"name": "settings"}, "data": {"newer": "true"}}, TEAM)
    assert f"ConfigMap {TEAM}/settings exists, and its data differs" in site.restore(expect=1)
    harness.client.delete(CLUSTER, "prod", TEAM, propagation_policy="Background")
    site.add_node("m2", "noop:///m2", "192.0.2.12")
    (file,) = site.folder.glob("*.json")
    held = operator.shell.run(RUNBOOKS["filter"].replace("captf-backup-20260131T120000Z.json", file.name))
    assert held.code == 3, held.text
    for kind, name in OBJECTS:
        assert APPLIED_AS in annotations_of(sync_like_flux(harness.client, KINDS[kind], name, TEAM))
    operator.sync_flux()
    assert site.is_paused
    site.reconcile()
    assert harness.client.list(JOB, TEAM).items == []

    harness.client.delete(NODE, "m2", propagation_policy="Background")
    assert "is resumed" in operator.run("restore")
    operator.assert_recovered(states)


@pytest.mark.real_apiserver
@pytest.mark.parametrize("applying", [False, True], ids=["idle", "during an apply"])
def test_restore_a_scheduled_velero_backup(operator: Operator, applying: bool) -> None:
    harness, states, cluster = operator.harness, operator.states(), OBJECTS[0]
    if applying:
        harness.patch(*cluster, {"spec": {"variables": {"size": 2}}})
        harness.settle(*cluster)
        harness.start_pod(harness.running_job("prod"))
    status = {"nodeRef": {"name": "m1"}, "conditions": [{"type": "OwnerRemediated", "status": "False"}]}
    harness.client.patch(MACHINE, "m1", {"status": status}, TEAM, subresource="status")
    backup = velero.back_up(harness)
    cluster_backup.wipe(harness)
    operator.restore_with_velero(backup, "velero-clusters")
    operator.run("pause")
    assert operator.restore_with_velero(backup, "velero-rest") == ["prod"]
    operator.run("mark-restored")
    assert harness.client.get(MACHINE, "m1", TEAM)["status"] == {"nodeRef": {"name": "m1"}}
    assert all(AFTER_RESTORE.items() <= annotations_of(harness.get(*obj)).items() for obj in OBJECTS)
    operator.sync_flux()
    assert harness.client.get(CLUSTER, "prod", TEAM)["spec"]["paused"] is True
    harness.step()
    operator.act_as_cluster_api()
    operator.reconcile()
    assert [harness.status_and_reason(*obj, "Paused") for obj in OBJECTS] == ["True/Paused"] * 2
    assert harness.client.list(JOB, TEAM).items == harness.client.list(POD, TEAM).items == []
    operator.run("resume")
    if applying:
        operator.reconcile()
        assert harness.status_and_reason(*cluster, "StateReadable") == "False/ApplyOutcomeUnknown"
        assert (harness.jobs(op="apply"), operator.states()) == ([], states)
        return
    operator.assert_recovered(states)
    unowned = [
        item for item in harness.client.list(SECRET, TEAM) if not item["metadata"].get("ownerReferences")
    ]
    assert [name_of(item) for item in unowned if name_of(item).startswith(("captf-", "tfstate-"))] == []


@pytest.mark.real_apiserver
def test_hand_a_secret_over_to_its_operator(harness: Harness, tmp_path: Path) -> None:
    metadata = {"name": "key", "labels": {"app.kubernetes.io/managed-by": "hashicorp-vso"}}
    harness.create(SECRET, {"metadata": metadata}, TEAM)
    operator = Operator(harness, Shell(harness, tmp_path, variables={"namespace": TEAM, "secret": "key"}))
    operator.run("hand-over")
    secret = harness.client.get(SECRET, "key", TEAM)
    assert (labels_of(secret), annotations_of(secret)) == ({}, {"sealedsecrets.bitnami.com/managed": "true"})


def test_flux_before_the_restore_creates_the_cluster_again(operator: Operator) -> None:
    """The reason for step 3 of "Restore after a loss"."""
    harness, (kind, name) = operator.harness, OBJECTS[0]
    backup = velero.back_up(harness)
    cluster_backup.wipe(harness)
    harness.add(kind, name, cluster=name)  # The manifest in Git has no record of an apply.
    harness.settle(kind, name)
    harness.finish_job(harness.running_job(name, op="apply"))
    skipped = operator.restore_with_velero(backup, "velero-rest")
    assert names.state_secret(names.state_suffix(TEAM, kind, name)) in skipped


@pytest.mark.real_apiserver
@pytest.mark.usefixtures("components")
@pytest.mark.long
def test_recover_from_deleted_crds(operator: Operator) -> None:
    harness, states = operator.harness, operator.states()
    for kind in ALL_KINDS:
        delete_crd(harness, kind)
    terminating = [KINDS[kind] for kind, _ in OBJECTS]
    for kind in set(ALL_KINDS) - set(terminating):
        wait_until_crd_is_gone(harness, kind)
    operator.run("reinstall")
    operator.reconcile()
    operator.run("retain-held")
    for kind, name in reversed(OBJECTS):
        harness.reconcile(kind, name)
    for kind in terminating:
        wait_until_crd_is_gone(harness, kind)
    operator.run("reinstall")
    harness.server.wait_until_served(*ALL_KINDS)
    harness.step()
    operator.run("adopt-held")
    operator.act_as_cluster_api()
    operator.assert_recovered(states)


@pytest.mark.real_apiserver
def test_recover_from_outdated_owner_references(operator: Operator) -> None:
    harness, states = operator.harness, operator.states()
    dump = cluster_backup.dump(harness)
    cluster_backup.wipe(harness)
    for kind, objects in dump.items():
        cluster_backup.create_again(harness, kind, objects)
    harness.step()
    operator.reconcile()
    terminating = operator.run("find-terminating").split()
    assert {name_of(secret) for secret in harness.client.list(SECRET, TEAM, label_selector="tfstate")} < {
        *terminating
    }
    operator.run("retain-held")
    for kind, name in reversed(OBJECTS):
        harness.reconcile(kind, name)
    harness.step()
    operator.run("adopt-held")
    operator.act_as_cluster_api()
    operator.assert_recovered(states)


@pytest.mark.real_apiserver
def test_uninstall_that_keeps_the_infrastructure(operator: Operator) -> None:
    harness, states = operator.harness, operator.states()
    machine = KINDS["TerraformMachine"]
    retain = json.dumps({"spec": {"deletionPolicy": "Retain"}})
    by_hand = f"kubectl patch {machine.kind} -n {TEAM} m1 --type merge -p '{retain}'"
    assert operator.shell.run(by_hand).code == 0
    synced = sync_like_flux(harness.client, machine, "m1", TEAM)
    assert "deletionPolicy" not in synced["spec"], "Flux undoes a plain kubectl patch"
    operator.run("retain-all")
    assert sync_like_flux(harness.client, machine, "m1", TEAM)["spec"]["deletionPolicy"] == "Retain"
    operator.run("delete-clusters")
    # Cluster API deletes the Machines of a deleted Cluster.
    harness.client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    harness.step()
    for kind, name in reversed(OBJECTS):
        harness.settle(kind, name)
    harness.step()
    assert operator.run("delete-clusters").endswith("No resources found\n")
    assert operator.states() == states
