# Shared by machine and machinepool through a symbolic link. Each of them defines:
#
#   local.nodes          a map from the name of each node, at most 63 characters, to its failure_domain (a string
#                        or null) and optionally its kubernetes_version
#   local.control_plane  whether the nodes run the control plane
#   local.node_labels    the labels that the kubelet registers
#
# and builds its outputs from local.observed.

variable "image" {
  type        = string
  default     = null
  description = "The node image. The default is kindest/node with the Kubernetes version as its tag."

  validation {
    condition     = var.image != null || var.kubernetes_version != null
    error_message = "Set the Kubernetes version of the Machine or MachinePool, or set the variable image."
  }
}

variable "mounts" {
  type        = list(object({ host_path = string, container_path = string, read_only = optional(bool, false) }))
  default     = []
  description = "Additional paths of the engine's host to mount, such as /dev/mapper on Btrfs and ZFS."
}

variable "data_disks_gib" {
  type        = list(number)
  default     = []
  description = "One volume for each item, at /mnt/data0, /mnt/data1 and so on. Docker does not limit their size."
}

variable "bootstrap_timeout_seconds" {
  type        = number
  default     = 600
  description = "How long the commands of the bootstrap data may take in total."

  validation {
    condition     = var.bootstrap_timeout_seconds >= 1 && var.bootstrap_timeout_seconds <= 1000
    error_message = "bootstrap_timeout_seconds must be between 1 and 1000."
  }
}

# Set by CAPTF.

variable "captf_cluster_outputs" {
  type = any

  validation {
    condition     = can(var.captf_cluster_outputs.control_plane_alias)
    error_message = "This module needs the exports of the Docker cluster module. Use that module for the TerraformCluster."
  }
}

variable "bootstrap_data" {
  type      = string
  sensitive = true

  validation {
    condition     = can(yamldecode(replace(base64decode(var.bootstrap_data), "/{{.*?}}/", "x")).runcmd[0])
    error_message = "The bootstrap data must be an uncompressed cloud-config with at least one command in runcmd."
  }
}

variable "bootstrap_format" {
  type = string

  validation {
    condition     = var.bootstrap_format == "cloud-config"
    error_message = "This module does not support Ignition. Set the format of the bootstrap configuration to cloud-config."
  }
}

locals {
  cluster = var.captf_cluster_outputs

  # The node image has no cloud-init. The cloud-config becomes a list of calls to the functions in bootstrap.sh.
  # Every argument is base64-encoded, so none needs quoting.
  hostname_template = "/{{ *(ds\\.meta_data\\.|v1\\.)?(local_)?hostname *}}/"
  cloud_configs = {
    for name in keys(local.nodes) : name => yamldecode(replace(base64decode(var.bootstrap_data), local.hostname_template, name))
  }
  commands = {
    for name, config in local.cloud_configs : name => {
      for section in ["bootcmd", "runcmd"] : section => [
        # A command is either a line for the shell or a list of arguments.
        for index, command in try(coalesce(config[section]), []) : format("run_command %s %d '%s'", section, index + 1, base64encode(
          try(tostring(command), join(" ", [for word in command : "'${replace(word, "'", "'\\''")}'"]))
        ))
      ]
    }
  }
  files = {
    for name, config in local.cloud_configs : name => [
      for file in try(coalesce(config.write_files), []) : format("write_file '%s'", join("' '", [
        for value in [
          file.path, try(file.permissions, "0644"), try(file.owner, "root:root"),
          try(file.encoding, ""), try(file.append, false), try(coalesce(file.content), ""),
        ] : base64encode(value)
      ]))
    ]
  }

  # The kubelet shares its disk, memory and cgroup tree with the engine's host.
  kubelet_arguments = concat(
    [
      "--cgroup-root=/kubelet",
      "--runtime-cgroups=/system.slice/containerd.service",
      "--fail-swap-on=false",
      "--eviction-hard=nodefs.available<0%,nodefs.inodesFree<0%,imagefs.available<0%",
      "--image-gc-high-threshold=100",
    ],
    [for key, value in local.node_labels : "--node-labels=${key}=${value}"],
  )
}

# captf:ignore=stored-bootstrap-data
resource "docker_container" "node" {
  for_each = local.nodes

  name     = each.key
  hostname = each.key
  image    = var.image != null ? var.image : "kindest/node:${replace(try(coalesce(each.value.kubernetes_version), var.kubernetes_version), "+", "_")}"

  # The node image runs systemd as PID 1 and containerd inside it. systemd logs to the terminal.
  privileged    = true
  security_opts = ["seccomp=unconfined", "apparmor=unconfined"]
  cgroupns_mode = "private"
  userns_mode   = "host"
  init          = false
  tty           = true
  tmpfs         = { "/run" = "", "/tmp" = "" }

  # A node routes the traffic of its pods. Without this setting, it depends on the host's.
  sysctls = { "net.ipv4.ip_forward" = "1" }

  # This policy starts the node again after a restart of the engine, but does not hide a node that keeps failing.
  restart         = "on-failure"
  max_retry_count = 1

  # With the default, a refresh treats a stopped container as an error instead of reporting it.
  must_run = false

  # containerd cannot create overlay file systems on top of the container's own.
  volumes {
    container_path = "/var"
  }

  dynamic "volumes" {
    for_each = var.data_disks_gib

    content {
      container_path = "/mnt/data${volumes.key}"
    }
  }

  dynamic "volumes" {
    for_each = concat([{ host_path = "/lib/modules", container_path = "/lib/modules", read_only = true }], var.mounts)

    content {
      host_path      = volumes.value.host_path
      container_path = volumes.value.container_path
      read_only      = volumes.value.read_only
    }
  }

  networks_advanced {
    name    = local.cluster.network
    aliases = local.control_plane ? [local.cluster.control_plane_alias] : []
  }

  dynamic "labels" {
    for_each = merge(var.captf_tags, {
      "captf.io/role"           = local.control_plane ? "control-plane" : "worker"
      "captf.io/failure-domain" = each.value.failure_domain == null ? "" : each.value.failure_domain
    })

    content {
      label = labels.key
      value = labels.value
    }
  }

  upload {
    file    = "/etc/default/kubelet"
    content = "KUBELET_EXTRA_ARGS=--provider-id=docker:////${each.key} ${join(" ", local.kubelet_arguments)}\n"
  }

  upload {
    file    = "/etc/systemd/system/multi-user.target.d/captf-bootstrap.conf"
    content = "[Unit]\nWants=captf-bootstrap.service\n"
  }

  upload {
    file    = "/etc/systemd/system/captf-bootstrap.service"
    content = <<-UNIT
      [Unit]
      Description=Run the bootstrap data of Cluster API
      After=multi-user.target containerd.service
      ConditionPathExists=!/captf/finished

      [Service]
      Type=exec
      Environment=HOME=/root
      ExecStart=/bin/bash /captf/bootstrap.sh /captf ${floor(var.bootstrap_timeout_seconds)} "${local.cluster.kindnet_subnet}"
    UNIT
  }

  upload {
    file    = "/captf/bootstrap.sh"
    content = file("${path.module}/bootstrap.sh")
  }

  # The provider has no write-only arguments, so the state contains this file.
  upload {
    file        = "/captf/steps"
    permissions = "0600"
    content     = sensitive(join("\n", concat(local.commands[each.key].bootcmd, local.files[each.key], local.commands[each.key].runcmd, [""])))
  }

  # The apply waits until the bootstrap has finished, with or without success. A failed bootstrap must not fail the
  # apply: the next apply would replace the container, and its log with it.
  wait         = true
  wait_timeout = floor(var.bootstrap_timeout_seconds) + 120

  healthcheck {
    test         = ["CMD", "test", "-e", "/captf/finished"]
    interval     = "5s"
    start_period = "${floor(var.bootstrap_timeout_seconds) + 120}s"
  }

  lifecycle {
    # Every change would replace the container, and the bootstrap data of a pool changes every few minutes.
    ignore_changes = all
  }
}

data "docker_containers" "all" {
  depends_on = [docker_container.node]
}

# bootstrap.sh writes its result to the console.
data "docker_logs" "node" {
  for_each = docker_container.node

  name            = each.value.id
  discard_headers = false # The log of a terminal has none.
}

locals {
  statuses = { for container in data.docker_containers.all.containers : container.id => container.state }

  containers = {
    for name, container in docker_container.node : name => {
      address = try(container.network_data[0].ip_address, "")
      status  = lookup(local.statuses, container.id, "removed")
      result  = try(regex("captf-bootstrap: ([^\r\n]*)", join("\n", data.docker_logs.node[name].logs_list_string))[0], null)
    }
  }

  # The nodes whose containers exist. `state`, `healthy` and `message` are as in the health output.
  observed = {
    for name, container in local.containers : name => {
      provider_id = "docker:////${name}"
      addresses = [
        for type, address in { Hostname = name, InternalIP = container.address } : { type = type, address = address } if address != ""
      ]
      state = (
        container.status != "running" ? lookup(local.container_states, container.status, "unknown") :
        container.result == null ? "pending" :
        container.result == "succeeded" ? "running" : "degraded"
      )
      healthy = container.status == "running" && container.result == "succeeded"
      message = (
        container.status != "running" ? "The status of the container ${name} is ${container.status}." :
        container.result == null ? "The container ${name} is running its bootstrap data." :
        container.result == "succeeded" ? null :
        "The bootstrap failed. For the full log, run: docker exec ${name} cat /captf/bootstrap.log. ${container.result}"
      )
    }
  }
}
