"""`captf module try`, with a real API server and a real runtime."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.support import network_module
from tests.support.modules import captf_module, git_source, write_files
from tests.system import hypervisor
from tests.system.places import write_mirror

from captf_controllers.authoring.trying.trial import trial
from captf_controllers.cli.captf import main
from captf_controllers.localenv.environment import MODULES, find_runtime
from captf_runtime.testing.programs import require

# A file represents the infrastructure. Its path is absolute, because each Job has its own working directory.
RESOURCE = """
resource "terraform_data" "real" {
  provisioner "local-exec" { command = "cd %s && %s" }
  provisioner "local-exec" {
    when    = destroy
    command = "cd %s && %s"
  }
}
"""


@pytest.fixture(autouse=True)
def state_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("CHECKPOINT_DISABLE", "1")


@pytest.mark.slow
@pytest.mark.long
def test_ctrl_c_destroys_and_a_failed_destroy_keeps_its_state(tmp_path: Path) -> None:
    for role, create, destroy in (
        ("cluster", "echo $TOY_KEY$UNASKED >network", "test -e fixed && rm network"),
        ("machine", "touch server && until test -e interrupted; do sleep 0.2; done", "rm server"),
    ):
        module = shutil.copytree(MODULES / role, tmp_path / role)
        (module / "real.tf").write_text(RESOURCE % (tmp_path, create, tmp_path, destroy) + 'variable "pw" {}')
    command = [
        "module",
        "try",
        "machine",
        "cluster",
        "--env=TOY_*",
        "--env=TF_VAR_pw",
        "--var=health_message=all well",
    ]
    environment = {"TOY_KEY": "key", "UNASKED": "!", "TF_VAR_pw": "hunter2"}
    options = {"cwd": tmp_path, "env": os.environ | environment, "text": True}
    with subprocess.Popen(
        [Path(sys.executable).with_name("captf"), *command, f"--runtime={find_runtime()}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
        **options,
    ) as process:
        output = ""
        while not (tmp_path / "server").exists() and (line := process.stdout.readline()):
            output += line
        # Ctrl-C reaches the whole process group, so it also ends a `tee` that reads the output.
        os.killpg(process.pid, signal.SIGINT)
        process.stdout.close()
        (tmp_path / "interrupted").touch()
        errors = process.stderr.read()
    assert "port: 6443" in output, errors
    assert "Healthy: all well" in output
    assert (process.returncode, (tmp_path / "server").exists()) == (1, False), errors
    assert (tmp_path / "network").read_text() == "key\n"

    [destroy_command] = [line for line in errors.splitlines() if line.endswith(" destroy")]
    (tmp_path / "fixed").touch()
    subprocess.run(destroy_command, shell=True, check=True, input="yes\n", **options)
    assert not (tmp_path / "network").exists()


@pytest.mark.slow
@pytest.mark.long
def test_wrapped_and_scaffolded_modules_become_ready(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    source = git_source(write_files("network", {"main.tf": network_module.SOURCE}))
    for role, options in (
        ("cluster", f"--wrap {source}"),
        ("machine", ""),
        ("machinepool", ""),
    ):
        assert captf_module(f"init --role {role} {options} {role}").exit_code == 0
    write_files(
        ".",
        {"cluster/override.tf": network_module.OUTPUTS, "vars.yaml": "cidr: 10.0.0.0/16".encode("utf-8-sig")},
    )
    done = captf_module(
        "try cluster machine machinepool --var-file=vars.yaml --address=10.0.0.5/24,10.0.0.1 --address=fd00::5/64"
    )
    assert done.exit_code == 0, done.stdout + done.stderr
    assert re.findall(r"(?m)^[- ] address: (.+)", done.stdout) == ["10.0.0.5", "fd00::5"]
    assert "for the cluster\ncontrolPlaneEndpoint:\n  host: 10.0.0.10\n  port: 6443\n" in done.stdout
    assert done.stdout.count("health: Healthy") == done.stdout.count("was destroyed") == 3
    assert (done.stdout.count("has no drift"), "new bootstrap data" in done.stdout) == (3, False)


@pytest.mark.slow
@pytest.mark.long
def test_module_that_never_converges_gets_a_warning(tmp_path: Path) -> None:
    module = shutil.copytree(MODULES / "cluster", tmp_path / "cluster")
    write_files(module, {"z.tf": 'resource "terraform_data" "stamp" { input = timestamp() }'})
    done = captf_module(f"try {module}")
    assert done.exit_code == 0, done.output
    assert re.search(r"Warning: the module would change .*terraform_data\.stamp", done.stdout), done.output


@pytest.mark.slow
@pytest.mark.long
def test_output_ends_with_the_error_of_a_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert captf_module("init --role machinepool pool").exit_code == 0
    main = Path("pool/main.tf")
    failure = 'provisioner "local-exec" { command = "echo the storage is full >&2; exit 1" }\n  for_each ='
    main.write_text(main.read_text().replace("for_each =", failure))
    done = captf_module("try pool")
    assert (done.exit_code, done.stdout.count("was destroyed")) == (1, 2), done.output
    assert re.search(r"did not become Ready.\nMember .* could not be created", done.stderr), done.stderr
    assert "Output: the storage is full" in done.stderr.splitlines()[-1]


# The VM depends on the bootstrap data, like a VM whose user data forces a replacement. It belongs to no member.
POOL_VMS = """
resource "terraform_data" "user_data" { input = sha256(var.bootstrap_data) }
resource "hv_vm" "gateway" {
  name = "gateway"
  lifecycle { replace_triggered_by = [terraform_data.user_data] }
}
"""


@pytest.mark.slow
@pytest.mark.long
def test_pool_without_machines_fails_if_a_new_token_would_stop_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    platform = hypervisor.Hypervisor(tmp_path / "vms")
    hypervisor.write_mirror(tmp_path / "mirror")
    hypervisor.write_runtime_without_tls(tmp_path / "terraform", find_runtime())
    assert captf_module("init --role machinepool --no-pool-machines pool").exit_code == 0
    write_files("pool", {"vms.tf": hypervisor.PROVIDER + POOL_VMS})
    done = captf_module(
        f"try pool --var hypervisor={platform.folder} --providers mirror --runtime ./terraform"
    )
    assert re.search(r"would replace these resources: \S*hv_vm.gateway.*forced by", done.stderr), done.output
    assert (done.exit_code, done.stdout.count("was destroyed"), platform.vms()) == (1, 2, {})


@pytest.mark.slow
@pytest.mark.long
def test_destroy_is_repeated_after_it_has_missed_a_resource(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    platform = hypervisor.Hypervisor(tmp_path / "vms")
    hypervisor.write_mirror(tmp_path / "mirror")
    hypervisor.write_runtime_without_tls(tmp_path / "terraform", find_runtime())
    module = shutil.copytree(MODULES / "cluster", tmp_path / "cluster")
    vms = 'resource "hv_vm" "a" { name = "a" }\nresource "hv_vm" "b" { name = "b" }\n'
    write_files(module, {"vms.tf": hypervisor.PROVIDER + vms})
    with trial(tmp_path / "terraform", {"cluster": module}, tmp_path / "mirror", {}) as running:
        running.apply("cluster", {"hypervisor": str(platform.folder)}, "", control_plane=False)
        platform.delete(min(platform.vms()))
    assert platform.vms() == {}
    assert "The destroy is repeated once that has lasted for three minutes." in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.long
def test_variable_with_a_hyphen_is_taken_from_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = shutil.copytree(MODULES / "cluster", tmp_path / "cluster")
    write_files(module, {"z.tf": 'variable "api-password" { sensitive = true }'})
    monkeypatch.setenv("TF_VAR_api-password", "hunter2")
    done = captf_module(f"try {module} --env TF_VAR_api-password")
    assert done.exit_code == 0, done.output


@pytest.mark.slow
@pytest.mark.long
def test_mirror_of_terraforms_registry_serves_opentofu(tmp_path: Path) -> None:
    mirror = tmp_path / "mirror"
    write_mirror(mirror)
    shutil.rmtree(mirror / "registry.opentofu.org")
    module = shutil.copytree(MODULES / "cluster", tmp_path / "cluster")
    write_files(module, {"z.tf": 'data "local_file" "own" { filename = "${path.module}/main.tf" }'})
    done = captf_module(f"try {module} --providers {mirror} --runtime {shlex.quote(str(require('tofu')))}")
    assert (done.exit_code, "The cluster was destroyed" in done.stdout) == (0, True), done.output


@pytest.mark.slow
@pytest.mark.on_request
def test_write_to_the_module_directory_fails_the_trial(tmp_path: Path) -> None:
    module = shutil.copytree(MODULES / "cluster", tmp_path / "cluster")
    write_files(module, {"z.tf": RESOURCE % ("${path.module}", "touch kubeconfig", ".", "true")})
    done = captf_module(f"try {module}")
    assert "The cluster module wrote kubeconfig below path.module" in done.stderr
    assert (done.exit_code, "The cluster was destroyed" in done.stdout) == (1, True)


@pytest.mark.slow
@pytest.mark.on_request
def test_machine_that_needs_an_address_suggests_the_option(tmp_path: Path) -> None:
    module = shutil.copytree(MODULES / "machine", tmp_path / "machine")
    write_files(module, {"z.tf": 'resource "terraform_data" "nic" { input = var.captf_addresses[0] }'})
    assert "specify --address" in captf_module(f"try {module} --no-check").stderr


def test_secret_of_a_provider_is_taken_from_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = shutil.copytree(MODULES / "machine", tmp_path / "machine")
    write_files(module, {"z.tf": 'variable "pw" {}\nvariable "size" {}\nprovider "hv" { password = var.pw }'})
    assert "need a value: --env TF_VAR_pw --var size=VALUE" in captf_module(f"try {module}").stderr
    monkeypatch.setenv("TF_VAR_pw", "hunter2")
    assert "need a value: --var size=VALUE" in captf_module(f"try {module} --env TF_VAR_pw").stderr


def test_no_check_skips_the_check(tmp_path: Path) -> None:
    module = shutil.copytree(MODULES / "machine", tmp_path / "machine")
    write_files(module, {"z.tf": 'variable "machine_name" {}\nvariable "size" {}'})
    assert "failed the check" in captf_module(f"try {module}").stderr
    assert "need a value: --var size=VALUE" in captf_module(f"try {module} --no-check").stderr


@pytest.mark.parametrize(
    ("options", "output"),
    [
        ("aws/machine", "need a value: --var ami=VALUE"),
        ("machine --var helthy=true", "named helthy"),
        ("machine --var machine_name=m", "named machine_name"),
        ("machine --var healthy", "NAME=VALUE"),
        ("machine --var healthy=secret", "--var healthy must be JSON"),
        ("machine --var-file machine/main.tf", "main.tf:"),
        ("machine --env TOY_KEY=secret", "Export TOY_KEY first"),
        ("machine --address 10.0.0.5", "must be IP/PREFIX"),
        ("machine --address 10.0.0.5/24,router", "must be IP/PREFIX"),
        ("cluster --address 10.0.0.5/24", "declares the variable captf_addresses"),
        ("machine machine", "the same role"),
    ],
)
def test_invalid_options_are_reported_before_anything_starts(
    options: str, output: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(MODULES)
    monkeypatch.delattr("captf_controllers.authoring.trying.trial.Trial")
    ran = CliRunner().invoke(main, f"module try {options}", catch_exceptions=False)
    assert output in ran.stderr
    assert "secret" not in ran.output
