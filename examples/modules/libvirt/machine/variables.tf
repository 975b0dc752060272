# The variables that users set in spec.variables. cloud-init.tf has one more.

variable "image" {
  description = "The path of a cloud image in the qcow2 format. It must be on every host until its last VM is deleted."
  type        = string

  validation {
    condition     = can(regex("^/", var.image))
    error_message = "Set image to an absolute path on the host, such as /var/lib/libvirt/images/ubuntu.qcow2."
  }
}

variable "pool" {
  description = "The storage pool for the disks and the seed. It must store files, as the type dir does."
  type        = string
  default     = "default"
}

variable "bridges" {
  description = "The bridge on the host for each interface, in the order of spec.addressesFromPools."
  type        = list(string)
  default     = ["br0"]
}

variable "networks" {
  description = "The libvirt network for each interface. If the list is not empty, it replaces bridges."
  type        = list(string)
  default     = []
}

variable "cpus" {
  description = "The number of virtual CPUs. kubeadm needs two for a control plane node."
  type        = number
  default     = 2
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

variable "data_disks_gib" {
  description = "The size of each blank data disk in GiB. The first is /dev/disk/by-id/virtio-data0. They are destroyed with the VM."
  type        = list(number)
  default     = []

  validation {
    condition     = length(var.data_disks_gib) <= 14 && alltrue([for size in var.data_disks_gib : try(size >= 1 && size == floor(size), false)])
    error_message = "Set data_disks_gib to a list of at most 14 whole numbers above 0, such as [100]."
  }
}

variable "domain_type" {
  description = "The type kvm needs hardware virtualization. The type qemu emulates the CPU, which is slow."
  type        = string
  default     = "kvm"
}

variable "console_log_directory" {
  description = "The directory on the host for the log of the VM's console. An empty string turns the log off."
  type        = string
  default     = "/var/log/libvirt/qemu"

  validation {
    condition     = can(regex("^(/|$)", var.console_log_directory))
    error_message = "Set console_log_directory to an absolute path on the host, or to an empty string."
  }
}

variable "provider_id_prefix" {
  description = "The Node's provider ID is this text and the machine's name. k3s sets k3s://, and RKE2 sets rke2://."
  type        = string
  default     = "captf://"
}
