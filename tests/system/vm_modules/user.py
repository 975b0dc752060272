"""A user who follows a page of the manual with the shipped VM modules: their shell and their installation."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import REPOSITORY
from tests.system.cloud import Cloud
from tests.system.installation import Installation
from tests.system.tenant import Tenant

from captf_controllers.localenv.environment import MODULES, find_runtime
from captf_controllers.localenv.manifests import CLUSTER_IMAGE, MACHINE_IMAGE
from captf_runtime.testing.programs import require


@dataclass
class User:
    """A user in a folder that is their home and has the examples of a checkout."""

    folder: Path

    def __post_init__(self) -> None:
        self.folder.mkdir()
        (self.folder / "examples").symlink_to(REPOSITORY / "examples")

    def run(self, script: str) -> str:
        """Run a script, assert that it succeeds, and return its output."""
        environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{require('kubectl').parent}:{os.environ['PATH']}",
            "XDG_STATE_HOME": str(self.folder),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            "KUBECACHEDIR": str(self.folder / "cache"),
            "CLUSTERCTL_DISABLE_VERSIONCHECK": "true",
        }
        command = ["bash", "-euc", script]
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def installation(
        self,
        platform: str,
        mirror: Path | None,
        runtime: Path | None,
        images: tuple[str, str] = (CLUSTER_IMAGE, MACHINE_IMAGE),
    ) -> Iterator[Tenant]:
        """Run CAPTF with a platform's cluster and machine module, and yield the namespace `default`."""
        cluster, machine = images
        with Installation(
            runtime=find_runtime(),
            modules={cluster: MODULES / platform / "cluster", machine: MODULES / platform / "machine"},
            providers={machine: mirror} if mirror else {},
            runtimes={machine: runtime} if runtime else {},
        ) as local_env:
            local_env.start_manager()
            (self.folder / "kubeconfig").symlink_to(local_env.kubeconfig)
            yield Tenant(local_env, "default", Cloud(self.folder / "cloud"))
