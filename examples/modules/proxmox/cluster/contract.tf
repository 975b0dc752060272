# The inputs that CAPTF passes to a cluster module.

variable "captf_contract" {
  type = string
}

variable "captf_cluster" {
  type = object({ name = string, namespace = string })
}

variable "captf_object" {
  type = object({ kind = string, name = string, namespace = string })
}

# This module has no resources to tag.
# captf:ignore=unused-input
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
