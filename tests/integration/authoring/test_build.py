"""`captf module build`: the files of an image, vendored modules, and the verification with a real runtime."""

from __future__ import annotations

import gzip
import json
import os
import platform
import shutil
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from tests.support.modules import (
    GLIBC_LOADER,
    STATE_HEADER,
    build,
    captf_module,
    git_source,
    image_config,
    image_files,
    stub_binary,
    write_files,
)

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.contents import copy_module
from captf_controllers.authoring.building.providers import (
    copy_providers,
    fetch_providers,
    install_providers,
    required_providers,
)
from captf_controllers.authoring.building.vendoring import vendor_modules
from captf_controllers.authoring.building.verification import verify
from captf_controllers.authoring.checking.static_values import source_variables
from captf_controllers.authoring.reading.source import read_module
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.contract.inputs import CONTRACT_INPUTS
from captf_controllers.contract.rendering import render
from captf_runtime.testing.programs import require

TOY = "example.com/a/toy"
NEEDS_TOY = f'terraform {{\nrequired_providers {{ toy = {{ source = "{TOY}" }} }}\n}}'
LOCAL_EXEC = 'resource "terraform_data" "hook" {\n%s\nprovisioner "local-exec" { command = "true" }\n}\n'


@pytest.fixture(autouse=True)
def mirror(workdir: None) -> None:
    """Create `mirror`, which has the packed provider `TOY` for both architectures."""
    Path("mirror", TOY).mkdir(parents=True)
    for architecture in ("amd64", "arm64"):
        with zipfile.ZipFile(
            f"mirror/{TOY}/terraform-provider-toy_1.0.0_linux_{architecture}.zip", "w"
        ) as packed:
            entry = zipfile.ZipInfo("terraform-provider-toy")
            entry.external_attr = 0o100755 << 16
            packed.writestr(entry, stub_binary(architecture))


def apply_image(runtime: Runtime) -> list[str]:
    """Unpack the image, apply it under the root module of a Job, and return the addresses in the state."""
    write_files("job", {name: content for name, (_, content) in image_files().items()})
    inputs = dict.fromkeys(CONTRACT_INPUTS["machine"], "") | {"captf_tags": {}, "control_plane": False}
    inputs |= dict.fromkeys(
        ("captf_cluster", "captf_object"), dict.fromkeys(("kind", "name", "namespace"), "a")
    )
    files = render("machine", inputs)
    main = json.dumps(json.loads(files.main) | {"terraform": {}})
    root = write_files("job/captf/work/root", {"main.tf.json": main, "terraform.tfvars.json": files.tfvars})
    runtime.run(root, Path("job/data"), "init", f"-plugin-dir={Path('empty').absolute()}")
    runtime.run(root, Path("job/data"), "apply", "-auto-approve")
    resources = json.loads((root / "terraform.tfstate").read_text())["resources"]
    return sorted(f"{each['module']}.{each['name']}".removeprefix("module.role.") for each in resources)


def test_image_has_the_files_of_a_job_and_no_local_secrets() -> None:
    write_files("module", {".env": "secret", "terraform.tfstate": "secret", "prod.tfvars": "secret"})
    write_files("module", {"toy.tf": NEEDS_TOY})
    Path("shared.tf").touch(0o600)
    Path("module/shared.tf").symlink_to("../shared.tf")
    result = build("--providers mirror")
    assert "Excluded module/.env" in result.stderr
    assert "validate was skipped" in result.stderr
    assert {name: mode for name, (mode, _) in image_files().items()} == {
        "captf/runtime": 0o755,
        "etc/passwd": 0o644,
        "etc/ssl/certs/ca-certificates.crt": 0o644,
        f"captf/providers/{TOY}/1.0.0/linux_arm64/terraform-provider-toy": 0o755,
        **{f"captf/module/{name}.tf": 0o644 for name in ("main", "shared", "toy")},
    }
    config = image_config()
    assert (config["architecture"], config["config"]["Labels"]["io.captf.role"]) == ("arm64", "machine")


def test_build_is_reproducible() -> None:
    archive = Path("module/image.tar")
    options = f"-o {archive} --no-verify"
    first = build(options).stdout, archive.read_bytes()
    os.utime("module/main.tf", (1, 1))
    os.chmod("module/main.tf", 0o600)
    assert (build(options).stdout, archive.read_bytes()) == first
    Path("module/more.tf").touch()
    assert build(options).stdout not in (first[0], "")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--runtime ./dynamic --platform linux/amd64", "needs a libc"),
        ("--runtime module/main.tf", "not a Linux binary"),
        ("--runtime ./none", "./none was not found"),
        ("--providers mirror/example.com", "is not a provider mirror"),
        ("--platform linux/amd64", "No runtime is for linux/amd64"),
        ("--platform darwin/arm64", "must be linux/amd64"),
        ("--runtime ./arm64", "for the same platform"),
        ("--role cluster", "failed the check"),
        ("--role cluster --no-check", "Extraneous JSON object property"),
        ("--no-check", "requires --role"),
        ("--tag machine", "registry/repository:tag"),
        ("--base Debian", "must be an image reference"),
        ("-o mirror", "contains other files"),
    ],
)
def test_invalid_option_builds_nothing(options: str, message: str) -> None:
    Path("dynamic").write_bytes(stub_binary("amd64", loader=GLIBC_LOADER))
    result = build(options)
    assert message in result.stderr
    assert (bool(result.exit_code), Path("image").exists()) == (True, False)


@pytest.mark.parametrize(
    ("files", "options", "messages"),
    [
        (
            {
                "z.tf": 'module "net" { source = "./net" }',
                "net/main.tf": 'module "a" { source = "../../names" }',
            },
            "--no-check --role machine",
            ["Unreadable module directory"],
        ),
        ({"z.tf": LOCAL_EXEC % ""}, "--no-check --role machine", ["module/z.tf:3: error", "--base IMAGE"]),
        (
            {"z.tf": "variable on { default = true }\n" + LOCAL_EXEC % "count = var.on ? 1 : 0"},
            "",
            ["--base"],
        ),
        ({"z.tf": 'data "external" "a" { program = ["jq"] }'}, "", ["external data source", "--base IMAGE"]),
        (
            {"z.tf": 'output "v" { value = file("${path.module}/.k8s-version") }', ".k8s-version": "1.34"},
            "",
            ["z.tf:1: Invalid function argument", "--include .k8s-version"],
        ),
        ({"z.tf": 'resource "aws_vpc" "a" {}'}, "", ["hashicorp/aws", "Check that empty has all providers"]),
        ({"z.tf": 'resource "aws_vpc" "a" {}'}, "--providers mirror", ["hashicorp/aws"]),
        ({"z.tf": "locals { a = var.undeclared }"}, "", ["z.tf:1: Reference to undeclared input variable"]),
    ],
    ids=["outside", "local-exec", "enabled", "external", "hidden", "provider", "foreign provider", "invalid"],
)
def test_image_that_would_not_run_is_not_built(
    files: dict[str, str], options: str, messages: list[str]
) -> None:
    write_files(".", {"names/main.tf": ""})
    write_files("module", files)
    result = build(options)
    assert [message for message in messages if message not in result.stderr] == [], result.stderr
    assert (result.exit_code, Path("image").exists()) == (1, False)


@pytest.mark.parametrize(
    ("version", "block", "warns"),
    [
        ("OpenTofu v1.11.5", "ephemeral", True),
        ("OpenTofu v1.11.5", "resource", False),
        ("OpenTofu v1.11.10", "ephemeral", False),
        ("Terraform v1.11.5", "ephemeral", False),
    ],
)
def test_build_warns_if_the_runtime_cannot_refresh_ephemeral_resources(
    monkeypatch: pytest.MonkeyPatch, version: str, block: str, warns: bool
) -> None:
    attempt = Runtime.attempt
    printed = subprocess.CompletedProcess((), 0, f"{version}\n")
    monkeypatch.setattr(
        Runtime,
        "attempt",
        lambda self, *words, **options: (
            printed if self.path.name == "arm64" else attempt(self, *words, **options)
        ),
    )
    write_files("module", {"token.tf": f'{block} "terraform_data" "token" {{}}'})
    result = build("--no-verify")
    assert (result.exit_code, "OpenTofu 1.11.6 or later" in result.stderr) == (0, warns)


def test_tofu_file_is_rejected_for_terraform() -> None:
    write_files(".", {"module/z.tofu": 'resource "terraform_data" "a" {}', "arm64": stub_binary("arm64")})
    result = build("--no-check --role machine")
    assert (result.exit_code, "z.tofu:1: error: Terraform ignores this file" in result.stderr) == (1, True)


def test_check_and_verification_can_be_skipped() -> None:
    assert build("--role cluster --no-check --no-verify").exit_code == 0


def test_image_with_warnings_is_built_and_runs(runtime: Runtime) -> None:
    files: dict[str, str | bytes] = {
        "hook.tf": "variable n { default = 0 }\n" + LOCAL_EXEC % "count = var.n",
        "kept.tf": 'resource "terraform_data" "kept" { input = var.bootstrap_data }'.encode("utf-8-sig"),
        "version.tf": 'output "v" { value = /* pinned */ file("${path.module}/.k8s-version") }',
        ".k8s-version": "1.34",
    }
    write_files("module", files)
    assert build("--include .k8s-* --strict").exit_code == 1
    result = build("--include .k8s-*")
    assert "needs an image with a shell when it is enabled" in result.stderr
    assert apply_image(runtime) == ["instance", "kept"]


def test_remote_modules_are_vendored_and_keep_their_addresses(runtime: Runtime) -> None:
    leaf = {
        "main.tf": 'resource "terraform_data" "leaf" { input = file("${path.module}/.data") }',
        ".data": "x",
        "terraform.tfstate-prod.json": STATE_HEADER,
        "s3.tfstate-policy.json": "{}",
    }
    write_files("leaf", leaf).joinpath("link").symlink_to(Path("cli.tfrc").absolute())
    leaf_source = git_source(Path("leaf"))
    network = {
        "modules/net/main.tf": 'module "shared" { source = "../shared" }',
        "modules/shared/main.tf.json": json.dumps({"//": "ü", "module": {"leaf": {"source": leaf_source}}}),
    }
    call = f'module "net" {{\n  source = "{git_source(write_files("network", network))}//modules/net"\n}}'
    calls = 'module "a" { source = "./inner" }\nmodule "b" { source = "./inner" }\n'
    write_files("module", {"calls.tf": calls, "inner/main.tf": f"# größer\n{call}"})
    test = f'run "a" {{\nmodule {{ source = "{leaf_source}" }}\n}}'
    write_files("module", {"backend.tf": 'terraform {\nbackend "local" {}\n}', "tests/a.tftest.hcl": test})
    result = build()
    assert "Vendored module.a.module.net" in result.stderr
    assert Path("module/inner/main.tf").read_text().endswith(call)
    assert not [name for name in image_files() if "/.git/" in name or name.endswith("/link")]
    assert {Path(name).name for name in image_files() if ".tfstate" in name} == {"s3.tfstate-policy.json"}
    shutil.rmtree("leaf")
    shutil.rmtree("network")
    leaves = [f"module.{name}.module.net.module.shared.module.leaf.leaf" for name in "ab"]
    assert apply_image(runtime) == ["instance", *leaves]


def test_each_call_of_a_package_gets_its_hidden_files() -> None:
    for package in ("one", "two"):
        files = {"a/main.tf": "", "b/main.tf": "", f".{package}": ""}
        source = git_source(write_files(package, files))
        calls = [f'module "{package}_{name}" {{ source = "{source}//{name}" }}' for name in "ab"]
        write_files("module", {f"{package}.tf": "\n".join(calls)})
    build()
    vendored = {name.partition("captf-vendor/")[2] for name in image_files()}
    hidden = {name for name in vendored if "/." in name}
    assert hidden == {"one_a/.one", "one_b/.one", "two_a/.two", "two_b/.two"}


def test_vendoring_does_not_rewrite_files_outside_the_module() -> None:
    call = f'module "net" {{ source = "{git_source(write_files("remote", {"main.tf": ""}))}" }}'
    outside = write_files("outside", {"main.tf": call}).absolute()
    write_files("module", {"z.tf": f'{call}\nmodule "far" {{ source = "{"../" * 30}.{outside}" }}'})
    result = build("--no-check --role machine")
    assert (outside / "main.tf").read_text() == call
    assert 'The source of module "far" is outside the module directory' in result.stderr


@pytest.fixture
def module_registry() -> Iterator[None]:
    """Serve `example.com/a/vpc/aws`, in version 5.1.0, from localhost."""
    files = {"main.tf": 'resource "terraform_data" "vpc" {}', "prod.tfvars": "secret"}
    source = git_source(write_files("vpc", files))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200 if self.path.endswith("/versions") else 204)
            self.send_header("X-Terraform-Get", source)
            self.end_headers()
            if self.path.endswith("/versions"):
                self.wfile.write(b'{"modules": [{"versions": [{"version": "5.1.0"}]}]}')

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        services = f'services = {{ "modules.v1" = "http://127.0.0.1:{server.server_port}/" }}'
        Path("cli.tfrc").write_text(f'host "example.com" {{\n{services}\n}}')
        yield
        server.shutdown()


@pytest.mark.usefixtures("module_registry")
def test_registry_module_is_wrapped_and_vendored(runtime: Runtime) -> None:
    call = {"//": "a comment", "source": "example.com/a/vpc/aws", "version": "~> 5.0"}
    assert captf_module(f"init --role machine --wrap {call['source']} --version '~> 5.0' new").exit_code == 0
    assert 'version = "5.1.0"' in Path("new/main.tf").read_text()
    write_files("new", {"z.tf.json": json.dumps({"module": {"second": call}})})
    assert "Vendored module.this 5.1.0" in build(directory="new").stderr
    assert [name for name in image_files() if "vendor" in name] == [
        "captf/module/captf-vendor/second/main.tf"
    ]
    assert apply_image(runtime) == ["module.second.vpc", "module.this.vpc"]


def test_image_for_another_platform_is_validated_with_local_providers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # `providers mirror` works only with a provider registry.
    monkeypatch.setattr(
        "captf_controllers.authoring.building.build.install_providers",
        lambda _runtime, _module, target, architecture: copy_providers(Path("mirror"), target, architecture),
    )
    write_files("module", {"z.tf": "locals { a = var.undeclared }"})
    result = captf_module("build module --tag example.com/a:v1 --runtime ./arm64 --output image")
    assert "Reference to undeclared input variable" in result.stderr


def test_vendored_modules_are_checked() -> None:
    source = git_source(write_files("remote", {"main.tf": LOCAL_EXEC % ""}))
    write_files("module", {"z.tf": f'module "net" {{ source = "{source}" }}'})
    result = build()
    assert (result.exit_code, "captf-vendor/net/main.tf:3: error: The local-exec" in result.stderr) == (
        1,
        True,
    )


def test_variable_schema_is_recorded_without_values() -> None:
    text = 'variable "pools" { type = map(object({ size = number, zones = optional(set(string)) })) }\n'
    write_files("module", {"z.tf": text + 'variable "free" { default = "hunter2" }'})
    assert build().exit_code == 0
    label = image_config()["config"]["Labels"]["io.captf.variables-schema"]
    schema = json.loads(label)
    assert (schema["required"], schema["properties"]["free"], "hunter2" in label) == (["pools"], {}, False)
    assert schema["properties"].keys().isdisjoint(CONTRACT_INPUTS["machine"])
    assert schema["properties"]["pools"]["additionalProperties"] == {
        "type": "object",
        "properties": {"size": {"type": "number"}, "zones": {"type": "array", "items": {"type": "string"}}},
        "required": ["size"],
    }


def test_variable_whose_validation_rejects_its_default_is_required() -> None:
    def variable(name: str, default: str, condition: str) -> str:
        rule = f'validation {{\ncondition = {condition}\nerror_message = "Set {name}."\n}}'
        return f'variable "{name}" {{\ndefault = {default}\n{rule}\n}}\n'

    variables = [
        variable("site", "null", "var.site != null"),
        variable("zones", "null", "length(var.zones) > 0"),
        variable("size", '""', 'var.size != ""'),
        variable("image_name", "null", 'var.image_name != ""'),
        variable("image_id", "null", "var.image_id != null || var.image_name != null"),
    ]
    call = 'variable "key" { default = null }\nmodule "a" {\nsource = "./a"\nkey = var.key\n}\n'
    write_files(
        "module", {"z.tf": "".join(variables) + call, "a/z.tf": variable("key", "null", "var.key != null")}
    )
    result = build()
    assert result.exit_code == 0, result.stderr
    schema = json.loads(image_config()["config"]["Labels"]["io.captf.variables-schema"])
    assert schema["required"] == ["site", "size", "zones"]


def test_providers_of_the_mirror_that_the_module_does_not_require_are_left_out() -> None:
    needs_libc = stub_binary("arm64", loader=GLIBC_LOADER)
    write_files("mirror/example.com/a/unused", {"1.0.0/linux_arm64/terraform-provider-unused": needs_libc})
    write_files("module", {"z.tf": 'module "a" { source = "./a" }', "a/toy.tf": NEEDS_TOY})
    result = build("--providers mirror --no-verify")
    assert result.exit_code == 0, result.stderr
    assert [Path(name).name for name in image_files() if "providers" in name] == ["terraform-provider-toy"]


@pytest.mark.parametrize(
    ("hosts", "expected"), [(["terraform.io"], "1.0.0"), (["terraform.io", "opentofu.org"], "2.0.0")]
)
def test_mirror_of_terraforms_registry_serves_opentofu_without_its_own_copy(
    hosts: list[str], expected: str
) -> None:
    for host, version in zip(hosts, ("1.0.0", "2.0.0"), strict=False):
        binary = {f"{version}/linux_arm64/terraform-provider-vm": stub_binary("arm64")}
        write_files(f"mirror/registry.{host}/a/vm", binary)
    needed = {"registry.opentofu.org/a/vm"}
    (copied,) = copy_providers(Path("mirror"), Path("image"), "arm64", needed, tofu=True)
    assert copied.path.parent == Path(f"image/registry.opentofu.org/a/vm/{expected}/linux_arm64")


def test_mirror_of_terraforms_registry_serves_an_opentofu_that_is_not_installed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Runtime, "installed", lambda *_names: None)
    Path("arm64").write_bytes(stub_binary("arm64") + b"opentofu/opentofu")
    binary = {"1.0.0/linux_arm64/terraform-provider-vm": stub_binary("arm64")}
    write_files("mirror/registry.terraform.io/a/vm", binary)
    result = build("--providers mirror")
    assert result.exit_code == 0, result.stderr
    hosts = {Path(name).parts[2] for name in image_files() if name.endswith("terraform-provider-vm")}
    assert hosts == {"registry.terraform.io", "registry.opentofu.org"}


def test_lock_file_selects_from_a_mirror_only_for_a_wrapped_configuration() -> None:
    lock = f'provider "{TOY}" {{\n  version = "%s"\n}}\n'
    write_files(f"mirror/{TOY}", {"2.0.0/linux_arm64/terraform-provider-toy": stub_binary("arm64")})
    for outdated in (lock % "1.5.0", "<<<<<<< HEAD"):
        write_files("module", {"toy.tf": NEEDS_TOY, ".terraform.lock.hcl": outdated})
        assert build("--providers mirror --no-verify --strict").exit_code == 0
        assert [Path(name).parts[-3] for name in image_files() if "providers" in name] == ["1.0.0", "2.0.0"]
    for version in ("1.0.0", "2.0.0"):
        write_files("module", {"captf-workdir": ".", ".terraform.lock.hcl": lock % version})
        assert build("--providers mirror --no-verify").exit_code == 0
        assert [Path(name).parts[-3] for name in image_files() if "providers" in name] == [version]
    write_files("module", {".terraform.lock.hcl": lock % "1.5.0"})
    assert "in version 1.5.0, which .terraform.lock.hcl selects" in build("--providers mirror").stderr


def test_module_that_only_the_runtime_parses_is_built_without_a_schema() -> None:
    text = (
        'variable "n" {\n  validation {\n    condition = var.n < %s\n    error_message = "Too big."\n  }\n}\n'
    )
    write_files("module", {"z.tf": text % " + ".join("1" * 1000)})
    assert build().exit_code == 0
    assert "io.captf.variables-schema" not in image_config()["config"]["Labels"]


@pytest.mark.skipif(sys.platform != "linux", reason="init installs the providers for this machine's platform")
def test_runtime_installs_providers_with_the_cli_configuration(tmp_path: Path, runtime: Runtime) -> None:
    configuration = f'provider_installation {{\nfilesystem_mirror {{ path = "{tmp_path}/mirror" }}\n}}'
    write_files(".", {"cli.tfrc": configuration, "module/toy.tf": NEEDS_TOY})
    here = "amd64" if platform.machine() == "x86_64" else "arm64"
    install_providers(runtime, Path("module"), Path("got"), here)
    assert Path(f"got/{TOY}/1.0.0/linux_{here}/terraform-provider-toy").read_bytes() == stub_binary(here)
    assert sorted(os.listdir("module")) == ["main.tf", "toy.tf"]


def test_each_platform_gets_its_own_runtime_and_providers() -> None:
    def blob(digest: str) -> Path:
        return Path("image/blobs", *digest.strip().split(":"))

    write_files("module", {"toy.tf": NEEDS_TOY})
    options = "--providers mirror --no-verify --runtime ./amd64 --platform linux/arm64"
    amd, arm = json.loads(blob(build(f"{options},linux/amd64").stdout.partition("@")[2]).read_text())[
        "manifests"
    ]
    assert (amd["platform"]["architecture"], arm["platform"]["architecture"]) == ("amd64", "arm64")
    assert arm["digest"] in build(options).stdout
    for layer in json.loads(blob(amd["digest"]).read_text())["layers"][:2]:
        assert stub_binary("amd64") in gzip.decompress(blob(layer["digest"]).read_bytes())


def test_capacity_and_node_platform_become_labels() -> None:
    assert (
        build(
            "--capacity memory=16Gi,cpu=4 --capacity nvidia.com/gpu=1 --node-platform linux/amd64"
        ).exit_code
        == 0
    )
    labels = image_config()["config"]["Labels"]
    assert labels["io.captf.capacity"] == '{"cpu":"4","memory":"16Gi","nvidia.com/gpu":"1"}'
    assert labels["io.captf.node-info"] == '{"architecture":"amd64","operatingSystem":"linux"}'


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--capacity memory=16GB", "must have a quantity such as 4, 500m or 16Gi for memory"),
        ("--capacity cpu", "--capacity NAME=QUANTITY must have a quantity"),
        ("--node-platform arm64", "--node-platform OS/ARCH must have one of the architectures"),
        ("--capacity cpu=1 --no-check --role cluster", "apply to machine modules"),
    ],
)
def test_invalid_capacity_or_node_platform_builds_nothing(options: str, error: str) -> None:
    result = build(options)
    assert (result.exit_code, Path("image").exists()) == (2, False)
    assert error in result.stderr


def test_provider_with_for_each_needs_no_values() -> None:
    """OpenTofu evaluates that argument in `init`. Here, it uses a value that only a Job has."""
    text = """
terraform {
  required_providers {
    terraform = { source = "terraform.io/builtin/terraform" }
  }
}
provider "terraform" {
  alias = "on"
  for_each = {
    for name, host in var.captf_cluster_outputs.hosts : name => host
  }
}
"""
    write_files("module", {"hosts.tf": text})
    tofu = Runtime(require("tofu"))
    copy_module(Path("module"), Path("copy"))
    fetch_providers(tofu, Path("copy"), Path("data"))
    assert required_providers(tofu, Path("copy")) == {"terraform.io/builtin/terraform"}
    assert verify(tofu, read_module(Path("copy")), Path("empty"), "machine") == set()
    assert Path("copy/hosts.tf").read_text() == text


def test_variable_in_a_source_needs_a_value_or_a_default() -> None:
    source = git_source(write_files(Path("remote").absolute(), {"main.tf": ""}))
    call = 'variable "from" {}\nvariable "secret" {}\nmodule "a" { source = var.from }\n'
    module = write_files("calling", {"main.tf": call})
    tofu = Runtime(require("tofu"))
    with pytest.raises(AuthoringError, match="give the variable a default"):
        vendor_modules(module, tofu)
    assert source_variables(module, tofu=True) == {"from"}
    assert vendor_modules(module, tofu, values={"from": source}) == ["module.a"]
