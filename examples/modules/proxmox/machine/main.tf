# One VM, with a disk that is imported from a cloud image. snippets.tf uploads its cloud-init data.

terraform {
  required_providers {
    proxmox = {
      # Versions before 0.124 can drop a new VM from the state, and can adopt and destroy another VM with the same ID.
      source  = "bpg/proxmox"
      version = "~> 0.127.1"
    }
  }
}

# The credentials have PROXMOX_VE_ENDPOINT, PROXMOX_VE_API_TOKEN, PROXMOX_VE_SSH_USERNAME and PROXMOX_VE_SSH_PRIVATE_KEY.
provider "proxmox" {
  # The provider's lock on the next free ID does not reach across Jobs.
  random_vm_ids = true

  # Without these blocks, the provider would connect to an address whose host key is not checked.
  ssh {
    dynamic "node" {
      for_each = toset([local.host, local.any_node])

      content {
        name    = node.value
        address = local.ssh_host
        port    = local.ssh_port
      }
    }
  }
}

locals {
  name            = "${var.captf_object.namespace}_${var.machine_name}"
  hosts           = var.captf_cluster_outputs.hosts
  interface_count = length(var.bridges)

  provider_id = "${var.provider_id_prefix}${var.machine_name}"

  # Talos's cloud controller manager takes the Node's provider ID from the metadata.
  metadata = yamlencode(merge(yamldecode(local.cloud_init_metadata), { provider-id = local.provider_id }))

  # Machines without a failure domain are spread over the nodes by their name.
  host = coalesce(
    var.failure_domain,
    element(keys(local.hosts), parseint(substr(sha256(local.name), 0, 6), 16)),
  )

  # A change of hosts can change local.host between two attempts, but the VM starts only next to its snippets.
  vm_node = try(local.snippet_nodes[0], local.host)
}

# With count, the outputs can detect that the VM was deleted.
resource "proxmox_virtual_environment_vm" "vm" {
  count = 1

  # Proxmox reuses IDs. CAPTF recognizes another VM with this ID by its name.
  name            = var.machine_name
  description     = trimspace(yamlencode(var.captf_tags))
  node_name       = local.vm_node
  pool_id         = var.resource_pool
  tags            = length(var.tags) > 0 ? sort(distinct(var.tags)) : null
  scsi_hardware   = "virtio-scsi-single"
  boot_order      = ["scsi0"]
  stop_on_destroy = true

  # Otherwise the destroy lists every storage, and fails if one is unavailable. The VM's own disks are still deleted.
  delete_unreferenced_disks_on_destroy = false

  operating_system {
    type = "l26"
  }

  cpu {
    cores = var.cpus
    type  = var.cpu_type
  }

  memory {
    dedicated = var.memory_mib
  }

  disk {
    interface    = "scsi0"
    datastore_id = var.pool
    import_from  = var.image
    size         = var.disk_gib
    discard      = "on"
    iothread     = true
  }

  # A CSI driver attaches its volumes to the SCSI bus, so these disks do not take its slots.
  dynamic "disk" {
    for_each = var.data_disks_gib

    content {
      interface    = "virtio${disk.key}"
      serial       = "data${disk.key}"
      datastore_id = var.pool
      size         = disk.value
      discard      = "on"
      iothread     = true
    }
  }

  dynamic "hostpci" {
    for_each = var.pci_mappings

    content {
      device  = "hostpci${hostpci.key}"
      mapping = hostpci.value
      rombar  = true
    }
  }

  dynamic "network_device" {
    for_each = var.bridges

    content {
      bridge      = network_device.value
      vlan_id     = try(var.vlan_ids[network_device.key], 0)
      mtu         = try(var.mtus[network_device.key], null)
      mac_address = try(upper(local.cloud_init_mac_addresses[network_device.key]), null)
    }
  }

  # Some cloud images do not boot without a serial console.
  serial_device {}

  # By default, every Job would wait 15 minutes for an agent that does not respond. A later refresh reads the addresses.
  agent {
    enabled = var.guest_agent
    timeout = "5s"

    wait_for_ip {
      disabled = length(var.captf_addresses) > 0
    }
  }

  initialization {
    # The kernels of some cloud images have no driver for an IDE drive.
    interface            = "scsi1"
    datastore_id         = var.pool
    user_data_file_id    = local.snippet_ids.user
    meta_data_file_id    = local.snippet_ids.meta
    network_data_file_id = local.snippet_ids.network
  }

  depends_on = [proxmox_virtual_environment_file.snippet]

  lifecycle {
    # A migration changes the node, and may change the storage. A CSI driver attaches more disks.
    # A VM also keeps the options for its destroy, under another version of this module.
    ignore_changes = [
      node_name, disk, initialization[0].datastore_id, initialization[0].file_format,
      delete_unreferenced_disks_on_destroy,
    ]

    precondition {
      condition     = length(local.snippet_nodes) <= 1
      error_message = "The snippets would be on the nodes ${join(" and ", local.snippet_nodes)}, because hosts has changed after a failed upload. Delete the Machine."
    }
  }
}
