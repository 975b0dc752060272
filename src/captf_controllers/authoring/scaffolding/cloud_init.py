"""The file of a module that builds cloud-init's metadata and network configuration from the inputs."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from captf_controllers.authoring.formatting import format_file

CLOUD_INIT_FILE: Final = "cloud-init.tf"

_COMMENT = (
    "Pass local.cloud_init_metadata and local.cloud_init_network_config to the VM, next to its user data."
)
_NAME_SERVERS = """\
variable "name_servers" {
  description = "The addresses of DNS servers, for the network configuration."
  type        = list(string)
  default     = []
}
"""
_LOCALS = """\
locals {
  # The number of the VM's interfaces, if it takes their MAC addresses from local.cloud_init_mac_addresses.
  # With 0, a single interface can have any MAC address, but the image needs Netplan or must name it eth0.
  cloud_init_interfaces = INTERFACES

  # The flavor vms derives the provider ID from the host name, and installs this version of Kubernetes.
  cloud_init_metadata = yamlencode({
    instance-id        = var.machine_name
    local-hostname     = var.machine_name
    kubernetes_version = var.kubernetes_version == null ? "" : var.kubernetes_version
  })

  # Without static addresses, every interface uses DHCP.
  cloud_init_network_config = yamlencode({
    version = 2
    ethernets = {
      for index, match in local.cloud_init_matches : "eth${index}" => merge(
        { match = match },
        try(local.cloud_init_static[index], { dhcp4 = true }),
        length(var.name_servers) == 0 ? {} : { nameservers = { addresses = var.name_servers } },
      )
    }
  })

  # The VM needs one interface for each of these MAC addresses, in this order.
  cloud_init_mac_addresses = [
    for index in range(local.cloud_init_networks > 0 ? local.cloud_init_networks : local.cloud_init_interfaces) :
    join(":", regexall("..", "02${substr(sha256("${local.cloud_init_machine}/${index}"), 0, 10)}"))
  ]
}

locals {
  cloud_init_machine = "${var.captf_object.namespace}/${var.machine_name}"

  # The first interface gets the first IPv4 and the first IPv6 address, and so on.
  cloud_init_families = {
    gateway4 = [for each in var.captf_addresses : each if replace(each.address, ":", "") == each.address]
    gateway6 = [for each in var.captf_addresses : each if replace(each.address, ":", "") != each.address]
  }
  cloud_init_networks = max([for family in local.cloud_init_families : length(family)]...)

  # The first gateway of each address family is its default route. Netplan prefers routes to these keys, but Talos on
  # vSphere ignores routes, and the other renderers of Debian 12's cloud-init turn ::/0 into ::/64.
  cloud_init_gateways = flatten([
    for key, family in local.cloud_init_families : try([
      for index, each in family : { index = index, key = key, address = each.gateway } if each.gateway != null
    ][0], [])
  ])

  # Netplan is the only one of cloud-init's renderers that matches a name.
  cloud_init_matches = (
    local.cloud_init_interfaces == 0 && local.cloud_init_networks < 2
    ? [tomap({ name = "e*" })]
    : [for mac in local.cloud_init_mac_addresses : tomap({ macaddress = mac })]
  )

  cloud_init_static = [
    for index in range(local.cloud_init_networks) : merge(
      {
        addresses = [
          for family in local.cloud_init_families :
          "${family[index].address}/${family[index].prefix}" if index < length(family)
        ]
      },
      { for each in local.cloud_init_gateways : each.key => each.address if each.index == index },
    )
  ]
}
"""
_MEMBER_LOCALS = """\
locals {
  cloud_init_metadata = {
    for name, member in var.captf_members : name => yamlencode({
      instance-id        = name
      local-hostname     = name
      kubernetes_version = member.kubernetes_version == null ? "" : member.kubernetes_version
    })
  }
}
"""


def cloud_init_file(declared: Collection[str] = (), interfaces: str = "0") -> str:
    """Return the text of `cloud-init.tf`.

    Args:
        declared: The variables that other files of the module declare. If `name_servers` is one of them, the file
            uses its value, provided that it is a string or a list of strings.
        interfaces: The expression for the number of interfaces whose MAC addresses the module sets.
    """
    values = _LOCALS.replace("INTERFACES", interfaces)
    if "name_servers" in declared:
        tolerant = "try(compact(flatten([var.name_servers])), [])"
        return format_file(_COMMENT, [values.replace("var.name_servers", tolerant)])
    return format_file(_COMMENT, [_NAME_SERVERS, values])


def member_cloud_init_file() -> str:
    """Return the text of `cloud-init.tf` for a pool that calls a module for each member."""
    comment = "Pass local.cloud_init_metadata[each.key] to the VM, next to its user data. Members use DHCP."
    return format_file(comment, [_MEMBER_LOCALS])
