# One EC2 instance. The user variables are in node.tf.

variable "machine_name" {
  type = string
}

variable "control_plane" {
  type = bool
}

variable "failure_domain" {
  type    = string
  default = null

  validation {
    condition     = var.failure_domain == null || can(local.cluster.subnets[var.failure_domain])
    error_message = "The failure domain must be one of ${join(", ", keys(local.cluster.subnets))}."
  }
}

locals {
  role        = var.control_plane ? "control-plane" : "worker"
  node_labels = {} # Cluster API labels the Node of a Machine itself.

  # Machines without a failure domain are spread across the zones by a hash of their names.
  zone = coalesce(
    var.failure_domain,
    element(keys(local.cluster.subnets), parseint(substr(sha256(var.machine_name), 0, 4), 16)),
  )
}

resource "aws_instance" "this" {
  # With count, a terminated instance becomes an empty list, which the outputs can detect.
  count = 1

  ami                    = var.ami
  instance_type          = var.instance_type
  subnet_id              = local.cluster.subnets[local.zone]
  vpc_security_group_ids = [local.cluster.security_group]
  iam_instance_profile   = local.cluster.instance_profiles[local.role]
  user_data              = local.user_data
  tags                   = local.tags

  # The check drops pod traffic that is not encapsulated, such as Calico's traffic within a subnet.
  source_dest_check = false

  # With a hop limit of 1, only the host network can use the role and read the bootstrap data.
  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    volume_size = var.root_volume_gib
    volume_type = "gp3"
    encrypted   = true
  }

  dynamic "ebs_block_device" {
    for_each = var.volumes_gib

    content {
      device_name = ebs_block_device.key
      volume_size = ebs_block_device.value
      volume_type = "gp3"
      encrypted   = true
    }
  }

  dynamic "instance_market_options" {
    for_each = var.spot ? ["spot"] : []

    content {
      market_type = "spot"
    }
  }

  lifecycle {
    # Volumes that Kubernetes attaches must not count as drift.
    ignore_changes = [ebs_block_device]
  }

  depends_on = [aws_ssm_parameter.bootstrap]
}

resource "aws_lb_target_group_attachment" "api" {
  for_each         = toset(var.control_plane ? local.cluster.api_target_groups : [])
  target_group_arn = each.key
  target_id        = one(aws_instance.this[*].id)
}

locals {
  instance = one(aws_instance.this)
  states   = { pending = "pending", running = "running", stopping = "stopped", stopped = "stopped" }
  state    = try(local.states[local.instance.instance_state], "terminated")
}

output "provider_id" {
  value = try("aws:///${local.zone}/${local.instance.id}", null)
}

output "addresses" {
  value = [
    for type, address in try({ InternalIP = local.instance.private_ip, InternalDNS = local.instance.private_dns }, {}) :
    { type = type, address = address } if address != ""
  ]
}

output "failure_domain" {
  value = local.zone
}

output "interruptible" {
  value = var.spot
}

output "health" {
  value = { state = local.state, healthy = local.state == "running" }
}
