# Makes each Proxmox node a failure domain, and passes the nodes to the machines. It creates nothing.

variable "hosts" {
  description = "The SSH address of each Proxmox node as HOST or HOST:PORT, by the node's name."
  type        = map(string)

  validation {
    condition = length(var.hosts) > 0 && alltrue([
      for address in var.hosts : can(regex("^([a-z0-9.-]+|\\[[0-9a-f:]+\\])(:[0-9]{1,5})?$", address))
    ])
    error_message = "Set hosts to a map of node names and SSH addresses in lower case, such as {pve1: pve1.example.com, pve2: \"[2001:db8::2]:2222\"}."
  }
}

output "control_plane_endpoint" {
  value = var.control_plane_endpoint
}

output "failure_domains" {
  value = [for name in keys(var.hosts) : { name = name }]
}

output "exports" {
  value = { hosts = var.hosts }
}

output "health" {
  value = { state = "running", healthy = true }
}
