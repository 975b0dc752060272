"""The tutorial's file, with the values for libvirt that the end-to-end scenario replaces."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml
from tests.e2e.cluster import run
from tests.e2e.tutorial import COMMANDS, KEY, tutorial_objects
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_controllers.capi.vms_class import cluster_warnings


@pytest.mark.parametrize("role", ["cluster", "machine"])
def test_libvirt_modules_declare_the_variables_that_the_tutorial_sets(role: str, tmp_path: Path) -> None:
    (platform,) = re.findall(r"PLATFORM=(\w+)", COMMANDS.management)
    cluster = tutorial_objects(tmp_path, KEY, "v1.36.0")["Cluster"]
    values = {each["name"]: each["value"] for each in cluster["spec"]["topology"]["variables"]}
    source = "".join(
        path.read_text() for path in (REPOSITORY / "examples/modules" / platform / role).glob("*.tf")
    )
    assert set(values[f"{role}Variables"]) <= set(re.findall(r'variable "(\w+)"', source))


def test_file_contains_the_unchanged_manifest_of_the_network_plugin(tmp_path: Path) -> None:
    plugin = "---\nscript: |\n  echo $HOME `id` \\\n\nEND\n---\nkind: DaemonSet\n"
    objects = tutorial_objects(tmp_path, KEY, "v1.36.0", plugin)
    assert list(objects["ConfigMap"]["data"].values()) == [plugin]
    reference = {"kind": "ConfigMap", "name": objects["ConfigMap"]["metadata"]["name"]}
    assert objects["ClusterResourceSet"]["spec"]["resources"] == [reference]


def test_cilium_recipe_puts_the_output_of_helm_into_the_file(tmp_path: Path) -> None:
    recipe = runbooks_of(REPOSITORY / "docs/recipes.md")["cilium-manifest"]
    before, _, after = re.split(r"(?m)^(.*curl.*\n)", COMMANDS.write)
    config_map = before.rpartition("---\n")[2]
    helm = 'helm() { echo ---; printf "%s\\n" "$@"; }'
    written = yaml.safe_load(run("bash", "-euc", f"{helm}\ncat <<END\n{config_map}{recipe}{after}"))
    manifest = written["data"]["plugin.yaml"]
    assert manifest.startswith("---\ntemplate\n")
    assert manifest.endswith("hubble.enabled=false\n")

    cluster = tutorial_objects(tmp_path, KEY, "v1.36.0")["Cluster"]
    values = {each["name"]: each["value"] for each in cluster["spec"]["topology"]["variables"]}
    assert f"k8sServiceHost={values['virtualIP']['address']}," in manifest


def test_cluster_gets_no_warning(tmp_path: Path) -> None:
    assert cluster_warnings(tutorial_objects(tmp_path, KEY, "v1.36.0")["Cluster"]) == []
