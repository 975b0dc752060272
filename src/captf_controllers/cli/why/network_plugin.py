"""The finding of ``captf why`` about Nodes without a network plugin.

A ClusterResourceSet reports success even if a ConfigMap that it names does not exist, so this module reads them.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.capi.node_health import node_name, owner_condition, unhealthy_node
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import Finding
from captf_controllers.json_paths import at, list_at, text_at
from captf_controllers.status.conditions import legible
from captf_controllers.text import join_limited
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind, Object, labels_of, name_of
from captf_runtime.objects.selectors import selector_from

RESOURCE_SET: Final = Kind("addons.cluster.x-k8s.io", "v1beta2", "ClusterResourceSet", "clusterresourcesets")
#: The kubelet puts this reason into the message of the Node's Ready condition, which Cluster API copies to the Machine.
_NO_PLUGIN: Final = "NetworkPluginNotReady"
_SOURCES: Final = {kind.kind: kind for kind in (CONFIG_MAP, SECRET)}


def missing_network_plugin(inspection: Inspection, machines: Iterable[Object]) -> Iterator[Finding]:
    """Yield one finding if the Node of one of these Machines has no network plugin."""
    waiting = {
        node_name(machine): node.since
        for machine in machines
        if (node := unhealthy_node(machine)) and _NO_PLUGIN in text_at(node.condition, "message")
    }
    if not waiting:
        return
    names = join_limited(sorted(waiting), 200)
    cluster = shlex.quote(inspection.cluster_name)
    yield Finding(
        _NO_PLUGIN,
        f"Node {names} has no network plugin"
        if len(waiting) == 1
        else f"Nodes {names} have no network plugin",
        "\n".join(
            (
                "A new Node is not Ready until the plugin's pod has started on it. If that takes too long, a "
                "MachineHealthCheck replaces the Machine.",
                *map(legible, _resource_set_problems(inspection)),
            )
        ),
        since=min(waiting.values()),
        ends="a network plugin, such as Flannel or Cilium, runs on each Node",
        options=(
            RecoveryOption(
                "see whether the plugin's pods exist and run",
                (
                    f"clusterctl get kubeconfig {cluster} -n {inspection.namespace} >{cluster}.kubeconfig",
                    f"kubectl --kubeconfig {cluster}.kubeconfig get pods --all-namespaces -o wide",
                ),
            ),
        ),
    )


def _resource_set_problems(inspection: Inspection) -> Iterator[str]:
    if inspection.owners.cluster is None:
        return
    try:
        resource_sets = inspection.client.list(RESOURCE_SET, inspection.namespace).items
    except (Forbidden, NotFound):
        return
    selecting = [one for one in resource_sets if _selects(one, inspection.owners.cluster)]
    if not selecting:
        yield (
            f"No ClusterResourceSet selects Cluster {inspection.cluster_name}. "
            "Add one with the plugin's manifest, or install a plugin in another way."
        )
    for resource_set in selecting:
        subject = f"ClusterResourceSet {name_of(resource_set)}"
        for reference in list_at(resource_set, "spec", "resources"):
            if problem := _source_problem(inspection, reference):
                yield f"{subject} names {reference['kind']} {reference['name']}, which {problem}."
        if (applied := owner_condition(resource_set, "ResourcesApplied")).get("status") == "False":
            yield f"{subject} is not applied: {applied.get('message') or applied.get('reason')}"


def _selects(resource_set: Object, cluster: Object) -> bool:
    with suppress(ValueError):
        # Cluster API treats an empty selector as one that matches nothing.
        if selector := at(resource_set, "spec", "clusterSelector"):
            return selector_from(selector).matches(labels_of(cluster))
    return False


def _source_problem(inspection: Inspection, reference: Object) -> str:
    try:
        source = inspection.client.get(_SOURCES[reference["kind"]], reference["name"], inspection.namespace)
    except Forbidden:
        return ""
    except NotFound:
        return "does not exist"
    return "" if any(text.strip() for text in (source.get("data") or {}).values()) else "is empty"
