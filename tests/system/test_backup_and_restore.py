"""With Cluster API's three real managers, a cluster survives the loss of two management clusters."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
import yaml
from tests.support.backup_site import essentials, items_of
from tests.support.cluster_api import ClassCluster, ManagementCluster, worker_group, workload_cluster
from tests.system.history import History

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    MACHINE_DEPLOYMENT,
    MACHINE_HEALTH_CHECK,
    MACHINE_POOL,
    TERRAFORM_MACHINE,
    WORKLOAD_KINDS,
)
from captf_controllers.backup import other_managers
from captf_controllers.localenv.status import condition
from captf_controllers.state.protection import discard
from captf_runtime.objects import NODE, SECRET, Object, annotations_of, is_deleting, labels_of, name_of

NOTE = "example.com/note"


# The steps share one test, because each management cluster takes tens of CPU seconds.
@pytest.mark.long
@pytest.mark.timeout(1800)
def test_cluster_is_restored_from_a_current_backup_and_from_an_outdated_one(tmp_path: Path) -> None:
    folder = tmp_path / "backups"
    with workload_cluster(tmp_path) as workload, ExitStack() as first:
        cluster = create_cluster(first.enter_context(ManagementCluster(workload, has_kubeadm=True)))
        current = back_up(cluster, folder)

        with new_management_cluster(cluster) as (cluster, history):
            running_cluster_is_not_restored(cluster, current)
            first.close()
            control_plane_survives_while_the_managers_cannot_connect(cluster, current)
            nothing_has_changed(cluster, current)
            assert applies_and_destroys(history) == []
            kept, removed = apply_changes_and_removes_values(cluster)
            assert applies_and_destroys(history) == [f"destroy {removed}"]

            hold_a_deletion(cluster)
            retain_a_state(cluster)
            outdated = back_up_during_an_apply(cluster, folder)
            newer = replace_and_scale_up(cluster, kept)

        with new_management_cluster(cluster) as (cluster, history):
            output = outdated_backup_stays_paused(cluster, outdated, gone=kept, newer=[*newer, "late"])
            assert applies_and_destroys(history) == []
            successor = printed_steps_resume_the_cluster(cluster, outdated, output, gone=kept)
            holds_and_the_retained_state_are_back(cluster)
            # Each destroy stops until the missing VM is released.
            apply, *destroys = applies_and_destroys(history)
            assert (apply, set(destroys)) == (f"apply {successor}", {f"destroy {kept}"})
            assert len(destroys) > 1


# The first loss


def create_cluster(management: ManagementCluster) -> ClassCluster:
    management.install_class()
    group = worker_group("workers", 2) | {"metadata": {"annotations": {NOTE: "to be removed"}}}
    cluster = management.create_cluster([group])
    cluster.add_pool("pool")
    cluster.add_machine("held")
    cluster.add_machine("retained", deletionPolicy="Retain")
    management.wait(lambda: len(cluster.objects(MACHINE)) == 6, "the pool and the workers have Machines")
    cluster.wait_for_workers(2)
    # The next backup is compared with a later one, so no spec may still change.
    management.wait(
        lambda: "providerIDList" in management.client.get(MACHINE_POOL, "pool", management.namespace)["spec"],
        "Cluster API has copied the pool's provider IDs",
    )
    management.wait(lambda: not objects_that_are_not_ready(cluster), "all objects of CAPTF are Ready")
    shorten_startup_timeout(cluster)
    return cluster


def shorten_startup_timeout(cluster: ClassCluster) -> None:
    """Let the health check replace a control plane Machine without a Node as early as Cluster API allows."""
    management = cluster.management
    checks = {"nodeStartupTimeoutSeconds": 30}
    patch = {"spec": {"topology": {"controlPlane": {"healthCheck": {"checks": checks}}}}}
    management.client.patch(CLUSTER, cluster.name, patch, management.namespace)
    management.wait(
        lambda: any(
            checks.items() <= one["spec"]["checks"].items() for one in cluster.objects(MACHINE_HEALTH_CHECK)
        ),
        "the health check has the timeout",
    )


def running_cluster_is_not_restored(cluster: ClassCluster, backup: Path) -> None:
    management = cluster.management
    # The probe ends as soon as the first management cluster responds.
    output = restore(cluster, backup, expect=1, probe_seconds=300)

    assert "another management cluster still manages it" in output
    assert management.client.list(CLUSTER, management.namespace).items == []


def control_plane_survives_while_the_managers_cannot_connect(cluster: ClassCluster, backup: Path) -> None:
    management = cluster.management
    resources = management.workload.hypervisor.vms()
    kubeconfig = items_of(backup)[f"Secret/{cluster.name}-kubeconfig"]

    output = restore(cluster, with_closed_proxy(backup, kubeconfig), expect=0)

    assert "is resumed: its Nodes match its Machines" in output

    def is_protected() -> bool:
        assert not any(map(is_deleting, cluster.objects(MACHINE))), "Cluster API replaces a healthy Machine"
        # From now on, the health check waits for a connection instead of counting the startup timeout.
        found = management.client.get(CLUSTER, cluster.name, management.namespace)
        return condition(found, "ControlPlaneInitialized").get("status") == "True"

    management.wait(is_protected, "the control plane counts as initialized")
    for machine in cluster.objects(MACHINE):
        assert machine["status"]["nodeRef"] == {"name": node_name(cluster, machine)}, (
            "it would be deleted without a drain"
        )
        assert condition(machine, "NodeReady").get("status") != "True", "the managers have connected"

    management.client.patch(SECRET, name_of(kubeconfig), {"data": kubeconfig["data"]}, management.namespace)
    cluster.wait_for_workers(2)
    assert management.workload.hypervisor.vms() == resources


def with_closed_proxy(backup: Path, kubeconfig: Object) -> Path:
    """Return a copy of a backup that acts like a firewall. Cluster API obeys `proxy-url`, and captf ignores it."""
    saved = kubeconfig["data"]["value"]
    config = yaml.safe_load(base64.b64decode(saved))
    config["clusters"][0]["cluster"]["proxy-url"] = "http://127.0.0.1:1"
    copy = backup.parent.with_name("behind-a-firewall.json")
    copy.write_text(backup.read_text().replace(saved, base64.b64encode(json.dumps(config).encode()).decode()))
    return copy


def node_name(cluster: ClassCluster, machine: Object) -> str:
    nodes = cluster.management.workload.client.list(NODE)
    (node,) = (node for node in nodes if node["spec"]["providerID"] == machine["spec"]["providerID"])
    return name_of(node)


def nothing_has_changed(cluster: ClassCluster, backup: Path) -> None:
    cluster.management.wait(lambda: not objects_that_are_not_ready(cluster), "all objects of CAPTF are Ready")
    assert specs_and_owners(back_up(cluster, backup.parent)) == specs_and_owners(backup)


def apply_changes_and_removes_values(cluster: ClassCluster) -> tuple[str, str]:
    """Scale down and remove an annotation. Return the worker that is left, and the one that was destroyed."""
    management = cluster.management
    workers = cluster.wait_for_workers(2)
    addresses = management.workload.addresses()
    cluster.groups = [worker_group("workers", 1)]
    cluster.apply()

    (kept,) = cluster.wait_for_workers(1)
    (removed,) = set(workers) - {kept}
    (deployment,) = cluster.objects(MACHINE_DEPLOYMENT)
    assert NOTE not in annotations_of(deployment)
    assert management.workload.vms() == sorted(addresses.keys() - {removed})
    management.wait(
        lambda: addresses[removed] not in management.ipam.allocated().values(), "the address is released"
    )
    return kept, removed


# The second loss


def hold_a_deletion(cluster: ClassCluster) -> None:
    management = cluster.management
    suffix = names.state_suffix(management.namespace, TERRAFORM_MACHINE.kind, "held")
    discard(management.client, management.namespace, names.state_secret(suffix))
    management.kubectl("delete", MACHINE.resource, "held", "--wait=false")
    management.wait(lambda: is_deletion_held(cluster), "the deletion is held")


def retain_a_state(cluster: ClassCluster) -> None:
    management = cluster.management
    management.kubectl("delete", MACHINE.resource, "retained", "--wait=false")
    management.wait(lambda: "retained" not in map(name_of, cluster.objects(MACHINE)), "the state is retained")


def back_up_during_an_apply(cluster: ClassCluster, folder: Path) -> Path:
    management = cluster.management
    workload = management.workload
    workload.hypervisor.inject("late", "blocked")
    cluster.add_machine("late")
    management.wait(lambda: "late" in workload.nodes(), "the apply has created its VM")
    backup = back_up(cluster, folder)
    workload.hypervisor.inject("late", None)
    return backup


def replace_and_scale_up(cluster: ClassCluster, worker: str) -> list[str]:
    cluster.management.kubectl("delete", MACHINE.resource, worker, "--wait=false")
    cluster.groups = [worker_group("workers", 2)]
    cluster.apply()
    return cluster.wait_for_workers(2, without=worker, group="workers")


def outdated_backup_stays_paused(cluster: ClassCluster, backup: Path, gone: str, newer: list[str]) -> str:
    management = cluster.management
    output = restore(cluster, backup, expect=3)

    addresses = management.workload.addresses()
    assert nodes_without_machine(output) == {name: addresses[name] for name in newer}
    assert re.findall(r"Machine (\S+) has no Node", output) == [gone]
    assert management.client.get(CLUSTER, cluster.name, management.namespace)["spec"]["paused"]
    return output


def printed_steps_resume_the_cluster(cluster: ClassCluster, backup: Path, output: str, gone: str) -> str:
    """Follow the steps for each difference, and return the worker that Cluster API then creates."""
    management = cluster.management
    workload = management.workload
    for name in nodes_without_machine(output):
        workload.delete_resources(name)
    steps = output.partition("Then compare again")[0]
    commands = re.findall(r"^ {8}(.*kubectl .*)$", steps, re.MULTILINE)
    # The destroy is safe: the old machine's IDs are free again, and its successor is created only afterwards.
    management.shell("\n".join(command for command in commands if "Retain" not in command))

    assert "is resumed: its Nodes match its Machines" in restore(cluster, backup, expect=0)

    (successor,) = cluster.wait_for_workers(1, without=gone, group="workers")
    addresses = list(workload.addresses().values())
    assert len(set(addresses)) == len(addresses)
    return successor


def holds_and_the_retained_state_are_back(cluster: ClassCluster) -> None:
    management = cluster.management
    management.wait(lambda: is_deletion_held(cluster), "the deletion is held again")
    management.wait(lambda: state_reason(cluster, "late") == "ApplyOutcomeUnknown", "the apply is held")
    cluster.add_machine("retained", adoptRetainedState=True)
    management.wait(
        lambda: objects_that_are_not_ready(cluster) == {"held", "late"},
        "the pool and the machine that adopts the retained state are Ready",
    )
    assert set(management.workload.vms()) == set(map(name_of, cluster.objects(MACHINE))) - {"late"}


# Commands and observations


@contextmanager
def new_management_cluster(cluster: ClassCluster) -> Iterator[tuple[ClassCluster, History]]:
    with (
        ManagementCluster(cluster.management.workload, has_kubeadm=True) as management,
        History(management.client, management.namespace) as history,
    ):
        yield replace(cluster, management=management), history


def back_up(cluster: ClassCluster, folder: Path) -> Path:
    result = cluster.management.captf("backup", str(folder), in_namespace=False)
    assert result.exit_code == 0, result.output
    return max(folder.iterdir())


def restore(cluster: ClassCluster, backup: Path, *, expect: int, probe_seconds: float = 1) -> str:
    with mock.patch.object(other_managers, "PROBE_SECONDS", probe_seconds):
        result = cluster.management.captf("restore", str(backup), "--yes", in_namespace=False)
    assert result.exit_code == expect, result.output
    return result.output


def nodes_without_machine(output: str) -> dict[str, str]:
    return dict(re.findall(r"Node (\S+) \((\S+)\) has no Machine", output))


def applies_and_destroys(history: History) -> list[str]:
    history.catch_up()
    return [
        f"{operation} {name}"
        for operation in ("apply", "destroy")
        for kind in WORKLOAD_KINDS
        for name in history.ran(kind.kind, operation)
    ]


def specs_and_owners(backup: Path) -> dict[str, object]:
    """Return the essentials of a backup. A check may rewrite a state or back it up, so only a state's owners count."""
    items = {}
    for key, obj in items_of(backup).items():
        if labels.TFSTATE in labels_of(obj):
            items[key] = obj | {"data": None}
        elif obj["kind"] != SECRET.kind or labels.MANAGED not in labels_of(obj):
            items[key] = obj
    return essentials(items)


def objects_that_are_not_ready(cluster: ClassCluster) -> set[str]:
    management = cluster.management
    objects = (obj for kind in WORKLOAD_KINDS for obj in management.client.list(kind, management.namespace))
    return {name_of(obj) for obj in objects if condition(obj, "Ready").get("status") != "True"}


def terraform_machine(cluster: ClassCluster, name: str) -> Object:
    return cluster.management.client.get(TERRAFORM_MACHINE, name, cluster.management.namespace)


def state_reason(cluster: ClassCluster, name: str) -> str:
    return condition(terraform_machine(cluster, name), "StateReadable").get("reason", "")


def is_deletion_held(cluster: ClassCluster) -> bool:
    is_accepted = condition(terraform_machine(cluster, "held"), "Deleting").get("status") == "True"
    return is_accepted and state_reason(cluster, "held") == "StateLost"
