"""`captf why` reports a Node without a network plugin, and repeats the warnings about a Cluster."""

from __future__ import annotations

import pytest
from tests.integration.cli.machines import BOOTING, add_machine, findings, finish
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM, Harness
from tests.support.node_reports import KIND, NODE, condition, set_owner_status

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.cli.why.network_plugin import RESOURCE_SET
from captf_runtime.objects import CONFIG_MAP, CUSTOM_RESOURCE_DEFINITION
from captf_runtime.testing.faults import Match, forbidden

CODE = "NetworkPluginNotReady"
NO_PLUGIN = (
    "* Node.Ready: container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady "
    "message:Network plugin returns error: cni plugin not initialized"
)
TARGETS = ("tfm/m1", "tfc/prod")


def add_node_that_is_not_ready(harness: Harness, message: str) -> None:
    add_machine(harness, "m1")
    finish(harness, "m1")
    not_ready = condition("NodeReady", "False", "NodeNotReady") | {"message": message}
    set_owner_status(harness, KIND, "m1", NODE | {"conditions": [not_ready]})


def add_resource_set(harness: Harness, team: str, config_map: str) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = {
        "group": RESOURCE_SET.group,
        "scope": "Namespaced",
        "names": {"kind": RESOURCE_SET.kind, "plural": RESOURCE_SET.plural},
        "versions": [{"name": RESOURCE_SET.version, "served": True, "storage": True, "schema": schema}],
    }
    harness.create(
        CUSTOM_RESOURCE_DEFINITION, {"metadata": {"name": RESOURCE_SET.resource}, "spec": definition}
    )
    spec = {
        "clusterSelector": {"matchLabels": {"team": team}},
        "resources": [{"kind": "ConfigMap", "name": config_map}],
    }
    harness.create(RESOURCE_SET, {"metadata": {"name": "network"}, "spec": spec}, TEAM)


@pytest.mark.parametrize(
    ("team", "config_map", "problem"),
    [
        ("a", "flannel", ""),
        ("b", "flannel", "No ClusterResourceSet selects Cluster prod."),
        ("a", "flanel", "ClusterResourceSet network names ConfigMap flanel, which does not exist."),
        (
            "a",
            "failed-download",
            "ClusterResourceSet network names ConfigMap failed-download, which is empty.",
        ),
    ],
)
def test_node_without_a_network_plugin_leads_to_the_mistake_in_the_resource_set(
    captf: CommandLine, harness: Harness, team: str, config_map: str, problem: str
) -> None:
    add_node_that_is_not_ready(harness, NO_PLUGIN)
    harness.client.patch(CLUSTER, "prod", {"metadata": {"labels": {"team": "a"}}}, TEAM)
    for name, text in {"flannel": "kind: DaemonSet", "failed-download": ""}.items():
        harness.create(CONFIG_MAP, {"metadata": {"name": name}, "data": {"plugin.yaml": text}}, TEAM)
    add_resource_set(harness, team, config_map)
    for target in TARGETS:
        first, *_ = findings(captf, target).values()
        assert (first["code"], first["title"]) == (CODE, "Node node-1 has no network plugin")
        details = first["message"].partition("\n")[2]
        assert details.startswith(problem)
        assert bool(details) == bool(problem)


def test_missing_plugin_is_reported_without_access_to_resource_sets(
    captf: CommandLine, harness: Harness
) -> None:
    add_node_that_is_not_ready(harness, NO_PLUGIN)
    assert list(findings(captf)) == [CODE, "NodeUnhealthy"]
    harness.server.faults.add(Match(resource=RESOURCE_SET.plural), forbidden())
    assert "ClusterResourceSet" not in findings(captf)[CODE]["message"]


def test_node_with_another_problem_has_no_such_finding(captf: CommandLine, harness: Harness) -> None:
    add_node_that_is_not_ready(harness, "* Node.Ready: container runtime is down")
    assert [CODE in findings(captf, target) for target in TARGETS] == [False, False]


def test_warning_about_the_cluster_is_a_note(captf: CommandLine, harness: Harness) -> None:
    add_machine(harness, "m1")
    finish(harness, "m1")
    topology = {"classRef": {"name": "terraform-vms"}, "workers": {"machineDeployments": [{"name": "v1.34"}]}}
    harness.client.patch(CLUSTER, "prod", {"spec": {"topology": topology}}, TEAM)
    for target in TARGETS:
        (note,) = captf.run("why", target, "-o", "json").json["notes"]
        assert note.startswith("Cluster prod may not work. The name of the worker group v1.34 has a dot.")


@pytest.mark.parametrize("name", ["m1", "demo-v1.34-abcde"])
def test_dot_in_the_name_of_a_machine_without_a_node_is_named(
    captf: CommandLine, harness: Harness, name: str
) -> None:
    add_machine(harness, name)
    finish(harness, name)
    set_owner_status(harness, KIND, name, BOOTING)
    message = findings(captf, f"tfm/{name}")["WaitingForNode"]["message"]
    assert ("the Node may have the ID captf://demo-v1. " in message) == ("." in name)
