"""The file of a machine module that builds cloud-init's metadata and network configuration from the inputs."""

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
  # The flavor vms derives the provider ID from the host name, and installs this version of Kubernetes.
  cloud_init_metadata = yamlencode({
    instance-id        = var.machine_name
    local-hostname     = var.machine_name
    kubernetes_version = var.kubernetes_version == null ? "" : var.kubernetes_version
  })

  # Without static addresses, every interface uses DHCP.
  cloud_init_network_config = yamlencode({
    version   = 2
    ethernets = merge(local.cloud_init_static, local.cloud_init_networks == 0 ? local.cloud_init_dhcp : {})
  })

  # With static addresses, the VM needs one interface for each of these MAC addresses, in this order.
  # A single interface can have any MAC address.
  cloud_init_mac_addresses = [
    for index in range(local.cloud_init_networks) :
    join(":", regexall("..", "02${substr(sha256("${local.cloud_init_machine}/${index}"), 0, 10)}"))
  ]
}

locals {
  cloud_init_machine = "${var.captf_object.namespace}/${var.machine_name}"

  # The first interface gets the first IPv4 and the first IPv6 address, and so on.
  cloud_init_families = {
    "0.0.0.0/0" = [for each in var.captf_addresses : each if replace(each.address, ":", "") == each.address]
    "::/0"      = [for each in var.captf_addresses : each if replace(each.address, ":", "") != each.address]
  }
  cloud_init_networks = max([for family in local.cloud_init_families : length(family)]...)

  # The first gateway of each address family is its default route.
  cloud_init_routes = flatten([
    for destination, family in local.cloud_init_families : try([
      for index, each in family : { index = index, to = destination, via = each.gateway } if each.gateway != null
    ][0], [])
  ])

  cloud_init_static = {
    for index, mac in local.cloud_init_mac_addresses : "eth${index}" => {
      match = local.cloud_init_networks == 1 ? { name = "e*" } : { macaddress = mac }
      addresses = [
        for family in local.cloud_init_families :
        "${family[index].address}/${family[index].prefix}" if index < length(family)
      ]
      routes      = [for each in local.cloud_init_routes : { to = each.to, via = each.via } if each.index == index]
      nameservers = { addresses = var.name_servers }
    }
  }

  cloud_init_dhcp = {
    eth0 = {
      match       = { name = "e*" }
      dhcp4       = true
      nameservers = { addresses = var.name_servers }
    }
  }
}
"""


def cloud_init_file(declared: Collection[str] = ()) -> str:
    """Return the text of `cloud-init.tf`.

    Args:
        declared: The variables that other files of the module declare. If `name_servers` is one of them, the file
            uses its value, provided that it is a string or a list of strings.
    """
    if "name_servers" in declared:
        tolerant = "try(compact(flatten([var.name_servers])), [])"
        return format_file(_COMMENT, [_LOCALS.replace("var.name_servers", tolerant)])
    return format_file(_COMMENT, [_NAME_SERVERS, _LOCALS])
