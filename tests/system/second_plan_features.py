"""The features of the Terraform and OpenTofu languages that can affect a plan with targets.

Each adds blocks to the module of `PoolImage`. Its members are `hv_vm.member`, and `var.suffix` changes their names.
"""

from __future__ import annotations

from typing import NamedTuple


class Feature(NamedTuple):
    """The blocks that use one feature.

    Attributes:
        earlier: the blocks with which the running member was created, if they differ.
        since: the first version of each runtime that has the feature, or None if both always had it.
    """

    code: str
    earlier: str | None = None
    since: dict[str, tuple[int, int]] | None = None


def device(block: str, *lines: str, name: str = "each.key") -> str:
    """Return a resource with one device for each member. The device's name starts with the block's name."""
    body = "\n".join(lines)
    return f'''
resource "hv_device" "{block}" {{
  for_each = var.captf_members
  name     = "{block}-${{{name}}}"
  {body}
}}
'''


def lifecycle(*lines: str) -> str:
    return "\n".join(["lifecycle {", *lines, "}"])


def triggered_by(*triggers: str) -> str:
    return lifecycle(f"replace_triggered_by = [{', '.join(triggers)}]")


def condition(block: str, expression: str) -> str:
    return f'{block} {{\ncondition = {expression}\nerror_message = "The condition has failed."\n}}'


def action_trigger(event: str, action: str) -> str:
    return f"action_trigger {{\nevents = [{event}]\nactions = [action.hv_announce.{action}]\n}}"


def action(block: str) -> str:
    return f'''
action "hv_announce" "{block}" {{
  for_each = var.captf_members
  config {{ text = "{block}-${{each.key}}" }}
}}
'''


VM_NAME = "hv_vm.member[each.key].name"

#: The module `./child`.
CHILD = """
terraform {
  required_providers {
    hv = { source = "example.com/test/hv" }
  }
}
variable "name" {}
resource "terraform_data" "revision" {}
resource "hv_device" "box" {
  name = var.name
  lifecycle { replace_triggered_by = [terraform_data.revision] }
}
"""

FEATURES = {
    "unchanged trigger": Feature(
        'resource "terraform_data" "revision" { input = 1 }'
        + device("revised", triggered_by("terraform_data.revision"))
    ),
    "attribute of one instance as a trigger": Feature(
        'resource "terraform_data" "slot" { count = 2 }'
        + device("slotted", triggered_by("terraform_data.slot[1].id"))
    ),
    "trigger with a trigger": Feature(
        'resource "terraform_data" "first" {}\n'
        f'resource "terraform_data" "second" {{\n{triggered_by("terraform_data.first")}\n}}'
        + device("chained", triggered_by("terraform_data.second"))
    ),
    "member as the trigger of its own resource": Feature(
        device("attached", triggered_by("hv_vm.member[each.key].id"))
    ),
    "member as the trigger of a resource that an edit adds": Feature(
        device("added", triggered_by("hv_vm.member[each.key]")), earlier=""
    ),
    "all members as the trigger of a shared resource": Feature(
        f'resource "terraform_data" "inventory" {{\n{triggered_by("hv_vm.member")}\n}}\n'
    ),
    "module for each member, with depends_on": Feature("""
module "each" {
  source     = "./child"
  for_each   = var.captf_members
  name       = "each-${each.key}"
  depends_on = [hv_vm.member]
}
"""),
    "create_before_destroy and ignore_changes": Feature(
        device("kept", lifecycle("create_before_destroy = true", "ignore_changes = [name]"), name=VM_NAME)
    ),
    "prevent_destroy": Feature(
        f'resource "terraform_data" "precious" {{\n{lifecycle("prevent_destroy = true")}\n}}'
        + device("guarded", "depends_on = [terraform_data.precious]")
    ),
    "precondition and postcondition": Feature(
        device(
            "checked",
            lifecycle(
                condition("precondition", "length(hv_vm.member) == length(var.captf_members)"),
                condition("postcondition", 'self.id != ""'),
            ),
        )
    ),
    "check block with a data source": Feature(f"""
check "members" {{
  data "hv_echo" "scoped" {{ text = join(",", [for vm in hv_vm.member : vm.name]) }}
  {condition("assert", 'data.hv_echo.scoped.text != ""')}
}}
"""),
    "data source that is read during the apply": Feature(
        'data "hv_echo" "late" {\nfor_each = var.captf_members\ntext = hv_vm.member[each.key].id\n}'
        + device("late", "depends_on = [data.hv_echo.late]")
    ),
    "provisioner": Feature(device("provisioned", 'provisioner "local-exec" { command = "true" }')),
    "moved block": Feature(
        device("renamed", triggered_by("hv_vm.member[each.key].id")).replace('"renamed" {', '"new" {')
        + "moved {\nfrom = hv_device.renamed\nto = hv_device.new\n}\n",
        earlier=device("renamed"),
    ),
    "removed block": Feature(
        "removed {\nfrom = terraform_data.old\nlifecycle { destroy = false }\n}\n",
        earlier='resource "terraform_data" "old" {}\n',
    ),
    "provider function": Feature(device("called", name="provider::hv::echo(each.key)")),
    "ephemeral resource": Feature(
        'ephemeral "hv_echo" "token" {\nfor_each = var.captf_members\ntext = each.key\n}'
        + device(
            "opened", lifecycle(condition("precondition", 'ephemeral.hv_echo.token[each.key].text != ""'))
        ),
        since={"Terraform": (1, 10), "OpenTofu": (1, 11)},
    ),
    "action": Feature(
        action("created")
        + action("updated")
        + device(
            "announced",
            lifecycle(
                action_trigger("after_create", "created[each.key]"),
                action_trigger("before_update", "updated[each.key]"),
            ),
            name=VM_NAME,
        ),
        since={"Terraform": (1, 14)},
    ),
    "enabled": Feature(
        f'resource "terraform_data" "on" {{\n{lifecycle("enabled = true")}\n}}\n'
        f'resource "terraform_data" "off" {{\n{lifecycle("enabled = false")}\n}}'
        + device("enabled", "depends_on = [terraform_data.off]", triggered_by("terraform_data.on")),
        since={"OpenTofu": (1, 11)},
    ),
    "provider with for_each": Feature(
        'provider "hv" {\nalias = "zone"\nfor_each = toset(["a"])\nfolder = var.hypervisor\n}'
        + device("zoned", 'provider = hv.zone["a"]'),
        since={"OpenTofu": (1, 9)},
    ),
}
