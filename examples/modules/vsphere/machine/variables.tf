# The variables that users set in spec.variables. cloud-init.tf has one more.

variable "datacenter" {
  description = "The name of the datacenter."
  type        = string
}

variable "compute_cluster" {
  description = "The compute cluster for a machine without a failure domain. A failure domain names a compute cluster."
  type        = string
}

variable "datastore" {
  description = "The datastore for the disks."
  type        = string
}

variable "template" {
  description = "The name or path of the template. It needs one disk, and must exist until its last VM is deleted."
  type        = string
}

variable "networks" {
  description = "The port group for each interface, in the order of spec.addressesFromPools."
  type        = list(string)
  default     = ["VM Network"]
}

variable "folder" {
  description = "An existing folder for the VM, relative to the datacenter's VM folder."
  type        = string
  default     = null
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
  description = "The size of the disk in GiB. A larger disk of the template keeps its size."
  type        = number
  default     = 20
}

variable "data_disks_gib" {
  description = "The size of each blank data disk in GiB. The first is SCSI unit 1. They are destroyed with the VM."
  type        = list(number)
  default     = []

  validation {
    condition     = length(var.data_disks_gib) <= 14 && alltrue([for size in var.data_disks_gib : try(size >= 1 && size == floor(size), false)])
    error_message = "Set data_disks_gib to a list of at most 14 whole numbers above 0, such as [100]."
  }
}

variable "provider_id_prefix" {
  description = "The Node's provider ID is this text and the machine's name. k3s sets k3s://, and RKE2 sets rke2://."
  type        = string
  default     = "captf://"
}
