# Pass local.cloud_init_metadata and local.cloud_init_network_config to the VM, next to its user data.

variable "name_servers" {
  description = "The addresses of DNS servers, for the network configuration."
  type        = list(string)
  default     = []
}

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
