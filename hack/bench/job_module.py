"""Runs the operations of a module as a Job does or with the bare commands, and measures them."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from captf_controllers.contract.rendering import MAIN_FILE, TFVARS_FILE, render
from captf_controllers.runner.missing.verification import PodCredentials
from captf_controllers.runner.protocol.request import Request, encode_request
from captf_controllers.runner.protocol.verification import OTHER_PROVIDERS, REQUEST_FILE
from captf_controllers.runner.terraform.workspace import drop_checksums
from hack.bench.process_tree import Usage, measure_descendants
from hack.sidecar_api import STATE_FIELDS, serve_state_file

#: The command that a user of plain Terraform runs after `init`, for each operation of a Job.
BARE_COMMANDS = {
    "apply": ("apply", "-auto-approve"),
    "drift": ("plan",),
    "destroy": ("destroy", "-auto-approve"),
}
#: The environment variables with which the runner saves CPU time.
_RUNNER_SETTINGS = {"TF_DISABLE_PLUGIN_TLS": "1", "TF_LOG_SDK": "off", "TF_LOG_SDK_FRAMEWORK": "off"}


def _inputs(name: str) -> dict[str, object]:
    return {
        "captf_contract": "v1alpha1",
        "captf_cluster": {"name": name, "namespace": "bench"},
        "captf_object": {"kind": "TerraformCluster", "name": name, "namespace": "bench"},
        "captf_tags": {f"captf.io/{key}": name for key in ("cluster", "namespace", "kind", "name")},
        "control_plane_endpoint": None,
        "kubernetes_version": None,
        "control_plane_initialized": False,
        "cluster_network": None,
    }


class Image(NamedTuple):
    """The parts of a module image: a cluster module, a provider mirror, and Terraform or OpenTofu."""

    module: Path
    mirror: Path
    runtime: Path


class Module:
    """One cluster, named after its folder, in the file layout of a Job's pod.

    Each run starts with an empty working directory, as a pod does.
    """

    def __init__(
        self, folder: Path, image: Image, variables: Mapping[str, str], credentials: Mapping[str, str]
    ) -> None:
        self._folder = folder
        self._mirror = image.mirror
        self._runtime = image.runtime
        self._config = folder / "config"
        self._work = folder / "work"
        self._environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "CHECKPOINT_DISABLE": "1",
            "CAPTF_SIDECAR": str(folder / "sidecar.json"),
            **credentials,
        }
        shutil.copytree(image.module, folder / "module")
        files = render("cluster", _inputs(folder.name), variables)
        backend = {"terraform": {"backend": {"local": {"path": str(folder / "state")}}}}
        self._config.mkdir()
        (self._config / MAIN_FILE).write_text(json.dumps(json.loads(files.main) | backend))
        (self._config / TFVARS_FILE).write_bytes(files.tfvars)

    def run_job(self, runner: str, operation: str) -> tuple[Usage, list[str]]:
        """Run a static runner as a TerraformMachine's Job does. Return its usage and its steps."""
        shutil.rmtree(self._work, ignore_errors=True)
        result = self._folder / "result"
        state = self._folder / "state"
        settings = Request(
            operation,
            command=[str(self._runtime)],
            module=str(self._folder / "module"),
            providers=str(self._mirror),
            workdir=str(self._work),
            config=str(self._config),
            state_lineage=json.loads(state.read_bytes())["lineage"] if state.exists() else "",
            **STATE_FIELDS,
        )
        self._environment["CAPTF_RESULT"] = str(result)
        tested = {OTHER_PROVIDERS: ("bench", PodCredentials({}, {}, (), {}).fingerprint("bench"))}
        request = {"salt": "bench", "tested": tested, "has_resources": operation != "apply"}
        (self._config / REQUEST_FILE).write_text(json.dumps(request))
        arguments = [encode_request(settings)]
        Path(self._environment["CAPTF_SIDECAR"]).unlink(missing_ok=True)
        with (
            serve_state_file(state) as access,
            measure_descendants(self._runtime.name, "terraform-provider-") as usage,
            subprocess.Popen([runner, "sidecar", *arguments], env=self._environment | access) as sidecar,
        ):
            try:
                self._run([runner, "run", *arguments], self._folder)
            finally:
                sidecar.terminate()
        document = json.loads(result.read_bytes())
        return usage, [name for name, *_ in document["steps"]]

    def run_bare(self, operation: str, *, tuned: bool = False) -> Usage:
        """Run `init` and the one command that corresponds to a Job's operation.

        Args:
            tuned: use the runner's settings that are also open to a user of plain Terraform.
        """
        shutil.rmtree(self._work, ignore_errors=True)
        root = shutil.copytree(self._config, self._work / "root")
        settings = _RUNNER_SETTINGS if tuned else {}
        with measure_descendants() as usage:
            self._run(
                [str(self._runtime), "init", f"-plugin-dir={self._mirror}", "-input=false"], root, **settings
            )
            if tuned:
                drop_checksums(root)
            self._run([str(self._runtime), *BARE_COMMANDS[operation], "-input=false"], root, **settings)
        return usage

    def warm_up(self) -> None:
        """Read the programs into the page cache, for which one run would pay."""
        root = shutil.copytree(self._config, self._work / "root")
        self._run([str(self._runtime), "init", f"-plugin-dir={self._mirror}"], root)

    def reset(self) -> None:
        """Remove what a destroy has left, so that the next apply is a first apply."""
        (self._folder / "state").unlink(missing_ok=True)

    def _run(self, command: Sequence[str], directory: Path, **settings: str) -> None:
        environment = self._environment | settings
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)
        if done.returncode:
            raise click.ClickException(f"{' '.join(command)} failed:\n{done.stderr}")
