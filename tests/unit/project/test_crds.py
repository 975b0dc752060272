"""The generated CustomResourceDefinitions."""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Any

import pytest
import yaml
from hack.manifests import crds

from captf_controllers.api.kinds import ALL_KINDS

BY_KIND = {definition["spec"]["names"]["kind"]: definition for definition in crds.definitions()}


def test_generated_files_are_up_to_date() -> None:
    assert crds.main(["--check"]) == 0


def test_check_reports_modified_and_stale_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(crds, "DIRECTORY", tmp_path)
    monkeypatch.setattr(crds, "files", functools.cache(crds.files))
    assert crds.main([]) == 0
    assert crds.main(["--check"]) == 0
    next(iter(tmp_path.glob("*terraformplans.yaml"))).write_text("kind: x\n", encoding="utf-8")
    (tmp_path / "old.yaml").write_text("kind: x\n", encoding="utf-8")
    assert crds.main(["--check"]) == 1
    errors = capsys.readouterr().err
    assert "terraformplans.yaml" in errors
    assert "old.yaml" in errors
    assert crds.main([]) == 0
    assert crds.main(["--check"]) == 0
    assert not (tmp_path / "old.yaml").exists()
    listed = yaml.safe_load((tmp_path / "kustomization.yaml").read_text(encoding="utf-8"))["resources"]
    assert len(listed) == 9


@pytest.mark.parametrize(
    ("kind", "plural", "short", "scope", "status"),
    [
        ("TerraformCluster", "terraformclusters", "tfc", "Namespaced", True),
        ("TerraformMachine", "terraformmachines", "tfm", "Namespaced", True),
        ("TerraformMachinePool", "terraformmachinepools", "tfmp", "Namespaced", True),
        ("TerraformClusterTemplate", "terraformclustertemplates", "tfct", "Namespaced", False),
        ("TerraformMachineTemplate", "terraformmachinetemplates", "tfmt", "Namespaced", True),
        ("TerraformMachinePoolTemplate", "terraformmachinepooltemplates", "tfmpt", "Namespaced", False),
        ("TerraformClusterIdentity", "terraformclusteridentities", "tfci", "Cluster", True),
        ("TerraformPlan", "terraformplans", "tfplan", "Namespaced", True),
    ],
)
def test_names_scope_and_labels(kind: str, plural: str, short: str, scope: str, status: bool) -> None:
    definition = BY_KIND[kind]
    names = definition["spec"]["names"]
    assert (names["plural"], names["shortNames"], names["categories"]) == (plural, [short], ["cluster-api"])
    assert definition["spec"]["scope"] == scope
    version = definition["spec"]["versions"][0]
    assert (version["name"], version["served"], version["storage"]) == ("v1alpha1", True, True)
    assert ("subresources" in version) is status
    assert ("status" in version["schema"]["openAPIV3Schema"]["properties"]) is status
    labels = definition["metadata"]["labels"]
    assert labels["cluster.x-k8s.io/v1beta2"] == "v1alpha1"
    assert labels["clusterctl.cluster.x-k8s.io"] == "", "clusterctl moves only labeled kinds"
    assert ("clusterctl.cluster.x-k8s.io/move-hierarchy" in labels) is (kind == "TerraformClusterIdentity")


def test_every_kind_has_a_crd() -> None:
    assert sorted(BY_KIND) == sorted(kind.kind for kind in ALL_KINDS)


@pytest.mark.parametrize(
    ("kind", "columns"),
    [
        ("TerraformCluster", "Cluster Ready Provisioned Endpoint Image* InputsApplied Age Progress*"),
        (
            "TerraformMachine",
            "Cluster Machine Ready Provisioned ProviderID Image* InputsApplied Age Progress*",
        ),
        ("TerraformMachinePool", "Cluster MachinePool Replicas Outdated Ready InputsApplied Age Progress*"),
        ("TerraformClusterTemplate", "Image Age"),
        ("TerraformMachineTemplate", "Image Age"),
        ("TerraformMachinePoolTemplate", "Image Age"),
        ("TerraformClusterIdentity", "Secret Namespace Ready Age"),
        ("TerraformPlan", "Target Reason Phase Create Update Replace Delete Approved Age"),
    ],
)
def test_printer_columns(kind: str, columns: str) -> None:
    found = BY_KIND[kind]["spec"]["versions"][0]["additionalPrinterColumns"]
    assert " ".join(column["name"] + "*" * column.get("priority", 0) for column in found) == columns


def test_only_the_observed_generation_has_a_default() -> None:
    for crd in crds.definitions():
        parts = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]
        if status := parts.get("status"):
            assert (status.pop("default"), status["properties"]["observedGeneration"].pop("default")) == (
                {},
                -1,
            )
        assert "'default'" not in repr(crd)


def test_every_field_of_a_spec_is_described() -> None:
    def undescribed(schema: dict[str, Any], path: str) -> list[str]:
        found = [] if "description" in schema else [path]
        for name, part in schema.get("properties", {}).items():
            found += undescribed(part, f"{path}.{name}")
        if "properties" in schema.get("items", {}):
            found += undescribed(schema["items"], f"{path}[]")
        return found

    for kind, definition in BY_KIND.items():
        properties = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]
        for part in ("spec", "status"):
            if part in properties:
                assert undescribed(properties[part], f"{kind}.{part}") == []
