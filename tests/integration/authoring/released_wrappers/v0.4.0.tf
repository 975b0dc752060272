# The files that captf module init --wrap wrote in v0.4.0, concatenated.
# The inputs that CAPTF passes to every cluster module.

variable "captf_contract" {
  type = string
}

variable "captf_cluster" {
  type = object({ name = string, namespace = string })
}

variable "captf_object" {
  type = object({ kind = string, name = string, namespace = string })
}

variable "captf_tags" {
  type = map(string)
}

variable "control_plane_endpoint" {
  type    = object({ host = string, port = number })
  default = null
}

variable "kubernetes_version" {
  type    = string
  default = null
}

variable "control_plane_initialized" {
  type = bool
}

variable "cluster_network" {
  type    = object({ pods = list(string), services = list(string), service_domain = string, api_server_port = number })
  default = null
}
module "this" {
  source = "./wrapped"

  kubernetes_version = var.kubernetes_version != null ? var.kubernetes_version : "1"
  tags               = merge(var.tags, { for name, value in var.captf_tags : replace(name, "/[./]/", "_") => value })
}
# The outputs that CAPTF reads from every cluster module.

# Replace the placeholder with the host and port of the API server's load balancer.
output "control_plane_endpoint" {
  value = coalesce(var.control_plane_endpoint, { host = "${var.captf_cluster.name}.invalid", port = 6443 })
}

# The zones for machines, such as [{ name = "zone-a" }].
output "failure_domains" {
  value = []
}

# Machine and pool modules receive this as var.captf_cluster_outputs. Export no secrets.
output "exports" {
  value = {}
}

# Report what the cloud knows about the infrastructure.
output "health" {
  value = { state = "running", healthy = true }
}
# The variables of the wrapped module. Users set them in spec.variables.

variable "tags" {
  type = map(string)
}
