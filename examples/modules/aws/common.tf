# Shared by all three modules through a symbolic link.

terraform {
  required_version = ">= 1.11" # write-only arguments

  required_providers {
    aws = {
      # The explicit host lets Terraform and OpenTofu use the same mirror.
      source  = "registry.terraform.io/hashicorp/aws"
      version = "~> 6.46"
    }
  }
}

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

variable "kubernetes_version" {
  type    = string
  default = null
}

locals {
  # The tag of a parameter with bootstrap data that its instance has fetched.
  fetched_tag = "captf.io/fetched"
}
