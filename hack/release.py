"""Writes a provider release to dist/ in the layout that clusterctl expects.

    make release IMAGE=registry.example/captf-manager:v1.2.3

The files to publish are directly in dist/. A second copy forms a local provider repository, which
`clusterctl --config dist/clusterctl.yaml` uses. The script needs kubectl or kustomize, but no Python package.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path
from typing import Final

from captf_controllers.api.images import is_image_reference

REPOSITORY: Final = Path(__file__).resolve().parent.parent
DIST: Final = REPOSITORY / "dist"
COMPONENTS: Final = "infrastructure-components.yaml"
PROVIDER: Final = "infrastructure-terraform"
#: A semantic version without build metadata, which an image tag cannot contain.
VERSION: Final = re.compile(
    r"v(0|[1-9]\d*)\.(0|[1-9]\d*)\.(?:0|[1-9]\d*)(?:-[0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*)?"
)

#: A line of a template that is replaced by a file in templates/, such as a script that several templates share.
#: With the word `compact`, its comments and empty lines are left out, because some platforms limit user data to 32 KiB.
INCLUDE: Final = re.compile(
    r"^(?P<indentation> *)#include (?P<file>\S+)(?P<compact> compact)?\n", re.MULTILINE
)
_COMMENT_OR_EMPTY_LINE: Final = re.compile(r"^ *(#.*)?\n", re.MULTILINE)

#: The MachineHealthChecks of a template whose workers are a MachineDeployment or a MachinePool.
DEPLOYMENT_CHECKS: Final = ("healthchecks/control-plane", "healthchecks/machinedeployment")
POOL_CHECKS: Final = ("healthchecks/control-plane", "healthchecks/machinepool")
#: Each published cluster template, and the files in templates/ that are concatenated to build it.
TEMPLATES: Final = {
    "cluster-template.yaml": ("identity", "cluster", "machinedeployment", *DEPLOYMENT_CHECKS),
    "cluster-template-machinepool.yaml": ("identity", "cluster", "machinepool", *POOL_CHECKS),
    "cluster-template-topology.yaml": ("identity", "topology"),
    "cluster-template-vms.yaml": (
        "identity",
        "vms/first-boot",
        "vms/cluster",
        "vms/machinedeployment",
        *DEPLOYMENT_CHECKS,
    ),
    "cluster-template-aws.yaml": ("identity", "aws/cluster", "aws/machinedeployment", *DEPLOYMENT_CHECKS),
    "cluster-template-aws-machinepool.yaml": ("identity", "aws/cluster", "aws/machinepool", *POOL_CHECKS),
    "cluster-template-docker.yaml": ("identity", "docker/cluster", "machinedeployment", *DEPLOYMENT_CHECKS),
    "cluster-template-docker-machinepool.yaml": (
        "identity",
        "docker/cluster",
        "docker/machinepool",
        *POOL_CHECKS,
    ),
    "clusterclass-terraform.yaml": ("clusterclass",),
    "clusterclass-terraform-vms.yaml": ("vms/class-first-boot", "vms/class-templates", "vms/class"),
}


class ReleaseError(Exception):
    """The release cannot be written. The message explains what to change."""


def problems(version: str, image: str, metadata: str) -> list[str]:
    """Return the errors in a version and an image reference. `metadata` is the text of metadata.yaml."""
    found = []
    if not (named := VERSION.fullmatch(version)):
        found.append(f"VERSION={version}: must be vMAJOR.MINOR.PATCH, like v0.2.0")
    elif f"- major: {named[1]}\n  minor: {named[2]}\n" not in metadata:
        found.append(
            f"VERSION={version}: metadata.yaml has no release series {named[1]}.{named[2]}; add it there"
        )
    if not is_image_reference(image) or not re.search(r"[:@][^/]+$", image):
        found.append(
            f"IMAGE={image}: must be the manager's image with its tag, like registry.example/captf-manager:v0.2.0"
        )
    return found


def canonical(image: str) -> str:
    """Return the fully qualified form of an image reference, because clusterctl rejects short names."""
    first, slash, _ = image.partition("/")
    if slash and (first == "localhost" or re.search(r"[.:A-Z]", first)):
        return image
    return f"docker.io/{image}" if slash else f"docker.io/library/{image}"


def components(image: str) -> str:
    """Render config/default with this manager image."""
    for program in (["kubectl", "kustomize"], ["kustomize", "build"]):
        if shutil.which(program[0]):
            break
    else:
        raise ReleaseError("needs kubectl or kustomize on the PATH")
    replaced = {"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": canonical(image)}
    DIST.mkdir(exist_ok=True)
    # An overlay leaves the sources unchanged. It is inside dist/ because kustomize accepts only relative paths.
    with tempfile.TemporaryDirectory(dir=DIST) as overlay:
        Path(overlay, "kustomization.yaml").write_text(
            json.dumps(
                {
                    "resources": ["../../config/default"],
                    "patches": [{"target": {"kind": "Deployment"}, "patch": json.dumps([replaced])}],
                }
            )
        )
        done = subprocess.run([*program, overlay], capture_output=True, text=True, check=False)
    if done.returncode:
        raise ReleaseError(f"{' '.join(program)} failed: {done.stderr.strip()}")
    return done.stdout


def template(name: str) -> str:
    """Return the text of a published cluster template."""
    parts = (REPOSITORY / "templates" / f"{part}.yaml" for part in TEMPLATES[name])
    return INCLUDE.sub(_included, "---\n".join(part.read_text(encoding="utf-8") for part in parts))


def _included(line: re.Match[str]) -> str:
    """Return the file that an `#include` line names, with the indentation of that line."""
    text = (REPOSITORY / "templates" / line["file"]).read_text(encoding="utf-8")
    text = INCLUDE.sub(_included, text)
    if line["compact"]:
        text = _COMMENT_OR_EMPTY_LINE.sub("", text)
    return textwrap.indent(text, line["indentation"])


def write(version: str, image: str) -> list[str]:
    """Write the release and return the names of its files."""
    metadata = (REPOSITORY / "metadata.yaml").read_text(encoding="utf-8")
    if found := problems(version, image, metadata):
        raise ReleaseError("\n".join(found))
    files = {COMPONENTS: components(image), "metadata.yaml": metadata}
    files |= {name: template(name) for name in TEMPLATES}
    local = DIST / PROVIDER / version
    shutil.rmtree(local, ignore_errors=True)
    local.mkdir(parents=True)
    for name, text in files.items():
        for folder in (DIST, local):
            (folder / name).write_text(text, encoding="utf-8")
    provider = {
        "name": "terraform",
        "type": "InfrastructureProvider",
        "url": (local / COMPONENTS).as_uri(),
    }
    (DIST / "clusterctl.yaml").write_text(f"providers:\n- {json.dumps(provider)}\n", encoding="utf-8")
    return sorted(files)


def main() -> int:
    """Write the release for the environment variables VERSION and IMAGE, and return the exit status."""
    version, image = os.environ.get("VERSION", ""), os.environ.get("IMAGE", "")
    try:
        names = write(version, image)
    except ReleaseError as error:
        print(error, file=sys.stderr)
        return 1
    print(f"{version} is in dist/: {', '.join(names)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
