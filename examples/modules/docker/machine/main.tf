# One node in a container. The container and the user variables are in node.tf.

variable "machine_name" {
  type = string
}

variable "control_plane" {
  type = bool
}

variable "failure_domain" {
  type    = string
  default = null
}

locals {
  # The name is also the host name, which has at most 63 characters.
  name = (
    length(var.machine_name) <= 63 ? var.machine_name :
    "${replace(substr(var.machine_name, 0, 54), ".", "-")}-${substr(sha256(var.machine_name), 0, 8)}"
  )

  nodes         = { (local.name) = { failure_domain = var.failure_domain } }
  control_plane = var.control_plane
  node_labels   = {} # Cluster API labels the Node of a Machine itself.
}

output "provider_id" { # captf:ignore=unknown-vm
  value = try(local.observed[local.name].provider_id, null)
}

output "addresses" {
  value = try(local.observed[local.name].addresses, [])
}

output "failure_domain" {
  value = var.failure_domain
}

output "interruptible" {
  value = false
}

output "health" {
  value = {
    state   = try(local.observed[local.name].state, "terminated")
    healthy = try(local.observed[local.name].healthy, false)
    message = try(local.observed[local.name].message, "The container ${local.name} was removed.")
  }
}
