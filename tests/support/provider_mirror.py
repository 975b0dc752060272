"""The mirror of real providers that `CAPTF_PROVIDER_MIRROR` names."""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from functools import cache
from pathlib import Path

from captf_controllers.runner.state.registries import OPENTOFU_REGISTRY, TERRAFORM_REGISTRY

REGISTRIES = (TERRAFORM_REGISTRY, OPENTOFU_REGISTRY)


@cache
def provider_mirror() -> Path | None:
    """Return a mirror for both runtimes, or None to download the providers from their registries.

    OpenTofu needs each provider under both registries, because the modules of earlier releases name Terraform's.
    """
    if not (named := os.environ.get("CAPTF_PROVIDER_MIRROR")):
        return None
    folder = Path(named).absolute()
    both = Path(tempfile.mkdtemp(prefix="captf-mirror-"))
    atexit.register(shutil.rmtree, both, ignore_errors=True)
    both.chmod(0o755)  # A module may run as another user.
    providers = {
        path.relative_to(folder / host): path for host in REGISTRIES for path in (folder / host).glob("*/*/")
    }
    for name, path in providers.items():
        for host in REGISTRIES:
            shutil.copytree(path, both / host / name, copy_function=os.symlink)
    return both
