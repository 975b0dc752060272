"""Builds the images of the Docker modules. They contain a runtime and the provider, so Jobs download nothing."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_runtime.testing import programs
from hack import conda
from hack.images import Builder
from hack.release import REPOSITORY

MODULES = REPOSITORY / "examples" / "modules" / "docker"
#: The template variable for the image of each role.
VARIABLES = {
    "cluster": "CLUSTER_MODULE_IMAGE",
    "machine": "MACHINE_MODULE_IMAGE",
    "machinepool": "MACHINE_POOL_MODULE_IMAGE",
}
PROVIDER = "terraform-provider-docker-4.2.0-h520bb56_0.conda"
PROVIDER_SHA256 = "78877e364ac9cd2828a773269bb9dae8df09953395e33439764dbf10963f8dd8"

#: The start of the Dockerfile for amd64, with pinned binaries from conda-forge. They need a C library.
FROM_CONDA = """\
FROM debian:bookworm-slim
COPY tools/ /captf/
"""
#: The start of the Dockerfile for other architectures. The build downloads the provider from its registry.
FROM_REGISTRY = """\
FROM docker.io/hashicorp/terraform:1.11 AS terraform
WORKDIR /work
COPY module/common.tf ./
RUN sed -i 's/~> 4.2/4.2.0/' common.tf && terraform init -input=false

FROM debian:bookworm-slim
COPY --from=terraform /bin/terraform /captf/runtime
COPY --from=terraform /work/.terraform/providers /captf/providers
"""
#: The module is copied last, so the images of all roles share their large layers.
MODULE = """\
COPY module/ /captf/module/
LABEL io.captf.contract="v1alpha1" io.captf.role="{role}"
USER 65532:65532
"""


def build_modules(builder: Builder, architecture: str) -> Iterator[tuple[str, str]]:
    """Build the image of each module, and yield its template variable and its reference."""
    with TemporaryDirectory() as scratch:
        context, start = Path(scratch), FROM_REGISTRY
        if architecture == "amd64":
            start = FROM_CONDA
            (context / "tools").mkdir()
            shutil.copy(_opentofu(), context / "tools/runtime")
            copy_provider(context / "tools/providers")
        for role, variable in VARIABLES.items():
            shutil.rmtree(context / "module", ignore_errors=True)
            shutil.copytree(
                MODULES / role, context / "module", ignore=shutil.ignore_patterns(".*", "*.tfstate*")
            )
            (context / "Dockerfile").write_text(start + MODULE.format(role=role))
            # Jobs run as another user, whatever the umask of this checkout is.
            for path in context.rglob("*"):
                path.chmod(0o755 if path.stat().st_mode & 0o100 else 0o644)
            yield variable, builder.build(context, f"captf-docker-{role}")


def copy_provider(mirror: Path) -> None:
    """Create a filesystem mirror with the Docker provider for Linux on amd64."""
    plugins = conda.extract("linux-64", PROVIDER, PROVIDER_SHA256, "plugins")
    # The package has the provider under its former namespace.
    shutil.copytree(plugins / "registry.terraform.io/hashicorp", mirror / "registry.terraform.io/kreuzwerker")


def _opentofu() -> Path:
    [build] = (build for spec, build in programs.locked()["linux-64"].items() if spec.startswith("opentofu"))
    return conda.extract("linux-64", build.file, build.sha256, "bin") / "tofu"


if __name__ == "__main__":
    # CI fills the download cache with this before it runs the quick start without a network.
    with TemporaryDirectory() as mirror:
        _opentofu()
        copy_provider(Path(mirror))
