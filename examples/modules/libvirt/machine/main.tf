# One VM, with a copy-on-write disk, a cloud-init seed and any data disks. For another platform, replace this file and outputs.tf.

terraform {
  required_providers {
    libvirt = {
      source  = "dmacvicar/libvirt"
      version = "~> 0.9.7"
    }
  }
}

provider "libvirt" {
  uri = lookup(local.hosts, local.host, values(local.hosts)[0])
}

locals {
  name  = "${var.captf_object.namespace}_${var.machine_name}"
  hosts = var.captf_cluster_outputs.hosts

  provider_id = "${var.provider_id_prefix}${var.machine_name}"

  # Talos's cloud controller manager takes the Node's provider ID from the metadata.
  metadata = yamlencode(merge(yamldecode(local.cloud_init_metadata), { provider-id = local.provider_id }))

  # Machines without a failure domain are spread over the hosts by their name.
  host = coalesce(
    var.failure_domain,
    element(keys(local.hosts), parseint(substr(sha256(local.name), 0, 6), 16)),
  )

  sources = (
    length(var.networks) > 0
    ? [for name in var.networks : { bridge = null, network = { network = name } }]
    : [for name in var.bridges : { bridge = { bridge = name }, network = null }]
  )
  interface_count = length(local.sources)

  console_log = var.console_log_directory == "" ? null : { file = "${var.console_log_directory}/${local.name}-console.log", append = "on" }
}

# This is a file in the Job. libvirt_volume.seed uploads it to the host.
resource "libvirt_cloudinit_disk" "seed" {
  name           = local.name
  user_data      = local.user_data
  meta_data      = local.metadata
  network_config = local.cloud_init_network_config

  lifecycle {
    precondition {
      condition     = contains(keys(local.hosts), local.host)
      error_message = "The failure domain ${local.host} is not a host. Use one of: ${join(", ", keys(local.hosts))}."
    }

    precondition {
      condition     = local.interface_count == length(local.cloud_init_mac_addresses)
      error_message = "The VM has ${local.interface_count} interfaces, and addresses for ${length(local.cloud_init_mac_addresses)}. List one of bridges or networks for each network in addressesFromPools."
    }

    precondition {
      condition     = var.bootstrap_format != "ignition"
      error_message = "This module passes the bootstrap data as user data, which Ignition does not read. Use the format cloud-config."
    }
  }
}

# With count, the outputs can detect that a resource was deleted.
resource "libvirt_volume" "seed" {
  count = 1

  name   = "${local.name}-seed.iso"
  pool   = var.pool
  create = { content = { url = libvirt_cloudinit_disk.seed.path } }

  lifecycle {
    # Later Jobs do not have the file, and the provider cannot update a volume.
    ignore_changes = [create]
  }
}

resource "libvirt_volume" "disk" {
  count = 1

  name          = "${local.name}.qcow2"
  pool          = var.pool
  capacity      = var.disk_gib * pow(1024, 3)
  target        = { format = { type = "qcow2" } }
  backing_store = { path = var.image, format = { type = "qcow2" } }
}

resource "libvirt_volume" "data" {
  count = length(var.data_disks_gib)

  # A machine's name has no underscore, so this cannot be the disk of another machine.
  name     = "${local.name}_data${count.index}.qcow2"
  pool     = var.pool
  capacity = var.data_disks_gib[count.index] * pow(1024, 3)
  target   = { format = { type = "qcow2" } }
}

resource "libvirt_domain" "vm" {
  count = 1

  name        = local.name
  description = trimspace(yamlencode(var.captf_tags))
  type        = var.domain_type
  vcpu        = var.cpus
  memory      = var.memory_mib
  memory_unit = "MiB"
  running     = true
  autostart   = true

  os       = { type = "hvm", type_arch = "x86_64", type_machine = "q35" }
  cpu      = var.domain_type == "kvm" ? { mode = "host-passthrough" } : null
  features = { acpi = true }

  devices = {
    # The disks are named by path, because libvirt's AppArmor profiles do not cover disks of the type volume.
    disks = concat(
      [
        {
          source = { file = { file = libvirt_volume.disk[0].path } }
          target = { dev = "vda", bus = "virtio" }
          driver = { type = "qcow2" }
        },
        {
          # The kernels of some cloud images have no driver for a CD-ROM drive.
          source = { file = { file = libvirt_volume.seed[0].path } }
          target = { dev = "vdb", bus = "virtio" }
          driver = { type = "raw" }
        },
      ],
      [
        for index, volume in libvirt_volume.data : {
          source = { file = { file = volume.path } }
          target = { dev = "vd${substr("cdefghijklmnop", index, 1)}", bus = "virtio" }
          driver = { type = "qcow2" }
          serial = "data${index}"
        }
      ],
    )

    interfaces = [
      for index, source in local.sources : {
        source = source
        model  = { type = "virtio" }
        mac    = try({ address = local.cloud_init_mac_addresses[index] }, null)
      }
    ]

    # Some cloud images do not boot without a serial console and a display adapter.
    consoles = [{ target = { type = "serial" }, log = local.console_log }]
    videos   = [{ model = { type = "vga", vram = 16384, heads = 1, primary = "yes" } }]
    channels = [{ source = { unix = {} }, target = { virt_io = { name = "org.qemu.guest_agent.0" } } }]
  }

  lifecycle {
    # A VM keeps the MAC addresses and the console that it was created with, also under another version of this module.
    ignore_changes = [devices.interfaces, devices.consoles]
  }
}

# Addresses from DHCP are known on a libvirt network, or if the image runs the QEMU guest agent.
data "libvirt_domain_interface_addresses" "vm" {
  count = length(var.captf_addresses) == 0 ? length(libvirt_domain.vm) : 0

  domain = libvirt_domain.vm[0].uuid
}
