# Makes each libvirt host a failure domain, and passes the hosts to the machines. It creates nothing.

variable "hosts" {
  description = "The connection URI of each host, by the name of its failure domain."
  type        = map(string)

  validation {
    condition     = length(var.hosts) > 0 && alltrue([for uri in var.hosts : can(regex("^qemu(\\+\\w+)?://", uri))])
    error_message = "Set hosts to a map of names and URIs, such as {kvm1: \"qemu+tls://kvm1.example.com/system\"}."
  }

  validation {
    condition     = !anytrue([for uri in var.hosts : can(regex("://[^/@]*:[^/@]*@", uri))])
    error_message = "The URIs in hosts appear in the status, so they must not contain a password. Use a key file."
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
