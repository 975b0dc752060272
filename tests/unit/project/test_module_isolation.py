"""No manifest that the project ships gives a module the Job's token."""

from __future__ import annotations

import re

import pytest
from tests.support.paths import REPOSITORY
from tests.support.templates import substitute

#: A cluster's settings for Jobs also apply to its machines and pools.
CLUSTER = re.compile(r"(?m)^kind: TerraformCluster(Template)?$")
#: The manifests in the YAML files and in the code blocks of the pages.
CLUSTERS = [
    pytest.param(document, id=str(path.relative_to(REPOSITORY)))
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


@pytest.mark.parametrize("manifest", CLUSTERS)
def test_cluster_keeps_the_token_from_its_modules(manifest: str) -> None:
    (cluster,) = substitute(manifest, {})
    spec = cluster["spec"].get("template", cluster)["spec"]
    assert spec["jobs"]["automountServiceAccountToken"] is False
