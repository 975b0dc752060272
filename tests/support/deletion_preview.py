"""Compares the JSON of `captf delete` with the resources that exist on a platform before and after the deletion."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

from captf_runtime.objects import Object

#: The ID of each resource on the platform, by its name.
Platform = Mapping[str, str]


def assert_preview_came_true(
    preview: Object, finished: Object, before: Platform, after: Platform, created: Set[tuple[str, str]]
) -> None:
    """Assert that a deletion did what `--dry-run` predicted, and that the command's result says the same.

    Args:
        preview: the output of the dry run.
        finished: the output of the command that deleted the Cluster.
        created: the kind and the name of each load balancer and volume in the workload cluster.
    """
    removed = {name: id_ for name, id_ in before.items() if name not in after}
    assert removed
    assert after.items() <= before.items()

    assert (preview["denied"], preview["holds"], preview["result"]) == ("", [], None)
    assert [one for one in preview["objects"] if one["hold"] or not one["complete"]] == []
    to_destroy = [one for one in preview["objects"] if one["action"] == "destroy"]
    to_retain = [one for one in preview["objects"] if one["action"] == "retain"]
    assert _named(to_destroy, before) == removed
    assert _named(to_retain, before) == after
    assert preview["workload"]["error"] == ""
    assert {(one["kind"], one["name"]) for one in preview["workload"]["objects"]} == created

    result = finished["result"]
    assert _addresses(result["destroyed"]) == _addresses(to_destroy)
    assert _addresses(result["retained"]) == _addresses(to_retain)
    assert result["mayRemain"] == []


def _named(objects: Iterable[Object], platform: Platform) -> Platform:
    """Return the resources that have a name. The others, such as `terraform_data`, exist only in the state.

    A random ID is hidden if it happens to contain a short sensitive value, such as a file mode.
    """
    return {
        one["name"]: platform.get(one["name"], "") if one["id"] == "(sensitive)" else one["id"]
        for obj in objects
        for one in obj["resources"]
        if one["name"]
    }


def _addresses(objects: Iterable[Object]) -> set[tuple[str, str, str]]:
    return {(obj["kind"], obj["name"], one["address"]) for obj in objects for one in obj["resources"]}


def workload_objects() -> list[Object]:
    """Return a LoadBalancer Service and a PersistentVolume. Neither needs a controller or a pod."""
    service = {"type": "LoadBalancer", "ports": [{"port": 80}]}
    volume = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "csi": {"driver": "disk.example.com", "volumeHandle": "vol-42"},
    }
    return [
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": "shop", "namespace": "default"},
            "spec": service,
        },
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "orders"}, "spec": volume},
    ]


#: The argument `created` for a cluster that has `workload_objects`.
CREATED = {("Service", "shop"), ("PersistentVolume", "orders")}
