# The outputs that CAPTF reads from every machine module.

locals {
  power_state = try(vsphere_virtual_machine.vm[0].power_state, null)

  # VMware Tools reports an address from DHCP some time after the boot, so it appears with a later refresh.
  addresses = (
    length(var.captf_addresses) > 0
    ? var.captf_addresses[*].address
    : try(compact([vsphere_virtual_machine.vm[0].default_ip_address]), [])
  )
}

output "provider_id" {
  value = local.power_state == null ? null : "${var.provider_id_prefix}${var.machine_name}"
}

output "addresses" {
  value = concat(
    [for address in local.addresses : { type = "InternalIP", address = address }],
    [{ type = "Hostname", address = var.machine_name }],
  )
}

output "failure_domain" {
  value = var.failure_domain
}

output "interruptible" {
  value = false
}

output "health" {
  value = {
    state   = local.power_state == null ? "terminated" : local.power_state == "on" ? "running" : "stopped"
    healthy = local.power_state == "on"
  }
}
