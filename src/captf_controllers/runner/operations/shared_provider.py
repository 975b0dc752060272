"""Saves most of a check's CPU time by starting a large provider once per command, instead of letting Terraform do it.

Terraform hashes a provider in `init`, and starts it three times in `plan`. With `TF_REATTACH_PROVIDERS` it neither
installs nor starts the provider, and connects to the runner's process each time. All configurations of the provider
would then share that process, and the last one would win. A check could read another region.

A Job therefore shares a process only if its image and its node meet these conditions:

- No `provider` block has an `alias`, and all `provider` blocks are in one module. Blocks in comments count too.
- That module and the modules that it calls have all the resources and data sources. Only that module calls provider
  functions.
- The image's other providers are all in `WITHOUT_PROGRAMS`.
- The image has the provider in one version and for one platform, and its binary has at least `MIN_PROVIDER_BYTES`.
- The runtime is the Linux binary of Terraform or OpenTofu, not a script that starts it.
- The node allows signals within a container, without which the process could not be ended.

Guarantees:

- Only a refresh or a drift check with unchanged settings shares a process.
- The provider has one configuration in the module tree and in the state. Each command gets a new process, so no
  process is configured twice.
- No other provider of the image can run a program. A nested Terraform would inherit the variable, and would
  configure the process again.
- The process has the environment and the working directory that Terraform would give it, and ends with its command.
  Its output is discarded. Terraform would show that output only after a crash or in a debug log.
- The first process starts before `init`. If it does not listen, the check runs only in the ordinary way.
- After a failed command or a newly missing resource, the check is repeated in the ordinary way. Only that
  result counts.
"""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from captf_controllers.json_paths import list_at, text_at
from captf_controllers.runner.operations.checks import is_command_error
from captf_controllers.runner.operations.commands import Run
from captf_controllers.runner.plan.provider_table import WITHOUT_PROGRAMS
from captf_controllers.runner.plan.refresh_result import State
from captf_controllers.runner.report.document import Failure
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.terraform.layout import is_plain_runtime
from captf_controllers.runner.terraform.process import Companion
from captf_controllers.runner.terraform.provider_blocks import configuring_module
from captf_controllers.runner.terraform.runtime import Runtime
from captf_controllers.runner.terraform.workspace import installed_modules

#: A smaller provider gains too little. The checks of the libvirt module, whose provider has 23 MiB, did not gain.
MIN_PROVIDER_BYTES = 64 << 20
#: The seconds in which the provider must listen, as in Terraform. Source: `StartTimeout` in hashicorp/go-plugin.
START_SECONDS = 60.0

_REATTACH = "TF_REATTACH_PROVIDERS"
# Source: `Handshake` in Terraform's internal/plugin/serve.go, and `Client.Start` and `Serve` in hashicorp/go-plugin.
_HANDSHAKE = {
    "TF_PLUGIN_MAGIC_COOKIE": "d602bf8f470bc67ca7faa0386276bbdd4330efaf76d1a219cb4d6991ca9872b2",
    "PLUGIN_PROTOCOL_VERSIONS": "5,6",
}
# Terraform attaches without TLS, so a TCP port would be open to the other containers of the pod.
_LISTENING = re.compile(r"1\|(?P<protocol>[56])\|unix\|(?P<socket>[^|]+)\|grpc\|?")


class _Provider(NamedTuple):
    """A provider of the image, and the address of its only configuration in the state."""

    source: str
    program: Path
    configuration: str


def check_with_shared_provider(run: Run, check: Callable[[Run], bool]) -> bool:
    """Run `init` and `check` with a shared provider process. Return False if both must run in the ordinary way.

    Raises:
        Failure: the check was interrupted, or failed for a reason that does not involve the provider.
    """
    runtime, provider = run.runtime, _choose(run)
    if provider is None or provider.configuration != _proven_configuration(runtime, provider):
        return False
    if (first := _start(runtime, provider)) is None:
        run.log.info("not sharing a provider process, because it did not start", provider=provider.source)
        return False
    unused = [first]
    try:
        run.backend.initialise()
        run.log.info("sharing one provider process per command", provider=provider.source)
        runtime.shared_provider = lambda: unused.pop() if unused else _start(runtime, provider)
        if check(run):
            return True
        reason = "a resource was not found"
    except Failure as failure:
        if not is_command_error(failure) or run.result.unsaved_state:
            raise
        reason = failure.tail
    finally:
        runtime.shared_provider = None
        runtime.workspace.environment.pop(_REATTACH, None)
        if unused:
            first.close()
    run.log.info("starting the check again without a shared provider process", reason=reason)
    run.result.steps.clear()
    run.result.verification = run.verification.first_report
    return False


def _choose(run: Run) -> _Provider | None:
    """Return the large provider if it has one configuration in the state, or None if this Job must not share."""
    settings, verification = run.settings, run.verification
    if settings.op not in ("refresh", "drift") or not verification.wanted or verification.request.changed:
        return None
    if "TF_LOG" in run.runtime.workspace.environment:  # Terraform logs only the providers that it starts.
        return None
    try:
        programs = _large_providers(Path(settings.providers).absolute())
        if not programs or not is_plain_runtime(settings.command):
            return None
        # This harmless signal fails on a node that denies signals, where no provider process could be ended.
        os.kill(os.getpid(), signal.SIGURG)
        in_state = _configurations(run.backend.read())
    except (OSError, ValueError, ApiError):
        return None
    for source, program in programs:
        # OpenTofu takes the same name in both registries for one provider.
        own = [address for address in in_state if f'/{source.partition("/")[2]}"]' in address]
        if len(own) == 1 and own[0].endswith(f'provider["{source}"]'):
            return _Provider(source, program, own[0])
    return None


def _large_providers(mirror: Path) -> list[tuple[str, Path]]:
    """Return the source address and the program of each large provider if no other one can run programs.

    `init` selects no version of a shared provider, so the mirror must have exactly one, and that one unpacked.
    """
    names = {directory: f"{directory.parent.name}/{directory.name}" for directory in mirror.glob("*/*/*/")}
    found = []
    for directory, name in sorted(names.items()):
        programs = [*directory.glob(f"*/*/terraform-provider-{directory.name}*")]
        is_large = len(programs) == 1 and programs[0].stat().st_size >= MIN_PROVIDER_BYTES
        if is_large and len([*directory.iterdir()]) == 1 and {*names.values()} <= WITHOUT_PROGRAMS | {name}:
            found.append((directory.relative_to(mirror).as_posix(), programs[0]))
    return found


def _configurations(state: State) -> set[str]:
    """Return the provider configurations in a state. With `for_each`, OpenTofu records them on the instances."""
    resources = list_at(state, "resources")
    return {text_at(one, "provider") for each in resources for one in (each, *list_at(each, "instances"))}


def _proven_configuration(runtime: Runtime, provider: _Provider) -> str | None:
    """Return the address of the only configuration that the module tree can give the provider, or None."""
    modules = installed_modules(runtime.workspace) if runtime.install_modules() else {}
    if not modules or (key := configuring_module(modules)) is None:
        return None
    return "".join(f"module.{name}." for name in key.split(".") if name) + f'provider["{provider.source}"]'


def _start(runtime: Runtime, provider: _Provider) -> Companion | None:
    """Start the provider, and point the next commands at it. Return None if it does not listen in time."""
    root, environment = runtime.workspace.root, runtime.workspace.environment
    environment.pop(_REATTACH, None)
    try:
        process = Companion([str(provider.program)], cwd=str(root), env=environment | _HANDSHAKE)
    except (OSError, ValueError):
        return None
    if not (listening := _LISTENING.fullmatch(process.first_line(runtime.interruption, START_SECONDS))):
        process.close()
        return None
    address = {"Network": "unix", "String": listening["socket"]}
    entry = {
        "Protocol": "grpc",
        "ProtocolVersion": int(listening["protocol"]),
        "Pid": process.pid,
        "Addr": address,
    }
    # `Test` keeps Terraform from stopping the process after a phase.
    environment[_REATTACH] = json.dumps({provider.source: entry | {"Test": True}})
    return process
