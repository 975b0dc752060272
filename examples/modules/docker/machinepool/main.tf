# One node in a container for each member of a pool. The containers and the user variables are in node.tf.

# CAPTF chooses the members, and removes one from this map only after its Node was drained. It passes the variable
# only if the TerraformMachinePool has spec.machinePoolMachines: true.
variable "captf_members" {
  type = map(object({ kubernetes_version = string, failure_domain = string }))
}

variable "machinepool_name" {
  type = string
}

variable "replicas" {
  type = number
}

variable "failure_domains" {
  type = list(string)
}

variable "cluster_failure_domains" {
  type = list(string)
}

variable "node_labels" {
  type = map(string)
}

variable "autoscaling" {
  type = object({ enabled = bool, min = number, max = number })
}

locals {
  nodes         = var.captf_members
  control_plane = false

  # The kubelet does not start if it is given a label with a reserved prefix.
  node_labels = {
    for key, value in var.node_labels : key => value
    if !can(regex("(^|\\.)(kubernetes|k8s)\\.io/", key)) || can(regex("(^|\\.)(node|kubelet)\\.kubernetes\\.io/", key))
  }

  instances = [
    for name, node in local.observed : {
      member             = name
      provider_id        = node.provider_id
      addresses          = node.addresses
      failure_domain     = try(local.nodes[name].failure_domain, null)
      kubernetes_version = try(local.nodes[name].kubernetes_version, null)
      state              = node.state
    } if node.state != "terminated"
  ]
  problems = [
    for name in keys(local.nodes) : try(local.observed[name].message, "The container ${name} was removed.")
    if !try(local.observed[name].healthy, false)
  ]
}

output "provider_id" {
  value = null # Docker has no object for a group of containers.
}

output "provider_id_list" {
  value = local.instances[*].provider_id
}

output "replicas" {
  value = length(local.instances)
}

output "instances" {
  value = local.instances
}

output "health" {
  value = {
    state   = length(local.problems) == 0 ? "running" : "degraded"
    healthy = length(local.problems) == 0
    message = try(local.problems[0], null)
  }
}
