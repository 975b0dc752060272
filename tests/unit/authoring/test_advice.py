"""The notes about the edits that an existing configuration needs. `init --wrap` and `check` both report them."""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path

import pytest
from tests.support.modules import captf_module, write_files

from captf_controllers.authoring.checking.provider_table import PROVIDERS, RESOURCE_TYPES
from captf_controllers.authoring.runtime import Runtime

CONNECTED = "--connect name=var.machine_name --connect " + shlex.quote(
    "data=base64decode(var.bootstrap_data)"
)
NODES = f"{CONNECTED} --connect " + shlex.quote(
    'nodes={ (var.machine_name) = { host = "pve1", id = 800, own = length(var.machine_name), unset = null, '
    'address = "ip=10.0.0.5/24", dynamic = "ip=dhcp" } }'
)
VARIABLES = 'variable "name" {}\nvariable "data" {}\n'
DISKS = 'variable "data_disks_gib" {}\n'
MEMBER = CONNECTED.replace("var.machine_name", "each.key")
POSTCONDITION = "lifecycle {\npostcondition {\ncondition = %s\n}\n}"


@pytest.fixture(autouse=True)
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Runtime, "installed", lambda: None)


def block(header: str, *lines: str) -> str:
    kind, *names = header.split()
    return "\n".join([" ".join([kind, *(f'"{name}"' for name in names), "{"]), *lines, "}\n"])


def server(*lines: str, label: str = "vm") -> str:
    """Return a VM that needs no edit, with more lines, which start at line 2."""
    return block(f"resource hcloud_server {label}", *lines, "name = var.name", "user_data = var.data")


def libvirt(uri: str) -> str:
    return block("provider libvirt", f"uri = {uri}")


def seed(version: str) -> str:
    disk = block("resource libvirt_cloudinit_disk seed", 'name = "seed"', "user_data = var.data")
    return disk + block("terraform", block("required_providers", f'libvirt = {{ version = "{version}" }}'))


def notes(
    files: dict[str, str], options: str = CONNECTED, role: str = "machine", *, fails: bool = False
) -> dict[str, str]:
    """Wrap and check the files. Return the message of each finding by `line rule`, after comparing both commands."""
    write_files("old", {"variables.tf": VARIABLES, **files})
    outputs = [captf_module(f"init --role {role} --wrap old new {options}"), captf_module("check new")]
    assert [each.exit_code for each in outputs] == [0, fails], outputs[-1].output
    by_init, by_check = (
        sorted(
            re.findall(
                r"(?m)\.tf:(\d+): (?:note|error): (.*) \[(?!placeholder|unknown-vm)(.*)\]$", each.stdout
            )
        )
        for each in outputs
    )
    assert by_init == by_check
    return {f"{line} {rule}": message for line, message, rule in by_check}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (server(), []),
        (server("count = 1"), []),
        (server("count = var.name != null ? 1 : 0"), []),
        (server("for_each = toset([var.name])"), []),
        (server("for_each = toset([for i in range(3) : tostring(i)])"), ["2 several-vms"]),
        (server("for_each = toset([for each in [var.name] : each])"), []),
        (server("for_each = var.name != null ? { a = 1 } : {}"), []),
        (server("count = var.n") + block("variable n", "default = 1"), []),
        (server("count = var.n") + block("variable n", "default = 3"), ["2 several-vms"]),
        (server("count = var.name != null ? 2 : 0"), ["2 several-vms"]),
        (server("for_each = var.vms") + block("variable vms", "default = {}"), ["2 several-vms"]),
        (server("count = local.a") + block("locals", "a = local.b", "b = local.a"), ["2 several-vms"]),
        (server() + server(label="other"), ["5 several-vms"]),
        (server() + server("count = 0", label="other"), []),
        (server("count = var.name ? 1 : 0") + server("count = var.name ? 0 : 1", label="other"), []),
        (server("# captf:ignore=several-vms", "count = 2"), []),
        (block("resource vsphere_folder f", 'path = "vms"'), ["1 shared-resource"]),
        (block("resource libvirt_network n", "name = var.name"), []),
        (block("resource hcloud_ssh_key k", "name = var.name", 'public_key = "a"'), ["1 shared-resource"]),
        (block("resource hcloud_placement_group g", "name = var.name"), ["1 shared-resource"]),
        (block("resource docker_image i", 'name = "node"'), ["1 shared-resource"]),
        (block("resource docker_image i", 'name = "node"', "keep_locally = true"), []),
        (block("resource openstack_blockstorage_volume_v3 v", "size = 10"), ["1 data-volume"]),
        (block("resource openstack_blockstorage_volume_v3 v", "size = 10", 'image_id = "a"'), []),
        (block("resource aws_ebs_volume v", "size = 10", "count = 0"), []),
        (
            block("resource aws_ebs_volume v", "for_each = var.data_disks_gib", "size = each.value") + DISKS,
            [],
        ),
        (block("resource aws_instance v", "ebs_block_device {}", "user_data = var.data"), ["2 data-volume"]),
        (
            block(
                "resource aws_instance v",
                'dynamic "ebs_block_device" { for_each = var.data_disks_gib }',
                "user_data = var.data",
            )
            + DISKS,
            [],
        ),
        (block("resource nutanix_virtual_machine v", "disk_list {}"), ["1 user-data"]),
        (
            block("resource nutanix_virtual_machine v", "disk_list {}", "disk_list {}"),
            ["1 user-data", "3 data-volume"],
        ),
        (block("data vsphere_folder f", 'path = "vms"'), []),
        (block("resource libvirt_volume v", 'name = "disk"'), ["2 fixed-name"]),
        (block("resource libvirt_volume v", "name = var.disk") + block("variable disk"), ["2 fixed-name"]),
        (block("resource libvirt_volume v", "name = local.a") + block("locals", 'a = "${var.name}.img"'), []),
        (block("resource libvirt_volume v", "for_each = toset([var.name])", "name = each.key"), []),
        (block("resource libvirt_volume v", "name = random_id.a.hex"), []),
        (block("resource libvirt_volume v", "name = hcloud_server.vm.name") + server(), []),
        (block("resource proxmox_vm_qemu v", "vmid = 100", "cicustom = var.data"), ["2 fixed-name"]),
        (
            block("resource proxmox_vm_qemu v", 'ipconfig0 = "ip=10.0.0.5/24"', "a = var.data"),
            ["2 fixed-name"],
        ),
        (block("resource proxmox_vm_qemu v", 'ipconfig0 = "ip=dhcp"', "vmid = 0", "a = var.data"), []),
        (server("lifecycle { prevent_destroy = true }"), ["2 prevent-destroy"]),
        (server("lifecycle { prevent_destroy = false }"), []),
        (libvirt('"qemu:///system"'), ["2 local-access"]),
        (libvirt("var.uri") + block("variable uri", 'default = "qemu+unix:///system"'), ["2 local-access"]),
        (libvirt('"qemu+ssh://root@${var.name}/system"'), ["2 local-access"]),
        (libvirt('"qemu+ssh://kvm/system?keyfile=/home/me/.ssh/id"'), ["2 local-access"]),
        (libvirt('"qemu+ssh://kvm/system?keyfile=/var/run/captf/credentials/id"'), []),
        (libvirt('"qemu+tls://kvm/system"'), []),
        (block("provider proxmox", "ssh { agent = true }"), ["2 local-access"]),
        (block("provider proxmox", "ssh { agent = false }"), []),
        (block("provider incus", "generate_client_certificates = true"), ["2 local-access"]),
        (block("provider incus", "generate_client_certificates = false"), []),
        (block("provider incus", 'remote { address = "unix://" }'), ["2 local-access"]),
        (block("provider incus", 'remote { address = "https://incus1:8443" }'), []),
        (block("provider lxd", "generate_client_certificates = true"), ["2 local-access"]),
        (server('provisioner "file" {}', 'provisioner "remote-exec" {}'), ["2 local-access"]),
        (seed("~> 0.8.1"), ["1 metadata", "1 needs-program", "2 fixed-name"]),
        (seed("~> 0.8"), ["1 metadata"]),
        (seed("0.9.7"), ["1 metadata"]),
        (server("count = 1", POSTCONDITION % 'self.status == "running"'), ["4 postcondition"]),
        (server("for_each = { a = 1 }", POSTCONDITION % "self.ips[0] != null"), ["4 postcondition"]),
        (server("count = 1", POSTCONDITION % "var.name != null"), []),
        (server(POSTCONDITION % 'self.status == "running"'), []),
    ],
)
def test_machine_module_gets_a_note_at_the_line_to_edit(text: str, expected: list[str]) -> None:
    assert list(notes({"main.tf": text})) == expected


@pytest.mark.parametrize(
    ("items", "vm_id", "is_fixed"),
    [
        ("var.nodes", "each.value.id", True),
        ("var.nodes", 'each.value["id"]', True),
        ("var.nodes", 'lookup(each.value, "id", null)', True),
        ("var.nodes", "var.nodes[each.key].id", True),
        ("var.nodes", "100 + each.value.id", True),
        ('{ for name, node in var.nodes : name => node if node.host != "" }', "each.value.id", True),
        ("{ for node in values(var.nodes) : node.own => node }", "each.value.id", True),
        ("var.control_plane ? var.nodes : {}", "each.value.id", True),
        ('{ for name, node in var.nodes : name => node if node.host != "" }', "each.value.unset", False),
        ("var.nodes", "each.value.own", False),
        ("var.nodes", "parseint(substr(md5(each.key), 0, 6), 16)", False),
        ("var.nodes", "each.value.unset", False),
        ("var.nodes", "try(each.value.absent, null)", False),
        ("var.nodes", "{ a = 1, b = 2 }[each.key]", False),
        ("{ for name, id in { a = 1, b = 2 } : name => id if name == var.name }", "each.value", False),
        ("local.loop", "each.value.id", False),
    ],
)
def test_fixed_id_is_found_in_a_map_of_nodes(items: str, vm_id: str, is_fixed: bool) -> None:
    vm = block("resource proxmox_vm_qemu v", f"vmid = {vm_id}", f"for_each = {items}", "cicustom = var.data")
    loop = block("locals", "loop = merge(local.loop.a, local.loop.b)")
    assert ("2 fixed-name" in notes({"main.tf": vm + loop + block("variable nodes")}, NODES)) == is_fixed


@pytest.mark.parametrize(
    ("items", "name", "is_shared"),
    [
        ("var.nodes", "each.value.host", True),
        ("toset(distinct([for name, node in var.nodes : node.host]))", "each.key", True),
        ('toset([for node in var.nodes : "${node.host}_v1"])', 'split("_", each.key)[0]', True),
        ("toset(values(var.nodes)[*].host)", "each.key", True),
        ("toset(values(var.nodes).*.host)", "each.key", True),
        ("toset(values(var.nodes)[*].own)", "each.key", False),
        ("var.nodes", "each.key", False),
        ("toset(keys(var.nodes))", "each.value", False),
    ],
)
def test_shared_resource_is_found_in_a_map_of_nodes(items: str, name: str, is_shared: bool) -> None:
    network = block("resource libvirt_network n", f"for_each = {items}", f"name = {name}")
    assert ("1 shared-resource" in notes({"main.tf": network + block("variable nodes")}, NODES)) == is_shared


@pytest.mark.parametrize(("address", "is_fixed"), [("address", True), ("dynamic", False), ("absent", False)])
def test_fixed_address_is_found_in_a_map_of_nodes(address: str, is_fixed: bool) -> None:
    vm = block("resource proxmox_vm_qemu v", f"ipconfig0 = each.value.{address}", "for_each = var.nodes")
    assert ("2 fixed-name" in notes({"main.tf": vm + block("variable nodes")}, NODES)) == is_fixed


def test_fixed_address_is_found_beside_a_null_default() -> None:
    items = "{ for name, node in var.nodes : name => merge({ address = null }, node) }"
    vm = block("resource proxmox_vm_qemu v", "ipconfig0 = each.value.address", f"for_each = {items}")
    assert "2 fixed-name" in notes({"main.tf": vm + block("variable nodes")}, NODES)


@pytest.mark.parametrize(
    ("lines", "is_hidden"),
    [
        (["events = [after_create]"], True),
        (["events = [before_create, after_update]"], True),
        (["events = [before_create, before_update]"], False),
        (["events = [after_create]", "on_failure = taint"], False),
        (["events = [after_update]", "on_failure = taint"], True),
        (["events = [after_create]", "on_failure = continue"], False),
    ],
)
def test_action_that_a_retry_skips_gets_a_note(lines: list[str], is_hidden: bool) -> None:
    text = block("resource terraform_data a", block("lifecycle", block("action_trigger", *lines)))
    assert list(notes({"main.tf": text}, "", "cluster")) == ["3 action-trigger"] * is_hidden


def test_source_that_depends_on_a_variable_gets_a_note() -> None:
    text = block("module a", "source = local.source") + block("locals", 'source = "./${var.name}"')
    assert "depends on var.name." in notes({"main.tf": text}, "", "cluster")["2 module-source"]


def test_override_file_does_not_count_as_a_second_vm() -> None:
    assert (
        notes({"main.tf": server(), "override.tf": block("resource hcloud_server vm", 'image = "a"')}) == {}
    )


def test_vms_of_the_same_name_are_told_apart_by_their_modules() -> None:
    calls = [
        block(f"module {name}", f'source = "./{name}"', "name = var.name", "data = var.data") for name in "ab"
    ]
    files = {"main.tf": "".join(calls), "a/main.tf": server() + VARIABLES, "b/main.tf": server() + VARIABLES}
    assert notes(files)["1 several-vms"].startswith(
        "module.this.module.b.hcloud_server.vm is a second VM next to module.this.module.a.hcloud_server.vm."
    )


def disk(*lines: str) -> str:
    return block("resource libvirt_cloudinit_disk seed", *lines, "user_data = var.data")


def proxmox_vm(*lines: str) -> str:
    snippets = [
        block(f"resource proxmox_virtual_environment_file {name}", f"source_raw {{ data = var.{name} }}")
        for name in ("data", "extra")
    ]
    initialization = block(
        "initialization", *lines, "user_data_file_id = proxmox_virtual_environment_file.data.id"
    )
    return block("resource proxmox_virtual_environment_vm vm", initialization) + "".join(snippets)


def vsphere_vm(metadata: str, *lines: str) -> str:
    extra = f'extra_config = {{ "guestinfo.userdata" = var.data, "guestinfo.metadata" = {metadata} }}'
    return block("resource vsphere_virtual_machine vm", extra, "name = var.name", *lines)


def nutanix_vm(metadata: str = "") -> str:
    lines = ["name = var.name", "guest_customization_cloud_init_user_data = var.data"]
    if metadata:
        lines.append(f"guest_customization_cloud_init_meta_data = {metadata}")
    return block("resource nutanix_virtual_machine vm", *lines)


GENERATED = "local.cloud_init_metadata"
VERSION = "var.kubernetes_version"
BOTH = ["var.machine_name", VERSION]


@pytest.mark.parametrize(
    ("text", "extra", "lacking", "fix"),
    [
        (disk("meta_data = var.extra"), GENERATED, [], ""),
        (disk("meta_data = var.extra"), "null", BOTH, f"Pass {GENERATED} to the variable extra"),
        (disk('meta_data = "local-hostname: lab-01"'), "null", BOTH, f"Set it to {GENERATED}."),
        (disk(), "null", BOTH, f"Set it to {GENERATED}."),
        (disk('meta_data = "local-hostname: ${var.name}"'), "null", [VERSION], "new variable"),
        (disk('meta_data = templatefile("t", { name = var.name, version = var.extra })'), VERSION, [], ""),
        (
            disk('meta_data = yamlencode({ id = var.name, local-hostname = "a", v = var.extra })'),
            VERSION,
            BOTH[:1],
            "",
        ),
        (proxmox_vm(), "null", BOTH, "Set it to a snippet"),
        (proxmox_vm("meta_data_file_id = proxmox_virtual_environment_file.extra.id"), GENERATED, [], ""),
        (nutanix_vm(), "null", BOTH, "hostname = "),
        (nutanix_vm("base64encode(var.extra)"), GENERATED, BOTH[:1], "jsonencode"),
        (nutanix_vm('base64encode(jsonencode({ hostname = "a", uuid = var.name }))'), "null", BOTH, ""),
        (vsphere_vm('"fixed"'), "null", BOTH, "Set its key guestinfo.metadata"),
        (vsphere_vm("base64encode(var.extra)"), GENERATED, [], ""),
        (
            vsphere_vm(
                '"fixed"', block("clone", block("customize", "linux_options { host_name = var.name }"))
            ),
            "null",
            [VERSION],
            "",
        ),
    ],
)
def test_metadata_needs_the_host_name_and_the_version(
    text: str, extra: str, lacking: list[str], fix: str
) -> None:
    found = notes({"main.tf": text + block("variable extra")}, f"{CONNECTED} --connect extra={extra}")
    message = "".join(message for key, message in found.items() if key.endswith(" metadata"))
    assert re.findall(r"var\.\w+", message.partition(". ")[0]) == lacking
    assert fix in message


def test_advice_for_the_metadata_of_nutanix_can_be_followed() -> None:
    (message,) = notes({"main.tf": nutanix_vm()}).values()
    (expression,) = re.findall(r"Set it to (.*)\. Pass", message)
    shutil.rmtree("new")
    text = nutanix_vm("var.extra") + block("variable extra")
    assert notes({"main.tf": text}, f"{CONNECTED} --connect {shlex.quote(f'extra={expression}')}") == {}


@pytest.mark.parametrize(
    ("role", "text", "count"),
    [
        ("machine", block("resource xenorchestra_vm a") + block("resource xenorchestra_vm b"), 1),
        ("machine", block("resource libvirt_volume disk", "name = var.name"), 1),
        ("machine", block("resource terraform_data vm", 'provisioner "local-exec" {}'), 1),
        ("machine", block("module vm", 'source = "example/vm/xenorchestra"'), 1),
        ("machine", block("resource terraform_data placeholder"), 0),
        ("machine", server(), 0),
        ("machine", block("resource aws_instance vm"), 0),
        ("cluster", block("resource xenorchestra_vm vm"), 0),
    ],
)
def test_machine_module_without_a_known_vm_gets_one_note(role: str, text: str, count: int) -> None:
    notes({"main.tf": text}, CONNECTED if role == "machine" else "", role)
    found = re.findall(r"note: (.*) \[unknown-vm\]", captf_module("check new").stdout)
    assert len(found) == count
    assert all(duty in note for note in found for duty in ("one VM", "user data", "host name"))


def test_notes_do_not_fail_the_strict_check() -> None:
    text = server("count = 3", POSTCONDITION % "self.id") + libvirt('"qemu:///system"') + seed("0.8.3")
    assert len(notes({"main.tf": text, "credentials.env": ""})) == 6
    assert captf_module("check new --strict --ignore unused-input,stored-bootstrap-data").exit_code == 0


def test_cluster_module_may_have_networks_and_several_vms() -> None:
    assert notes({"main.tf": server("count = 3") + block("resource hcloud_network n")}, "", "cluster") == {}


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([("name = var.name", "data = var.data")], []),
        ([("count = 2", "name = var.name", "data = var.data")], ["2 several-vms"]),
        ([('name = "vm"', 'data = ""')], ["2 fixed-name", "3 user-data"]),
        ([("name = var.name", "data = var.data")] * 2, ["6 several-vms"]),
    ],
)
def test_values_are_followed_into_called_modules(calls: list[tuple[str, ...]], expected: list[str]) -> None:
    main = "".join(block(f"module m{index}", *lines, 'source = "./vm"') for index, lines in enumerate(calls))
    assert list(notes({"main.tf": main, "vm/main.tf": server() + VARIABLES})) == expected


def test_note_names_the_variable_that_must_get_the_machine_name() -> None:
    found = notes({"main.tf": server()}, "--connect data=var.bootstrap_data")
    assert "with var.machine_name to the variable name" in found["2 fixed-name"]


def test_locked_version_decides_whether_a_program_is_needed() -> None:
    lock = block("provider registry.terraform.io/dmacvicar/libvirt", 'version = "0.8.3"')
    assert "mkisofs" in notes({"main.tf": seed(">= 0.7"), ".terraform.lock.hcl": lock})["1 needs-program"]


@pytest.mark.parametrize(
    ("text", "line", "edit"),
    [
        (server(), 3, "Pass base64decode(var.bootstrap_data) to the variable data"),
        (block("resource hcloud_server vm"), 1, "Set user_data of hcloud_server.vm to a new variable"),
        (block("resource nutanix_virtual_machine vm"), 1, "and pass var.bootstrap_data to it"),
        (
            block("resource libvirt_domain vm"),
            1,
            "user_data of a new libvirt_cloudinit_disk for libvirt_domain.vm",
        ),
        (block("resource vsphere_virtual_machine vm"), 1, 'extra_config["guestinfo.userdata"]'),
        (block("resource vsphere_virtual_machine vm"), 1, 'guestinfo.userdata.encoding to "base64"'),
        (
            block("resource proxmox_virtual_environment_vm vm")
            + block("resource proxmox_virtual_environment_file seed", 'source_raw { data = "a" }'),
            4,
            "Set source_raw.data of proxmox_virtual_environment_file.seed",
        ),
        *(
            (
                block(
                    "resource proxmox_virtual_environment_vm vm",
                    f"initialization {{ {argument} = proxmox_virtual_environment_file.seed.id }}",
                )
                + block("resource proxmox_virtual_environment_file seed", 'source_raw { data = "a" }'),
                1,
                "a new proxmox_virtual_environment_file",
            )
            for argument in ("meta_data_file_id", "network_data_file_id", "vendor_data_file_id")
        ),
    ],
)
def test_note_names_the_argument_that_takes_the_user_data(text: str, line: int, edit: str) -> None:
    ((place, message),) = notes({"main.tf": text}, "--connect name=var.machine_name").items()
    assert (place, edit in message) == (f"{line} user-data", True), message


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        (block("variable pw") + block("provider hv", "password = var.pw"), "Set it with the key TF_VAR_pw"),
        (block("variable pw", "sensitive = true") + block("provider hv", "a = var.pw"), "TF_VAR_pw"),
        (
            block("variable pw", "default = null") + block("provider hv", "token = var.pw"),
            "Remove its default",
        ),
        (
            block("variable pw") + block("locals", "a = var.pw") + block("provider hv", "token = local.a"),
            "TF_VAR_pw",
        ),
        (block("variable pw") + block("provider hv", "endpoint = var.pw"), ""),
        (block("variable pw") + block("provider hv", "token = var.pw") + server("a = var.pw"), ""),
        (block("variable pw", "sensitive = true"), ""),
    ],
)
def test_secret_that_only_providers_use_belongs_in_the_credentials(text: str, advice: str) -> None:
    found = notes({"main.tf": text})
    assert [advice in message for message in found.values()] == ([True] if advice else [])


@pytest.mark.parametrize(("output", "count"), [("", 1), (block("output desired_replicas", "value = 1"), 0)])
def test_pool_that_autoscales_needs_the_output_desired_replicas(output: str, count: int) -> None:
    found = notes({"main.tf": block("variable autoscaling") + output}, "", "machinepool")
    assert [place.split()[1] for place in found] == ["desired-replicas"] * count


def test_table_is_consistent() -> None:
    assert len(RESOURCE_TYPES) == sum(len(provider.resources) for provider in PROVIDERS)
    for provider in PROVIDERS:
        for name, facts in provider.resources.items():
            assert name.startswith(f"{provider.name}_")
            assert not facts.is_vm or provider.resources[facts.user_data_resource or name].user_data
            assert bool(facts.attachment) == bool(facts.user_data_resource)


def test_snippet_must_be_attached_to_the_vm() -> None:
    vm = block("resource proxmox_virtual_environment_vm vm")
    assert "Then set initialization.user_data_file_id" in notes({"main.tf": vm})["1 user-data"]


@pytest.mark.parametrize(
    ("vm", "source", "argument", "edit"),
    [
        (
            "proxmox_virtual_environment_vm",
            "proxmox_virtual_environment_file",
            "source_raw { data = var.data }",
            "user_data_file_id of proxmox_virtual_environment_vm.vm to the ID of proxmox_virtual_environment_file.seed",
        ),
        (
            "proxmox_vm_qemu",
            "proxmox_cloud_init_disk",
            "user_data = var.data",
            "iso to the ID of proxmox_cloud_init",
        ),
        (
            "libvirt_domain",
            "libvirt_cloudinit_disk",
            "user_data = var.data",
            "path of libvirt_cloudinit_disk.seed",
        ),
        ("vsphere_virtual_machine", "vsphere_file", "source_file = var.data", "Set extra_config"),
    ],
)
@pytest.mark.parametrize("is_attached", [False, True])
def test_vm_must_depend_on_the_resource_with_the_bootstrap_data(
    vm: str, source: str, argument: str, edit: str, is_attached: bool
) -> None:
    seed_id = f"{source}.seed.id" if is_attached else '"another"'
    text = block(f"resource {vm} vm", f"initialization {{ user_data_file_id = {seed_id} }}")
    found = notes({"main.tf": text + block(f"resource {source} seed", argument)})
    assert [edit in found[place] for place in found if "user-data" in place] == (
        [] if is_attached else [True]
    )


def test_module_of_the_vm_may_depend_on_the_disk() -> None:
    call = block("module vm", 'source = "./vm"', "depends_on = [proxmox_cloud_init_disk.seed]")
    disk = block("resource proxmox_cloud_init_disk seed", "user_data = var.data")
    found = notes({"main.tf": call + disk, "vm/main.tf": block("resource proxmox_vm_qemu vm")})
    assert not [place for place in found if "user-data" in place]


def test_advice_to_connect_a_variable_can_be_followed() -> None:
    write_files("old", {"variables.tf": VARIABLES, "main.tf": server()})
    first = captf_module("init --role machine --wrap old new").stdout
    assert "[user-data]" in first
    assert "delete new, and run init again with --connect" in first
    shutil.rmtree("new")
    assert notes({}) == {}


def named_server(name: str) -> str:
    return block("resource hcloud_server vm", f"name = {name}", "user_data = var.data")


@pytest.mark.parametrize(
    ("text", "differs"),
    [
        (named_server('"${var.name}"'), False),
        (named_server("lower(var.name)"), False),
        (named_server('"k8s-${var.name}"'), True),
        (named_server('format("%s-vm", var.name)'), True),
        (named_server("local.a") + block("locals", 'a = "${var.name}.example.com"'), True),
        (disk('meta_data = "instance-id: i-${var.name}\\nlocal-hostname: ${var.name}\\n"'), False),
        (disk('meta_data = "local-hostname: k8s-${var.name}"'), True),
        (disk('meta_data = "local-hostname: ${var.name}-1\\n"'), True),
        (disk("meta_data = <<E\nlocal-hostname: k8s-${var.name}\nE"), True),
        (disk('meta_data = yamlencode({ local-hostname = "k8s-${var.name}" })'), True),
        (disk('meta_data = yamlencode({ id = "i-${var.name}", local-hostname = var.name })'), False),
        (nutanix_vm('base64encode(jsonencode({ hostname = "k8s-${var.name}" }))'), True),
        (vsphere_vm('"a"', 'vapp { properties = { hostname = "k8s-${var.name}" } }'), True),
    ],
)
def test_host_name_must_be_the_name_in_the_generated_provider_id(text: str, differs: bool) -> None:
    write_files("old", {"main.tf": text + VARIABLES})
    for command in (f"init --role machine --wrap old new {CONNECTED}", "check new"):
        assert ("differs from var.machine_name" in captf_module(command).stdout) == differs, command


def test_host_name_may_differ_with_an_own_provider_id() -> None:
    assert list(notes({"main.tf": named_server('"k8s-${var.name}"')})) == ["1 metadata"]
    outputs = Path("new/outputs.tf")
    outputs.write_text(outputs.read_text().replace("captf://", "captf://k8s-"))
    assert "[metadata]" not in captf_module("check new").stdout


RELEASE = block("resource helm_release r")
EXEC = block("exec", 'command = "aws"')


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (block("provider kubernetes", 'host = "a"', EXEC), ["4 needs-program"]),
        (
            block("provider helm", 'kubernetes = { host = "a", exec = { command = "aws" } }'),
            ["2 needs-program"],
        ),
        (block("provider helm", 'kubernetes = { host = "a" }') + RELEASE, []),
        (block("provider helm", block("kubernetes", 'config_path = "a"')) + RELEASE, []),
        (block("provider helm", "kubernetes = {}") + RELEASE, ["1 local-access"]),
        (block("data kubernetes_secret s"), ["1 local-access"]),
        (block("data helm_template t"), []),
        (block("locals", 'a = file(pathexpand("~/.ssh/known_hosts"))'), []),
        (
            libvirt(
                '"qemu+ssh://kvm/system?keyfile=/var/run/captf/credentials/id&knownhosts=$HOME/.ssh/known_hosts"'
            ),
            [],
        ),
    ],
)
def test_provider_gets_a_note_if_it_depends_on_the_job_environment(text: str, expected: list[str]) -> None:
    assert list(notes({"main.tf": text}, "", "cluster")) == expected


@pytest.mark.parametrize(
    ("text", "fix"),
    [
        (block("variable k8s", 'default = "1.32.0"'), "trimprefix("),
        (block("variable k8s", 'default = "1.32"'), "regex("),
        (
            block("variable k8s", block("validation", r'condition = can(regex("^1\\.", var.k8s))')),
            "trimprefix(",
        ),
        (block("variable k8s") + block("locals", 'image = "kubelet:v${var.k8s}"'), "trimprefix("),
        (block("variable k8s") + block("locals", 'image = "dev${var.k8s}"'), ""),
        (block("variable k8s", 'default = "v1.32.0"'), ""),
    ],
)
def test_version_needs_the_form_that_its_variable_expects(text: str, fix: str) -> None:
    found = notes({"main.tf": text}, "--connect k8s=var.kubernetes_version", "cluster")
    assert [f"Pass {fix}" in message for message in found.values()] == ([True] if fix else [])


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        (server(), MEMBER, []),
        (server(), MEMBER.replace("each.key", "var.captf_object.name"), ["2 fixed-name"]),
        (server(), "--connect name=each.key", ["3 user-data"]),
        (server("count = 2"), MEMBER, ["2 several-vms"]),
        (block("resource hcloud_network n"), MEMBER, ["1 shared-resource"]),
        (block("resource hcloud_volume v", "name = var.name", "size = 1"), MEMBER, ["1 data-volume"]),
        (block("provider hcloud"), MEMBER, []),
        (block("provider hcloud", 'endpoint = "a"'), MEMBER, ["1 repeated-provider"]),
        (block("provider hcloud", 'endpoint = "a"') + server("count = 2"), "--no-pool-machines", []),
    ],
)
def test_module_of_a_pool_member_gets_the_notes_of_a_machine(
    text: str, options: str, expected: list[str]
) -> None:
    fails = "1 repeated-provider" in expected
    assert list(notes({"main.tf": text}, options, "machinepool", fails=fails)) == expected


@pytest.mark.parametrize(
    ("text", "options", "reported"),
    [
        (server("location = var.zone") + block("variable zone"), "", "null"),
        (
            server("location = var.zone") + block("variable zone"),
            "--connect zone=var.failure_domain",
            "var.failure_domain",
        ),
        (
            server("location = var.failure_domain") + block("variable failure_domain"),
            "",
            "var.failure_domain",
        ),
        (server() + block("variable failure_domain"), "", "null"),
    ],
)
def test_wrapper_reports_only_a_failure_domain_that_the_vm_gets(
    text: str, options: str, reported: str
) -> None:
    assert notes({"main.tf": text}, f"{CONNECTED} {options}") == {}
    outputs = Path("new/outputs.tf")
    header = 'output "failure_domain" {\n  value = '
    assert header + reported in outputs.read_text()

    (wrong,) = {"null", "var.failure_domain"} - {reported}
    outputs.write_text(outputs.read_text().replace(header + reported, header + wrong))
    assert "[failure-domain]" in captf_module("check new").stdout


def azure(roll: str, *lines: str) -> str:
    feature = block("virtual_machine_scale_set", f"roll_instances_when_required = {roll}")
    return block("provider azurerm", *lines, block("features", feature))


def scale_set(*lines: str, kind: str = "linux") -> str:
    return block(f"resource azurerm_{kind}_virtual_machine_scale_set nodes", *lines)


ROLL = "roll_instances_when_required = false in the block features.virtual_machine_scale_set"


@pytest.mark.parametrize(
    ("text", "setting"),
    [
        (scale_set(), ROLL),
        (scale_set(kind="windows") + azure("true"), ROLL),
        (scale_set() + azure("var.name"), ROLL),
        (scale_set() + azure("false", 'alias = "dns"'), ROLL),
        (scale_set() + azure("false") + azure("true", 'alias = "dns"'), ""),
        (scale_set("provider = azurerm.east") + azure("false", 'alias = "east"'), ""),
        (block("module m", 'source = "./m"') + azure("false"), ""),
        (
            block("module m", 'source = "./m"', "providers = { azurerm = azurerm.east }") + azure("false"),
            ROLL,
        ),
        (scale_set('upgrade_mode = "Manual"', kind="orchestrated"), ""),
        (scale_set('upgrade_mode = "Rolling"') + azure("false"), 'upgrade_mode = "Manual"'),
    ],
)
def test_scale_set_that_rolls_its_members_fails_the_check(text: str, setting: str) -> None:
    files = {"main.tf": text, "m/main.tf": scale_set()}
    found = notes(files, "--no-pool-machines", "machinepool", fails=bool(setting))
    assert [setting in message for message in found.values()] == ([True] if setting else [])


@pytest.mark.parametrize(
    ("constraint", "locked", "is_unsafe"),
    [
        ("~> 0.111.1", "", True),
        ("0.99.0", "", True),
        (">= 0.60, < 0.124", "", True),
        ("~> 0.60", "0.123.1", True),
        ("~> 0.60", "0.124.0", False),
        ("~> 0.60", "", False),
        (">= 0.60, <= 0.124", "", False),
        ("~> 0.124.0", "", False),
    ],
)
def test_proxmox_provider_that_can_lose_a_vm_gets_a_note(
    constraint: str, locked: str, is_unsafe: bool
) -> None:
    required = block("terraform", block("required_providers", f'proxmox = {{ version = "{constraint}" }}'))
    files = {"main.tf": block("resource proxmox_virtual_environment_vm vm") + required}
    if locked:
        files[".terraform.lock.hcl"] = block(
            "provider registry.terraform.io/bpg/proxmox", f'version = "{locked}"'
        )
    assert list(notes(files, "", "cluster")) == ["1 provider-version"] * is_unsafe


def test_cluster_module_with_prevent_destroy_gets_one_note_about_the_protection_of_a_cluster() -> None:
    kept = "lifecycle { prevent_destroy = true }"
    text = "".join(block(f"resource terraform_data {name}", kept) for name in ("network", "volume"))
    (message,) = (
        text for place, text in notes({"main.tf": text}, "", "cluster").items() if "prevent-destroy" in place
    )
    assert "captf.io/deletion-protection=true" in message
