# Shared by machine and machinepool through a symbolic link. Each of them defines local.role and local.node_labels.

variable "ami" {
  type        = string
  description = "An AMI with the right version of kubeadm, cloud-init 22.2 or later, and the AWS CLI."

  validation {
    condition     = startswith(var.ami, "ami-")
    error_message = "ami must be the ID of an image in the cluster's region, like ami-0123456789abcdef0."
  }
}

variable "instance_type" {
  type    = string
  default = "t3.large"
}

variable "spot" {
  type        = bool
  default     = false
  description = "Whether to use Spot Instances, which AWS can interrupt."
}

variable "root_volume_gib" {
  type    = number
  default = 40
}

variable "volumes_gib" {
  type        = map(number)
  default     = {}
  description = "The sizes of additional volumes by device name, such as /dev/sdf. They are deleted with the instance, so no MachineHealthCheck replaces a Machine that has them."
}

# Set by CAPTF.

variable "captf_cluster_outputs" {
  type = any

  validation {
    condition     = can(var.captf_cluster_outputs.instance_profiles)
    error_message = "This module needs the exports of the AWS cluster module. Use that module for the TerraformCluster."
  }
}

variable "bootstrap_data" {
  type      = string
  sensitive = true
}

variable "bootstrap_format" {
  type = string

  validation {
    condition     = var.bootstrap_format == "cloud-config"
    error_message = "This module uses cloud-init. Set the format of the bootstrap configuration to cloud-config."
  }
}

provider "aws" {
  region = local.cluster.region

  # With credentials for another account, the provider would treat every resource as deleted.
  allowed_account_ids = [local.cluster.account]

  default_tags {
    tags = var.captf_tags
  }

  # This tag is no drift, and no apply may remove it.
  ignore_tags {
    keys = [local.fetched_tag]
  }
}

locals {
  cluster = var.captf_cluster_outputs
  tags    = merge(var.captf_tags, local.cluster.tags, { Name = var.captf_object.name })

  # A parameter holds 4 KB, so the data is split into parts. It starts with its hash, so that an instance can verify
  # that all parts are from the same version.
  bootstrap_hash  = sha256(var.bootstrap_data)
  bootstrap_text  = "${local.bootstrap_hash}${var.bootstrap_data}"
  bootstrap_parts = nonsensitive(ceil(length(local.bootstrap_text) / 4000))
  bootstrap_path  = "/captf/${local.cluster.name}/${local.role}/${var.captf_object.kind}/${var.captf_object.name}"

  user_data = templatefile("${path.module}/boothook.sh.tftpl", {
    region      = local.cluster.region
    path        = local.bootstrap_path
    parts       = local.bootstrap_parts
    fetched_tag = local.fetched_tag
    is_pool     = var.captf_object.kind == "TerraformMachinePool"
    labels      = join(",", [for key, value in local.node_labels : "${key}=${value}"])
  })
}

# Secrets Manager is not suitable, because a pool's data changes more often than its version limit allows.
resource "aws_ssm_parameter" "bootstrap" {
  count            = local.bootstrap_parts
  name             = "${local.bootstrap_path}/${count.index + 1}"
  type             = "SecureString"
  value_wo         = substr(local.bootstrap_text, count.index * 4000, 4000)
  value_wo_version = parseint(substr(local.bootstrap_hash, 0, 12), 16)
}
