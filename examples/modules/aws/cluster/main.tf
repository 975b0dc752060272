provider "aws" {
  region              = var.region
  allowed_account_ids = var.account == null ? null : [var.account]

  default_tags {
    tags = var.captf_tags
  }
}

data "aws_caller_identity" "this" {}

data "aws_partition" "this" {}

locals {
  account = data.aws_caller_identity.this.account_id
  place   = "region ${var.region} of account ${local.account}"

  # Load balancer names are limited to 32 letters, digits and hyphens. IAM role names must be unique across regions.
  name = format(
    "k8s-%.19s-%.8s",
    replace(var.captf_cluster.name, ".", "-"),
    sha256("${var.region}/${var.captf_cluster.namespace}/${var.captf_cluster.name}"),
  )

  # The cloud controller manager finds the cluster's resources by this tag.
  owned = { "kubernetes.io/cluster/${local.name}" = "owned" }
}

# In another region or account, the provider would create everything again and leave the old resources running.
resource "terraform_data" "place" {
  input = local.place

  lifecycle {
    ignore_changes = [input]

    postcondition {
      condition     = self.input == local.place
      error_message = "This cluster was built in ${self.input}. Restore the original region and credentials."
    }
  }
}

output "control_plane_endpoint" {
  value = try({ host = aws_lb.api[0].dns_name, port = local.api_port }, var.control_plane_endpoint)
}

output "failure_domains" {
  value = [for zone in keys(local.private_subnets) : { name = zone, control_plane = true }]
}

output "exports" {
  value = {
    name              = local.name
    region            = var.region
    account           = local.account
    tags              = local.owned
    subnets           = local.private_subnets
    security_group    = aws_security_group.nodes.id
    instance_profiles = { for role, profile in aws_iam_instance_profile.node : role => profile.name }
    api_target_groups = aws_lb_target_group.api[*].arn
  }
}

output "health" {
  value = (
    local.balancers == 0 || can(aws_lb_listener.api[0].arn)
    ? { state = "running", healthy = true, message = null }
    : { state = "degraded", healthy = false, message = "The load balancer of the API server or its listener no longer exists." }
  )
}
