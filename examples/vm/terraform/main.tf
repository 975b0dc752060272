# An ordinary root configuration for one VM with cloud-init and a static address. A container stands in for the VM.

terraform {
  required_providers {
    docker = {
      source  = "registry.terraform.io/kreuzwerker/docker"
      version = "~> 4.2"
    }
  }
}

provider "docker" {}

variable "name" {
  type = string
}

variable "image" {
  type    = string
  default = "captf-vm"
}

variable "image_tag" {
  type = string
}

variable "cpus" {
  type    = number
  default = 2
}

variable "address" {
  type = string
}

variable "user_data" {
  type      = string
  sensitive = true
}

variable "meta_data" {
  type = string
}

variable "tags" {
  type    = map(string)
  default = {}
}

resource "docker_container" "vm" {
  name     = var.name
  hostname = var.name
  image    = "${var.image}:${var.image_tag}"

  # A container has no CPUs of its own, so the size sets its share of the host's.
  cpu_shares = var.cpus * 512

  networks_advanced {
    name         = "kind"
    ipv4_address = var.address
  }

  # A hypervisor provides these two files on a cloud-init drive.
  upload {
    file    = "/var/lib/cloud/seed/nocloud/meta-data"
    content = var.meta_data
  }

  upload {
    file        = "/var/lib/cloud/seed/nocloud/user-data"
    permissions = "0600"
    content     = var.user_data
  }

  dynamic "labels" {
    for_each = var.tags

    content {
      label = labels.key
      value = labels.value
    }
  }

  # The remaining settings let the container run systemd and containerd, and be stopped like a VM.
  privileged    = true
  cgroupns_mode = "private"
  tty           = true
  must_run      = false
  tmpfs         = { "/run" = "", "/tmp" = "" }
  sysctls       = { "net.ipv4.ip_forward" = "1" }

  volumes {
    container_path = "/var"
  }

  lifecycle {
    # The engine reports the image by its ID, and adds options to a privileged container.
    ignore_changes = [image, security_opts]
  }
}
