# An Auto Scaling group. More user variables are in node.tf.

variable "root_device" {
  type        = string
  default     = "/dev/sda1"
  description = "The root device of the AMI: /dev/sda1 for Ubuntu, /dev/xvda for Amazon Linux."
}

# Set by CAPTF.

variable "machinepool_name" {
  type = string
}

variable "replicas" {
  type = number
}

variable "failure_domains" {
  type = list(string)

  validation {
    condition     = length(setsubtract(var.failure_domains, keys(local.cluster.subnets))) == 0
    error_message = "The failure domains must be among ${join(", ", keys(local.cluster.subnets))}."
  }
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
  role  = "worker"
  name  = "${local.cluster.name}-${var.machinepool_name}"
  zones = coalescelist(var.failure_domains, keys(local.cluster.subnets))

  # The kubelet does not start if it is given a label with a reserved prefix.
  node_labels = {
    for key, value in var.node_labels : key => value
    if !can(regex("(^|\\.)(kubernetes|k8s)\\.io/", key)) || can(regex("(^|\\.)(node|kubelet)\\.kubernetes\\.io/", key))
  }

  # A change to these tags starts an instance refresh, so only the Kubernetes version may vary.
  group_tags = merge(
    { for key, value in local.tags : key => value if key != "captf.io/template" },
    { "captf.io/kubernetes-version" = coalesce(var.kubernetes_version, "none") },
  )
}

resource "aws_launch_template" "this" {
  name                   = local.name
  image_id               = var.ami
  instance_type          = var.instance_type
  vpc_security_group_ids = [local.cluster.security_group]
  user_data              = base64encode(local.user_data)

  iam_instance_profile {
    name = local.cluster.instance_profiles[local.role]
  }

  # With a hop limit of 1, only the host network can use the role and read the bootstrap data.
  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  dynamic "block_device_mappings" {
    for_each = merge(var.volumes_gib, { (var.root_device) = var.root_volume_gib })

    content {
      device_name = block_device_mappings.key

      ebs {
        volume_size           = block_device_mappings.value
        volume_type           = "gp3"
        encrypted             = true
        delete_on_termination = true
      }
    }
  }

  dynamic "instance_market_options" {
    for_each = var.spot ? ["spot"] : []

    content {
      market_type = "spot"
    }
  }

  dynamic "tag_specifications" {
    for_each = ["instance", "volume"]

    content {
      resource_type = tag_specifications.value
      tags          = local.tags
    }
  }

  depends_on = [aws_ssm_parameter.bootstrap]
}

resource "aws_autoscaling_group" "this" {
  # With count, a deleted group becomes an empty list, which the outputs can detect.
  count = 1

  name                = local.name
  vpc_zone_identifier = [for zone in local.zones : local.cluster.subnets[zone]]
  min_size            = var.autoscaling.enabled ? var.autoscaling.min : var.replicas
  max_size            = var.autoscaling.enabled ? var.autoscaling.max : var.replicas
  desired_capacity    = var.replicas

  wait_for_capacity_timeout = "0"             # Missing members are reported in health and do not fail the apply.
  suspended_processes       = ["AZRebalance"] # It would terminate nodes without draining them.

  launch_template {
    id      = aws_launch_template.this.id
    version = "$Latest" # With a number, every change to the template would start an instance refresh.
  }

  instance_refresh {
    strategy = "Rolling"
    triggers = ["tag"]

    preferences {
      min_healthy_percentage = 100
      max_healthy_percentage = 110
      instance_warmup        = 300
    }
  }

  dynamic "tag" {
    for_each = local.group_tags

    content {
      key                 = tag.key
      value               = tag.value
      propagate_at_launch = false
    }
  }

  lifecycle {
    # An autoscaler may set it, and AWS keeps it between min_size and max_size.
    ignore_changes = [desired_capacity]
  }
}

# A provider ID contains the zone, which this data source does not return, so each zone is queried separately. All
# zones of the cluster are queried, because members remain in a zone that was removed from the pool.
data "aws_instances" "members" {
  for_each             = local.cluster.subnets
  instance_tags        = { "aws:autoscaling:groupName" = local.name }
  instance_state_names = ["pending", "running", "stopping", "stopped"]

  filter {
    name   = "availability-zone"
    values = [each.key]
  }

  depends_on = [aws_autoscaling_group.this]
}

locals {
  group  = one(aws_autoscaling_group.this)
  wanted = try(local.group.desired_capacity, 0)
  members = flatten([
    for zone, found in data.aws_instances.members : [
      for id in sort(found.ids) : { provider_id = "aws:///${zone}/${id}", instance_id = id, failure_domain = zone }
    ]
  ])
  state = (
    local.group == null ? "terminated" :
    length(local.members) >= local.wanted ? "running" :
    length(local.members) == 0 ? "pending" : "degraded"
  )
}

output "provider_id" {
  value = try(local.group.arn, null)
}

output "provider_id_list" {
  value = local.members[*].provider_id
}

output "replicas" {
  value = length(local.members)
}

output "desired_replicas" {
  value = try(local.group.desired_capacity, null)
}

output "instances" {
  value = local.members
}

output "health" {
  value = {
    state   = local.state
    healthy = local.state == "running"
    message = "${length(local.members)} of ${local.wanted} members"
  }
}
