"""An applied root configuration is wrapped, built and imported as the docs describe, and no resource changes."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from hack import conda
from tests.support.modules import captf_module, git_source, image_files, write_files
from tests.system.places import write_mirror
from tests.system.tenant import Tenant

from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.authoring.runtime import Runtime
from captf_controllers.localenv.environment import find_runtime, write_runtime
from captf_controllers.localenv.manifests import CLUSTER_IMAGE
from captf_runtime.objects import CONFIG_MAP, SECRET, Object

pytestmark = [pytest.mark.slow, pytest.mark.long]

#: The hashes of the packages with the oldest supported and the newest available runtimes.
OLDEST = {
    "terraform-1.5.7-ha8f183a_1": "f2dca67f2920dc91d969f54c9f540fd7c45cefad40a6a5012897e7c03e9d8d03",
    "opentofu-1.9.1-ha770c72_0": "592abe373187dba6c151423dfaad5beea910fa319398fb62a296ae8cab880e0c",
}
NEWEST_TERRAFORM = "terraform-1.15.5-h76a2195_0"
NEWEST = {
    NEWEST_TERRAFORM: "d44ba975db5801a2e841c0aebfc1d6743c7010450ab38d196a259102e9cb7c1e",
    "opentofu-1.11.5-ha770c72_0": "e960bb0f76a530a78c50a36f9e4cbfc69c64dcf2162382a1d250afa7f8dca27b",
}
PACKAGES = OLDEST | NEWEST
PROVIDER = "example.com/test/cloud"

FLAT = {
    "main.tf": """
variable "zones" { type = set(string) }
variable "size" { default = "default" }
variable "site" { default = "default" }
variable "unset" { default = "default" }
variable "kubernetes_version" { type = string }
variable "ssh_keys" { type = map(string) }
variable "password" { sensitive = true }
variable "tags" { type = map(string) }
resource "terraform_data" "subnet" {
  for_each = var.zones
  input    = [var.size, var.site, var.unset, var.kubernetes_version, var.tags]
}
resource "terraform_data" "key" {
  for_each = var.ssh_keys
  input    = file(each.value)
}
resource "terraform_data" "node" {
  count            = 2
  input            = [templatefile("./boot.tpl", { a = 1 }), "${path.root}/disk.img", fileset(".", "keys/*")]
  triggers_replace = var.password
}
moved {
  from = terraform_data.server
  to   = terraform_data.node
}
""",
    "boot.tpl": "${a}",
    "keys/a.pub": "public",
    "terraform.tfvars": 'zones = ["a"]\nsize = "small"\nunset = null\nkubernetes_version = "1.30"\ntags = {}',
    "z.auto.tfvars.json": json.dumps(
        {"size": "large", "password": "hunter2", "ssh_keys": {"a": "keys/a.pub"}}
    ),
}
REPOSITORY = {
    "envs/prod/main.tf": """
terraform {
  backend "local" {}
  required_providers {
    cloud = { source = "example.com/test/cloud" }
  }
}
variable "folder" {}
provider "cloud" { alias = "east" }
resource "local_file" "server" {
  provider = cloud.east
  filename = "${var.folder}/server"
  content  = "${module.this.id} ${file("name.txt")}"
}
module "this" { source = "../../modules/network" }
""",
    "envs/prod/name.txt": "prod",
    "modules/network/main.tf": """
resource "terraform_data" "network" { input = file("${path.module}/../../shared/cidr.txt") }
output "id" { value = terraform_data.network.id }
""",
    "shared/cidr.txt": "10.0.0.0/16",
}
NETWORK = 'resource "terraform_data" "network" {}\n'
NODES = 'resource "terraform_data" "node" { input = terraform_data.network.id }\n'


@dataclass
class Migration:
    """The steps of the import in docs/own-module.md, in the current directory."""

    tenant: Tenant
    runtime: Runtime

    def terraform(self, directory: str, *arguments: str) -> str:
        return self.runtime.run(Path(directory), Path("data"), *arguments)

    def apply(self, directory: str, *options: str) -> None:
        self.terraform(directory, "init")
        self.terraform(directory, "apply", "-auto-approve", *options)
        Path("prod.tfstate").write_text(self.terraform(directory, "state", "pull"))

    def captf_module(self, arguments: str) -> None:
        result = captf_module(f"{arguments} --runtime {shlex.quote(str(self.runtime.path))}")
        assert result.exit_code == 0, result.stdout + result.stderr

    def build(self, wrap: str, options: str = "") -> Mapping[str, bytes]:
        """Wrap and build, give the image to the local kubelet, and return the image's files."""
        self.captf_module(f"init --role cluster --wrap {wrap} new")
        self.captf_module(f"build new --tag {CLUSTER_IMAGE} --output image {options}")
        root = self.tenant.local_env.module_directory(CLUSTER_IMAGE).parents[1]
        shutil.rmtree(root / "captf")
        files = image_files()
        for name, (mode, content) in files.items():
            write_files(root, {name: content}).joinpath(name).chmod(mode)
        write_runtime(root / "captf/runtime", self.runtime.path)
        return {name: content for name, (_, content) in files.items()}

    def assert_import_changes_nothing(self, *, forget_option: bool = False) -> None:
        tenant = self.tenant
        spec: Object = {}
        if (manifest := Path("new/.variables.yaml")).exists():
            for item in yaml.safe_load(manifest.read_text())["items"]:
                tenant.client.create(
                    SECRET if item["kind"] == "Secret" else CONFIG_MAP, item, tenant.namespace
                )
            spec = yaml.safe_load("\n".join(re.findall(r"(?m)^#   (.*)", manifest.read_text())))
        cluster = tenant.cluster(image=CLUSTER_IMAGE, annotations={PAUSED: ""}, **spec)
        cluster.wait_condition("Paused", "True/Paused")
        push = ("state", "push", "tfc", cluster.name, "--file=prod.tfstate", "--yes")
        if forget_option:
            assert "--to-module module.this" in tenant.captf(*push)
            cluster.annotate(PAUSED, None)
            tenant.wait(lambda: list(tenant.client.list(TERRAFORM_PLAN, tenant.namespace)), "a plan waits")
        blocked = {job.name for job in cluster.jobs("apply")}
        assert "--to-module" not in tenant.captf(*push, "--to-module=module.this")
        cluster.annotate(PAUSED, None)
        job, *_ = tenant.wait(
            lambda: [job for job in cluster.jobs("apply") if job.is_finished and job.name not in blocked],
            "the apply ends",
        )
        log = tenant.log_of(job.name)
        assert "Resources: 0 added, 0 changed, 0 destroyed" in log, log
        cluster.wait_ready()


@pytest.fixture
def runtime(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Runtime:
    """The installed runtime or the one in a package, with a provider mirror in the current directory."""
    write_mirror(tmp_path / "mirror")
    package = getattr(request, "param", "installed")
    if package in PACKAGES:
        (binary,) = conda.extract("linux-64", f"{package}.conda", PACKAGES[package], "bin").iterdir()
    else:
        binary = find_runtime()
    monkeypatch.chdir(tmp_path)
    Path("cli.tfrc").write_text(
        f'provider_installation {{\nfilesystem_mirror {{ path = "{tmp_path}/mirror" }}\n}}'
    )
    monkeypatch.setenv("TF_CLI_CONFIG_FILE", str(tmp_path / "cli.tfrc"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path.parent))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    # Local Jobs run the binary of this machine, and compressing it would take most of the time.
    monkeypatch.setattr(
        "captf_controllers.authoring.building.build._Build._pack_runtime",
        lambda build, architecture, _: (build._scratch / architecture / "runtime").mkdir(parents=True),
    )
    # The provider needs a libc. Local Jobs use the one of this machine, so the image needs no base.
    monkeypatch.setattr(
        "captf_controllers.authoring.building.binaries.Binary.require_loader", lambda *_: None
    )
    return Runtime(binary)


@pytest.fixture
def migration(tenant: Tenant, runtime: Runtime) -> Migration:
    return Migration(tenant, runtime)


@pytest.mark.parametrize("runtime", ["installed", *OLDEST], indirect=True)
def test_directory_with_variable_files_and_relative_paths(
    migration: Migration, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TF_VAR_site", "north")
    write_files("old", FLAT)
    migration.apply("old")
    files = migration.build("old --no-connect tags")
    assert [name for name, content in files.items() if b"hunter2" in content] == []
    migration.assert_import_changes_nothing()


@pytest.mark.parametrize(
    ("runtime", "remote"),
    [
        ("installed", False),
        # The other tests cover the oldest runtimes and the newest OpenTofu.
        *(
            pytest.param(name, True, marks=() if name == NEWEST_TERRAFORM else pytest.mark.on_request)
            for name in PACKAGES
        ),
    ],
    indirect=["runtime"],
)
def test_repository_with_sibling_modules_and_a_locked_provider(
    migration: Migration, tmp_path: Path, remote: bool
) -> None:
    write_files("repo", REPOSITORY)
    Path("prod.tfvars").write_text(f'folder = "{tmp_path}"')
    migration.apply("repo/envs/prod", f"-var-file={tmp_path}/prod.tfvars")
    shutil.copytree(f"mirror/{PROVIDER}/1.0.0", f"mirror/{PROVIDER}/2.0.0", symlinks=True)
    source = f"{git_source(Path('repo'))}//envs/prod" if remote else "repo/envs/prod"
    files = migration.build(f"{source} --var-file prod.tfvars", "--providers mirror" if remote else "")
    providers = [str(Path(name).parents[1]) for name in files if name.startswith("captf/providers")]
    assert providers == [f"captf/providers/{PROVIDER}/1.0.0"]
    migration.assert_import_changes_nothing()


def test_network_is_split_from_the_state_of_a_whole_cluster(migration: Migration) -> None:
    write_files(".", {"old/main.tf": NETWORK + NODES, "network/main.tf": NETWORK})
    migration.apply("old")
    migration.terraform(".", "state", "rm", "-state=prod.tfstate", "terraform_data.node")
    migration.build("network")
    migration.assert_import_changes_nothing(forget_option=True)
    migration.terraform("old", "destroy", "-target=terraform_data.node", "-auto-approve")
    assert migration.terraform("old", "state", "list") == "terraform_data.network\n"


@pytest.mark.on_request
@pytest.mark.parametrize("runtime", NEWEST, indirect=True)
def test_wrapper_is_tried_with_its_saved_values(runtime: Runtime) -> None:
    write_files("old", FLAT | {".terraform.lock.hcl": f'provider "{PROVIDER}" {{ version = "1.0.0" }}'})
    for command in (
        "init --role cluster --wrap old new",
        "try new --var-file new/.variables.yaml --providers mirror",
    ):
        result = captf_module(f"{command} --runtime {shlex.quote(str(runtime.path))}")
        assert result.exit_code == 0, result.stdout + result.stderr
