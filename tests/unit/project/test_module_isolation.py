"""No manifest that the project ships gives a module the Job's token."""

from __future__ import annotations

import re

import pytest
from tests.support.paths import REPOSITORY
from tests.support.templates import substitute

#: A cluster's settings for Jobs also apply to its machines and pools.
CLUSTER = re.compile(r"(?m)^kind: TerraformCluster(Template)?$")
SAMPLES = REPOSITORY / "config/samples"
#: The manifests in the YAML files and in the code blocks of the pages.
CLUSTERS = [
    pytest.param(
        document, path.is_relative_to(SAMPLES) or path.suffix == ".md", id=str(path.relative_to(REPOSITORY))
    )
    for pattern in (
        "config/**/*.yaml",
        "templates/**/*.yaml",
        "examples/**/*.yaml",
        "examples/**/*.md",
        "docs/**/*.md",
        "README.md",
    )
    for path in sorted(REPOSITORY.glob(pattern))
    for document in re.split(r"(?m)^(?:---|```\w*)$", path.read_text())
    if CLUSTER.search(document)
]


@pytest.mark.parametrize(("manifest", "is_sample"), CLUSTERS)
def test_cluster_keeps_the_token_from_its_modules(manifest: str, is_sample: bool) -> None:
    """A template sets the field, because an object that was applied with the token would otherwise keep it."""
    (cluster,) = substitute(manifest, {})
    spec = cluster["spec"].get("template", cluster)["spec"]
    token = spec.get("jobs", {}).get("automountServiceAccountToken")
    assert token is False or (is_sample and token is None)
