"""Runs `captf backup` and `captf restore` against a real API server, which also has the workload cluster's Nodes."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path

from click.testing import CliRunner, Result
from tests.support.environment import IDENTITY, OPERATOR, TEAM, Harness
from tests.support.environment.objects import secret

from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER_IDENTITY, WORKLOAD_KINDS
from captf_controllers.cli.captf import main
from captf_controllers.state.protection import discard
from captf_runtime.objects import NODE, SECRET, Object, name_of, owner_references, uid_of


@dataclass
class Site:
    """A management cluster, and the folder `backups` in `directory`."""

    harness: Harness
    directory: Path
    nodes: list[Object] = field(default_factory=list)

    @property
    def folder(self) -> Path:
        return self.directory / "backups"

    def captf(self, *arguments: object, user: str = "admin", stdin: bytes | None = None) -> Result:
        kubeconfig = self.harness.server.kubeconfig(self.directory / f"{user}.kubeconfig", user=user)
        words = [*map(str, arguments), "--kubeconfig", str(kubeconfig)]
        return CliRunner().invoke(main, words, input=stdin, catch_exceptions=False)

    def back_up(self, *flags: str) -> Path:
        """Take a backup, and return the new file."""
        result = self.captf("backup", self.folder, *flags)
        assert result.exit_code == 0, result.output
        return max(self.folder.iterdir())

    def restore(self, *flags: str, expect: int = 0) -> str:
        """Restore the newest backup, and return the output."""
        result = self.captf("restore", self.folder, "--yes", *flags)
        assert result.exit_code == expect, result.output
        return result.output

    def lose(self) -> None:
        """Replace the management cluster with an empty one. The Nodes stay."""
        self.harness.reset()
        self.harness.client.delete(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, propagation_policy="Background")
        discard(self.harness.client, OPERATOR, f"{IDENTITY}-credentials")
        for node in self.nodes:
            self.harness.client.create(NODE, node)

    def connect_workload_cluster(self, cluster: str = "prod") -> None:
        text = self.harness.server.kubeconfig(self.directory / "workload.kubeconfig").read_text()
        self.harness.create(SECRET, secret(f"{cluster}-kubeconfig", {"value": text}), TEAM)

    def add_node(self, name: str, provider_id: str, address: str = "192.0.2.11") -> None:
        node = {
            "metadata": {"name": name},
            "spec": {"providerID": provider_id},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        }
        self.nodes.append(node)
        self.harness.client.create(NODE, node)

    def join(self, machine: str) -> None:
        """Do what a kubelet and Cluster API do for a provisioned machine."""
        provider_id = f"noop:///{machine}"
        self.harness.client.patch(MACHINE, machine, {"spec": {"providerID": provider_id}}, TEAM)
        status = {"status": {"nodeRef": {"name": machine}}}
        self.harness.client.patch(MACHINE, machine, status, TEAM, subresource="status")
        self.add_node(machine, provider_id)

    def reconcile(self) -> None:
        """Rebuild the Cluster's status as Cluster API does, collect garbage, and reconcile every object."""
        status = {"status": {"initialization": {"infrastructureProvisioned": True}}}
        self.harness.client.patch(CLUSTER, "prod", status, TEAM, subresource="status")
        self.harness.step()
        for _ in range(2):
            for kind in WORKLOAD_KINDS:
                for obj in self.harness.client.list(kind, TEAM):
                    self.harness.settle(kind.kind, name_of(obj))

    @property
    def is_paused(self) -> bool:
        return bool(self.harness.client.get(CLUSTER, "prod", TEAM)["spec"].get("paused"))

    def writes(self) -> list[str]:
        """Return the write requests of `captf` since the last `harness.forget_requests()`."""
        return [
            f"{entry.verb} {entry.resource}/{entry.name}"
            for entry in self.harness.server.requests
            if "captf-cli" in entry.user_agent and entry.verb not in ("get", "list")
        ]


def items_of(file: Path) -> dict[str, Object]:
    """Return the objects of a backup by `Kind/name`."""
    return {f"{obj['kind']}/{name_of(obj)}": obj for obj in json.loads(file.read_text())["items"]}


def essentials(items: dict[str, Object]) -> dict[str, object]:
    """Return what a restore must preserve. An owner reference counts only if it has the UID of an existing object."""
    by_uid = {uid_of(obj): key for key, obj in items.items()}
    return {
        key: (
            obj.get("spec"),
            obj.get("data"),
            obj["metadata"].get("finalizers"),
            [(by_uid[owner.uid], owner.controller) for owner in owner_references(obj)],
        )
        for key, obj in items.items()
    }
