# The variables that users set in spec.variables. cloud-init.tf has one more.

variable "image" {
  description = "The volume ID of an uncompressed cloud image with the content type import. Every node must have it."
  type        = string

  validation {
    condition     = can(regex("^[^:/]+:import/.", var.image))
    error_message = "Set image to a volume ID with the content type import, such as local:import/debian-12.qcow2."
  }
}

variable "pool" {
  description = "The storage for the disk and the cloud-init drive."
  type        = string
  default     = "local-lvm"
}

variable "snippet_pool" {
  description = "The storage for cloud-init's files. It needs the content type snippets, and should be shared."
  type        = string
  default     = "local"
}

variable "bridges" {
  description = "The bridge for each interface, in the order of spec.addressesFromPools."
  type        = list(string)
  default     = ["vmbr0"]
}

variable "vlan_ids" {
  description = "The VLAN tag for each interface, in the order of bridges. An interface with 0, or without an entry, has no tag."
  type        = list(number)
  default     = []
}

variable "cpus" {
  description = "The number of virtual CPUs. kubeadm needs two for a control plane node."
  type        = number
  default     = 2
}

variable "cpu_type" {
  description = "The CPU model. The type host is faster, but a live migration then needs nodes with the same CPU."
  type        = string
  default     = "x86-64-v2-AES"
}

variable "memory_mib" {
  description = "The memory in MiB."
  type        = number
  default     = 4096
}

variable "disk_gib" {
  description = "The size of the disk in GiB. It must not be less than the virtual size of the image."
  type        = number
  default     = 20
}

variable "guest_agent" {
  description = "Whether the image runs the QEMU guest agent, which reports the addresses from DHCP."
  type        = bool
  default     = false
}

variable "provider_id_prefix" {
  description = "The Node's provider ID is this text and the machine's name. k3s sets k3s://, and RKE2 sets rke2://."
  type        = string
  default     = "captf://"
}
