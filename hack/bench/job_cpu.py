"""Compares the CPU time of a Job with that of the bare Terraform commands, with the real AWS provider and a mock.

The module is `examples/modules/aws/cluster`. A Job stores its state through its sidecar in a fake API server, and the
bare commands use a local file. The CPU time includes the runner, the sidecar, the runtime and the provider, but not the
servers. The exit status is 1 if a Job misses its target.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from captf_controllers.inputs.rendering import MAIN_FILE, TFVARS_FILE, render
from captf_controllers.localenv.environment import MODULES, find_runtime
from hack.aws_provider import providers
from hack.mock_aws import mock_aws
from hack.sidecar_api import BACKEND_FLAGS, serve_state_file

#: The most CPU time of a first apply and of a drift check that finds nothing, relative to the bare commands.
TARGETS = {"apply": 1.6, "drift": 1.15}

_RUNNER = (sys.executable, "-m", "captf_controllers.runner")
_INPUTS = {
    "captf_contract": "v1alpha1",
    "captf_cluster": {"name": "bench", "namespace": "bench"},
    "captf_object": {"kind": "TerraformCluster", "name": "bench", "namespace": "bench"},
    "captf_tags": {f"captf.io/{key}": "bench" for key in ("cluster", "namespace", "kind", "name")},
    "control_plane_endpoint": None,
    "kubernetes_version": None,
    "control_plane_initialized": False,
    "cluster_network": None,
}
_VARIABLES = {"region": "eu-west-1", "account": "123456789012"}
#: The command that a user of plain Terraform runs after `init`, for each operation of a Job.
_BARE = {"apply": ("apply", "-auto-approve"), "drift": ("plan",), "destroy": ("destroy", "-auto-approve")}


class Module:
    """The module in the file layout of a Job's pod. Each run starts with an empty working directory, as a pod does."""

    def __init__(self, folder: Path, mirror: Path, credentials: Mapping[str, str]) -> None:
        self._folder, self._mirror, self._runtime = folder, mirror, find_runtime()
        self._config, self._work = folder / "config", folder / "work"
        self._environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "CHECKPOINT_DISABLE": "1",
            "CAPTF_SIDECAR": str(folder / "sidecar.json"),
            **credentials,
        }
        shutil.copytree(MODULES / "aws" / "cluster", folder / "module")
        files = render("cluster", _INPUTS, _VARIABLES)
        backend = {"terraform": {"backend": {"local": {"path": str(folder / "state")}}}}
        self._config.mkdir()
        (self._config / MAIN_FILE).write_text(json.dumps(json.loads(files.main) | backend))
        (self._config / TFVARS_FILE).write_bytes(files.tfvars)
        (folder / "key").write_bytes(os.urandom(32))

    def run_job(self, operation: str) -> tuple[float, list[str]]:
        """Run the runner as a TerraformCluster's Job does. Return its CPU seconds and its steps."""
        shutil.rmtree(self._work, ignore_errors=True)
        result = self._folder / "result"
        flags = {
            "op": operation,
            "bin": self._runtime,
            "module": self._folder / "module",
            "providers": self._mirror,
            "workdir": self._work,
            "config": self._config,
            "result": result,
            "plan-key-file": self._folder / "key",
            "guard-deletes": "true",
        }
        state = self._folder / "state"
        if state.exists():
            flags["state-lineage"] = json.loads(state.read_bytes())["lineage"]
        arguments = [*BACKEND_FLAGS, *(f"--{name}={value}" for name, value in flags.items())]
        Path(self._environment["CAPTF_SIDECAR"]).unlink(missing_ok=True)
        with serve_state_file(state) as access:
            before = _children_cpu_seconds()
            with subprocess.Popen(
                [*_RUNNER, "sidecar", *arguments], env=self._environment | access
            ) as sidecar:
                try:
                    self._run([*_RUNNER, "run", *arguments], self._folder)
                finally:
                    sidecar.terminate()
            seconds = _children_cpu_seconds() - before
        return seconds, [step["name"] for step in json.loads(result.read_bytes())["steps"]]

    def run_bare(self, operation: str) -> float:
        """Run `init` and the one command that corresponds to a Job's operation. Return their CPU seconds."""
        shutil.rmtree(self._work, ignore_errors=True)
        root = shutil.copytree(self._config, self._work / "root")
        before = _children_cpu_seconds()
        for words in (("init", f"-plugin-dir={self._mirror}"), _BARE[operation]):
            self._run([str(self._runtime), *words, "-input=false"], root)
        return _children_cpu_seconds() - before

    def _run(self, command: Sequence[str], directory: Path) -> None:
        done = subprocess.run(command, cwd=directory, env=self._environment, capture_output=True, text=True)
        if done.returncode:
            raise click.ClickException(f"{' '.join(command)} failed:\n{done.stderr}")


def _children_cpu_seconds() -> float:
    """Return the CPU time of the child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _measure(mirror: Path, credentials: Mapping[str, str]) -> dict[str, tuple[float, list[str], float]]:
    """Run each operation as a Job and bare. Return the Job's CPU seconds and steps, and the bare CPU seconds."""
    with TemporaryDirectory() as folder:
        module = Module(Path(folder), mirror, credentials)
        jobs = {operation: module.run_job(operation) for operation in _BARE}
        return {operation: (*jobs[operation], module.run_bare(operation)) for operation in _BARE}


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option(
    "--repeat", type=click.IntRange(1), default=3, help="Runs of each operation. The medians count."
)
def main(repeat: int) -> None:
    mirror = providers()
    if mirror is None:
        raise click.ClickException(
            "The benchmark needs Linux on x86-64, for which the AWS provider is pinned."
        )
    click.echo(
        "| Operation | Steps of the Job | Job (CPU s) | Bare (CPU s) | Ratio |\n| --- | --- | ---: | ---: | ---: |"
    )
    with mock_aws() as credentials:
        runs = [_measure(mirror, credentials) for _ in range(repeat)]
    ratios = {}
    for operation in _BARE:
        job, steps, bare = zip(*(run[operation] for run in runs), strict=True)
        ratios[operation] = ratio = median(job) / median(bare)
        names = ", ".join(max(steps, key=len))
        click.echo(f"| {operation} | {names} | {median(job):.1f} | {median(bare):.1f} | {ratio:.2f} |")
    for operation, target in TARGETS.items():
        verdict = "met" if ratios[operation] <= target else "MISSED"
        click.echo(f"{verdict}: {operation} ratio {ratios[operation]:.2f}, target: at most {target}")
    sys.exit(any(ratios[operation] > target for operation, target in TARGETS.items()))


if __name__ == "__main__":
    main()
