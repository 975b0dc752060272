"""An ordinary module for a network, which tests wrap as a cluster module."""

SOURCE = """\
variable "cidr" {
  type = string
}

variable "tags" {
  type    = map(string)
  default = {}
}

resource "terraform_data" "network" {
  input = { cidr = var.cidr, tags = var.tags }
}

output "network_id" {
  value = terraform_data.network.id
}

output "load_balancer_ip" {
  value = cidrhost(var.cidr, 10)
}
"""
#: Overrides that connect the outputs of the wrapper.
OUTPUTS = """\
output "control_plane_endpoint" {
  value = { host = module.this.load_balancer_ip, port = 6443 }
}

output "exports" {
  value = { network_id = module.this.network_id }
}
"""
