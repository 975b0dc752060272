"""The ClusterClass `terraform-vms` shares its scripts with the flavor. tests/e2e checks its variables and patches."""

from __future__ import annotations

from tests.support.templates import bootstrap_configs, by_kind


def test_class_has_the_scripts_and_the_provider_ids_of_the_flavor() -> None:
    of_class = by_kind("clusterclass-terraform-vms.yaml")
    control_plane, workers = bootstrap_configs()
    scripts = of_class["Secret"]["stringData"]
    of_flavor = by_kind("cluster-template-vms.yaml")["Secret"]["stringData"]
    assert scripts["script"] == of_flavor["script"]
    assert scripts["dual-stack"] == of_flavor["dual-stack"]
    assert scripts["virtual-ip"] == control_plane["files"][-1]["content"]
    config = of_class["KubeadmControlPlaneTemplate"]["spec"]["template"]["spec"]["kubeadmConfigSpec"]
    assert config["initConfiguration"] == control_plane["initConfiguration"]
    assert config["joinConfiguration"] == control_plane["joinConfiguration"]
    config = of_class["KubeadmConfigTemplate"]["spec"]["template"]["spec"]
    assert config["joinConfiguration"] == workers["joinConfiguration"]


def test_stateful_differs_from_workers_only_in_the_checks_of_ready() -> None:
    spec = by_kind("clusterclass-terraform-vms.yaml")["ClusterClass"]["spec"]
    workers, stateful = spec["workers"]["machineDeployments"]
    removed = workers["healthCheck"]["checks"].pop("unhealthyNodeConditions")
    assert {condition["type"] for condition in removed} == {"Ready"}
    assert stateful == workers | {"class": "stateful"}


def test_every_patch_of_workers_also_selects_stateful() -> None:
    patches = by_kind("clusterclass-terraform-vms.yaml")["ClusterClass"]["spec"]["patches"]
    selected = [
        (patch["name"], classes["names"])
        for patch in patches
        for definition in patch["definitions"]
        if (classes := definition["selector"]["matchResources"].get("machineDeploymentClass"))
    ]
    assert selected
    assert [name for name, classes in selected if classes != ["workers", "stateful"]] == []
    assert "machineDeployment.class" not in str(patches), "a change of the class would replace the machines"
