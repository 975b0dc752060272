# A root configuration for one VM with provider 0.8, written without CAPTF in mind.

terraform {
  required_providers {
    libvirt = {
      source  = "registry.terraform.io/dmacvicar/libvirt"
      version = "0.8.3"
    }
  }
}

variable "uri" {
  type = string
}

variable "name" {
  type = string
}

variable "user_data" {
  type = string
}

variable "meta_data" {
  type = string
}

variable "network_config" {
  type = string
}

provider "libvirt" {
  uri = var.uri
}

resource "libvirt_volume" "disk" {
  name = "${var.name}.qcow2"
  size = 1048576
}

resource "libvirt_cloudinit_disk" "seed" {
  name           = "${var.name}-seed.iso"
  user_data      = var.user_data
  meta_data      = var.meta_data
  network_config = var.network_config
}

resource "libvirt_domain" "vm" {
  name      = var.name
  type      = "qemu"
  memory    = 64
  cloudinit = libvirt_cloudinit_disk.seed.id

  disk {
    volume_id = libvirt_volume.disk.id
  }

  network_interface {
    bridge = "br0"
  }
}
