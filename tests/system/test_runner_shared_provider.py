"""A check starts a large provider itself, and falls back to the ordinary way whenever that is not safe.

The provider is the real hashicorp/local. A large script in front of it records each start, and injects the faults.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.support.fake_runtime import WITHOUT_SIGNALS
from tests.support.processes import is_alive
from tests.system.managed_image import ManagedImage
from tests.system.places import write_mirror

from captf_controllers.localenv.environment import find_runtime, write_runtime
from captf_controllers.runner.operations.shared_provider import MIN_PROVIDER_BYTES
from captf_controllers.runner.protocol.request import LOG_LEVEL_VARIABLE
from captf_runtime.testing.programs import require
from captf_runtime.testing.waiting import eventually

SERVER = "module.role.local_file.server"
CLEAN = [("init", 0), ("plan", 0)]
INITIALIZED = "has been successfully initialized"
MODULE = """
terraform {
  required_providers {
    cloud = { source = "example.com/test/cloud" }
  }
}
provider "cloud" {}
resource "local_file" "server" {
  provider = cloud
  filename = "../../cloud/server"
  content  = "server"
}
data "local_file" "api" {
  provider = cloud
  filename = "api"
}
"""
ALIAS = 'provider "cloud" { alias = "west" }'
SMALL_PROVIDER = """
data "local_file" "root" {
  provider = small
  filename = "verify.json"
}
"""
NESTED_PROGRAM = """
data "local_command" "nested" {
  command   = "sh"
  arguments = ["-c", "env >>../../nested-environment"]
}
"""
# Only Terraform passes a range of ports.
PROGRAM = """#!/bin/sh
starter=${{PLUGIN_MIN_PORT:+terraform}}
echo "${{starter:-runner}} $$" >>{folder}/starts
{{ pwd; env; }} >{folder}/environment-${{starter:-runner}}
rm -f api
if [ -z "$starter" ] && [ -f {folder}/fault ]; then . {folder}/fault; fi
[ -e api ] || echo response >api
exec {binary}
"""
#: Shell code that lets a request of the provider block, and then runs a command.
DURING_REQUEST = "mkfifo api; (exec 3>api >&- 2>&-; {command}) &"
WRONG_SOCKET = "echo '1|5|unix|/nonexistent|grpc|'; exec sleep 600"
SHORT_LIMIT = """
import sys
from captf_controllers.runner import cli
from captf_controllers.runner.operations import shared_provider
shared_provider.START_SECONDS = 1
sys.exit(cli.main(sys.argv[1:]))
"""
#: Starts a runner whose clock jumps by an hour when the file `slow` appears.
JUMPING_CLOCK = """
import os, sys, time
time.monotonic = lambda real=time.monotonic: real() + 3600 * os.path.exists("slow")
from captf_controllers.runner import cli
sys.exit(cli.main(sys.argv[1:]))
"""


class LargeImage(ManagedImage):
    """A machine module with one server. Its runtime is the binary itself."""

    def __init__(self, folder: Path, binary: Path) -> None:
        super().__init__(folder, "machine", binary)
        self.binary = binary
        self.runtime.unlink()
        self.runtime.symlink_to(binary)
        self.environ |= {name: os.environ[name] for name in os.environ.keys() & {"GOGC", "GOMAXPROCS"}}
        write_mirror(folder / "providers")
        self.local_provider = folder / "unused"
        self.local_provider.mkdir()
        for registry in folder.glob("providers/registry.*"):
            registry.rename(self.local_provider / registry.name)
        [self.program] = folder.glob("providers/example.com/*/*/*/*/*")
        script = PROGRAM.format(folder=folder, binary=shlex.quote(str(self.program.readlink())))
        self.program.unlink()
        self.program.write_text(script)
        self.program.chmod(0o755)
        os.truncate(self.program, MIN_PROVIDER_BYTES)
        (self.module / "server.tf").write_text(MODULE)

    def inject(self, fault: str) -> None:
        """Set the shell code that runs before a provider that the runner starts."""
        (self.directory / "fault").write_text(fault)

    def add_small_provider(self) -> None:
        """Use hashicorp/local a second time, under the name of a provider that runs no programs."""
        folder = self.directory / "providers/example.com/hashicorp/random/1.0.0/linux_amd64"
        folder.mkdir(parents=True)
        [binary] = self.local_provider.glob("registry.terraform.io/hashicorp/local/*/*/*")
        (folder / "terraform-provider-random_v1.0.0").symlink_to(binary.readlink())
        required = 'required_providers {\nsmall = { source = "example.com/hashicorp/random" }'
        (self.module / "server.tf").write_text(
            MODULE.replace("required_providers {", required) + SMALL_PROVIDER
        )

    def started_by(self, starter: str) -> list[int]:
        lines = map(str.split, (self.directory / "starts").read_text().splitlines())
        return [int(pid) for name, pid in lines if name == starter]

    def provider_environment(self, starter: str) -> set[str]:
        """Return the working directory and the variables, without those of the handshake and of the test."""
        lines = (self.directory / f"environment-{starter}").read_text().splitlines()
        return {lines[0]} | {
            line for line in lines if line.partition("=")[2].strip("=") and "PLUGIN_" not in line
        }


@pytest.fixture(scope="module")
def applied(tmp_path_factory: pytest.TempPathFactory) -> LargeImage:
    image = LargeImage(tmp_path_factory.mktemp("applied"), find_runtime())
    assert image.job("apply").exit == 0
    return image


@pytest.fixture
def image(
    tmp_path_factory: pytest.TempPathFactory, applied: LargeImage, request: pytest.FixtureRequest
) -> LargeImage:
    # The path of the provider's socket is limited to about 100 bytes, which `tmp_path` can exceed.
    folder = tmp_path_factory.mktemp("job")
    image = LargeImage(folder, require("tofu") if getattr(request, "param", "") == "tofu" else find_runtime())
    image.copy_state_of(applied)
    shutil.copytree(applied.directory / "cloud", folder / "cloud")
    return image


both_runtimes = pytest.mark.parametrize("image", ["default", "tofu"], indirect=True)


@both_runtimes
def test_clean_check_starts_the_provider_once_and_discards_its_output(image: LargeImage) -> None:
    image.inject("(yes provider-secret | head -c 1000000 >&2; echo response >api) & mkfifo api")
    checked = image.job("drift")
    assert (checked.exit, checked.steps) == (0, CLEAN)
    assert checked.result["verification"]["tested"] == ["test/cloud"]
    [pid] = image.started_by("runner")
    assert (is_alive(pid), image.started_by("terraform")) == (False, [])
    assert "provider-secret" not in checked.log


@both_runtimes
def test_refresh_stores_a_change_with_one_process_per_command(image: LargeImage) -> None:
    output = 'output "interruptible" { value = data.local_file.api.content == "changed" }'
    (image.module / "override.tf").write_text(output)
    image.inject("printf changed >api")
    assert image.job("refresh").steps == [("init", 0), ("plan", 2), ("apply-refresh-only", 0)]
    assert image.outputs()["interruptible"] is True
    assert (len(image.started_by("runner")), image.started_by("terraform")) == (2, [])


def test_missing_resource_is_confirmed_once(image: LargeImage) -> None:
    (image.directory / "cloud" / "server").unlink()
    assert image.job("refresh").result["verification"]["not_found"] == SERVER
    assert image.missing() == [SERVER]
    confirmations = image.started_by("terraform")
    assert len(image.started_by("runner")) == 1 <= len(confirmations)
    assert image.provider_environment("runner") == image.provider_environment("terraform")

    assert image.job("refresh").result["verification"]["not_found"] == SERVER
    assert image.started_by("terraform") == confirmations


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param("mkdir -p ../a/b/c; cd ../a/b/c", id="looks in the wrong place"),
        pytest.param("exit 1", id="does not start"),
        pytest.param(WRONG_SOCKET, id="does not attach"),
        pytest.param(DURING_REQUEST.format(command="kill -KILL $$"), id="crashes"),
    ],
)
def test_fault_of_the_shared_process_is_neither_reported_nor_stored(image: LargeImage, fault: str) -> None:
    image.inject(fault)
    state = image.state_file.read_bytes()
    checked = image.job("drift")
    assert (checked.exit, checked.steps, checked.result["verification"]["not_found"]) == (0, CLEAN, "")
    assert image.state_file.read_bytes() == state
    assert image.started_by("terraform")
    assert not any(map(is_alive, image.started_by("runner")))


def test_slow_check_keeps_its_provider(image: LargeImage) -> None:
    image.runner = (sys.executable, "-Sc", JUMPING_CLOCK)
    # The request lasts longer than one poll of the runner, which therefore sees the new time.
    image.inject(DURING_REQUEST.format(command=f"touch {image.directory}/slow; sleep 1.5; echo response >&3"))
    checked = image.job("drift")
    assert (checked.exit, checked.steps, image.started_by("terraform")) == (0, CLEAN, [])


def test_process_that_does_not_start_is_killed_and_no_step_is_repeated(image: LargeImage) -> None:
    image.runner = (sys.executable, "-Sc", SHORT_LIMIT)
    image.inject("exec sleep 600")
    checked = image.job("drift")
    assert (checked.exit, checked.steps, checked.log.count(INITIALIZED)) == (0, CLEAN, 1)
    assert image.started_by("terraform")
    assert not any(map(is_alive, image.started_by("runner")))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_provider_ends_with_the_pod(image: LargeImage, number: int) -> None:
    blocked = image.directory / "blocked"
    image.inject(DURING_REQUEST.format(command=f"touch {blocked}; while kill -0 $$; do sleep 0.2; done"))
    image.write_request("drift")
    with image.api_server():
        runner = image.start("drift", image.existing_state(), "--stop-timeout=1")
        eventually(blocked.exists, timeout=120)
        runner.send_signal(number)
        runner.communicate(timeout=120)
    [pid] = image.started_by("runner")
    eventually(lambda: not is_alive(pid))
    assert image.started_by("terraform") == []
    if number == signal.SIGTERM:
        assert image.ran(1, "", "").error["kind"] == "interrupted"


@both_runtimes
def test_second_init_accepts_the_providers_that_the_first_one_installed(image: LargeImage) -> None:
    image.add_small_provider()
    image.inject(WRONG_SOCKET)
    checked = image.job("refresh")
    assert (checked.exit, checked.steps[0], checked.log.count(INITIALIZED)) == (0, ("init", 0), 2)
    assert image.started_by("runner")
    assert image.started_by("terraform")


@both_runtimes
def test_program_of_another_provider_cannot_attach_to_a_shared_process(image: LargeImage) -> None:
    shutil.copytree(image.local_provider, image.directory / "providers", symlinks=True, dirs_exist_ok=True)
    (image.module / "nested.tf").write_text(NESTED_PROGRAM)
    checked = image.job("drift")
    assert (checked.exit, checked.steps) == (0, CLEAN)
    assert "TF_REATTACH_PROVIDERS" not in (image.directory / "nested-environment").read_text()
    assert checked.log.count(INITIALIZED) == 1


def test_failed_repetition_reports_nothing_that_the_first_attempt_found(image: LargeImage) -> None:
    output = 'output "interruptible" { value = data.local_file.api.content == "changed" }'
    (image.module / "override.tf").write_text(output)
    break_init = f"echo invalid >{image.module}/invalid.tf"
    image.inject(f"if [ -e planned ]; then {break_init}; exit 1; fi; touch planned; printf changed >api")
    failed = image.job("refresh")
    assert (failed.steps, len(image.started_by("runner"))) == ([("init", 1)], 2)
    assert failed.result["verification"]["tested"] == []


def test_error_of_both_attempts_is_reported_once(image: LargeImage) -> None:
    (image.module / "server.tf").write_text(MODULE.replace('filename = "api"', 'filename = "unknown"'))
    failed = image.job("refresh")
    assert (failed.steps, failed.error["step"]) == ([("init", 0), ("plan", 1)], "plan")
    assert image.started_by("runner")
    assert image.started_by("terraform")


def unused_alias(image: LargeImage) -> None:
    (image.module / "alias.tf").write_text(ALIAS)


def alias_in_a_nested_module(image: LargeImage) -> None:
    (image.module / "nested").mkdir()
    (image.module / "nested/main.tf").write_text(MODULE.partition("}\nprovider")[0] + "}\n" + ALIAS)
    (image.module / "nested.tf").write_text('module "nested" { source = "./nested" }')


def denied_signals(image: LargeImage) -> None:
    image.runner = WITHOUT_SIGNALS


def second_configuration_in_the_state(image: LargeImage) -> None:
    state = json.loads(image.state_file.read_bytes())
    server = next(one for one in state["resources"] if one["name"] == "server")
    state["resources"].append(server | {"name": "old", "provider": 'provider["example.com/test/cloud"]'})
    image.state_file.write_text(json.dumps(state))


def wrapped_runtime(image: LargeImage) -> None:
    image.runtime.unlink()
    write_runtime(image.runtime, image.binary)


def second_version(image: LargeImage) -> None:
    version = image.program.parents[1]
    version.with_name("0.9.0").symlink_to(version)


def small_provider(image: LargeImage) -> None:
    os.truncate(image.program, MIN_PROVIDER_BYTES - 1)


def debug_log(image: LargeImage) -> None:
    image.environ[LOG_LEVEL_VARIABLE] = "debug"


def changed_settings(image: LargeImage) -> None:
    image.request["changed"] = ["source.image"]


@pytest.mark.parametrize(
    "cause",
    [
        unused_alias,
        alias_in_a_nested_module,
        denied_signals,
        second_configuration_in_the_state,
        wrapped_runtime,
        second_version,
        small_provider,
        debug_log,
        changed_settings,
    ],
)
def test_check_does_not_share(image: LargeImage, cause: Callable[[LargeImage], None]) -> None:
    cause(image)
    checked = image.job("refresh")
    assert (checked.exit, checked.log.count(INITIALIZED), image.started_by("runner")) == (0, 1, [])


@pytest.mark.parametrize("op", ["apply", "destroy"])
def test_other_operations_do_not_share(image: LargeImage, op: str) -> None:
    assert image.job(op).exit == 0
    assert image.started_by("runner") == []
