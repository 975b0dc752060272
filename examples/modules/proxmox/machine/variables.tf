# The variables that users set in spec.variables. cloud-init.tf has one more.

variable "image" {
  description = "The volume ID of an uncompressed cloud image with the content type import. Every node must have it."
  type        = string

  validation {
    condition     = can(regex("^[^:/]+:import/.", var.image))
    error_message = "Set image to a volume ID with the content type import, such as local:import/ubuntu.qcow2."
  }

  validation {
    condition     = can(regex("[.](qcow2|raw|vmdk)$", var.image))
    error_message = "Proxmox imports only a disk whose name ends in .qcow2, .raw or .vmdk. Ubuntu's .img file has the format qcow2, so rename it on the storage and in image."
  }
}

variable "pool" {
  description = "The storage for the disks and the cloud-init drive."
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

variable "mtus" {
  description = "The MTU of each interface, in the order of bridges. 1 takes the bridge's MTU. 0, or no entry, leaves it to Proxmox."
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

variable "data_disks_gib" {
  description = "The size of each blank data disk in GiB. The first is /dev/disk/by-id/virtio-data0. They are destroyed with the VM."
  type        = list(number)
  default     = []

  validation {
    condition     = length(var.data_disks_gib) <= 14 && alltrue([for size in var.data_disks_gib : try(size >= 1 && size == floor(size), false)])
    error_message = "Set data_disks_gib to a list of at most 14 whole numbers above 0, such as [100]."
  }
}

variable "pci_mappings" {
  description = "The name of a PCI resource mapping for each device to pass through. The token needs Mapping.Use for it."
  type        = list(string)
  default     = []
}

variable "resource_pool" {
  description = "An existing resource pool for the VM."
  type        = string
  default     = null
}

variable "tags" {
  description = "The VM's tags in Proxmox. The token needs VM.Config.Options on /vms, and not only on the resource pool."
  type        = list(string)
  default     = []

  # Proxmox stores tags in lower case, so any other spelling would be reported as drift.
  validation {
    condition     = alltrue([for tag in var.tags : can(regex("^[a-z0-9_][a-z0-9_+.-]*$", tag))])
    error_message = "Use only lower-case letters, digits and the characters _+.- in tags, and start each tag with a letter or a digit."
  }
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
