# Added to the example pool module, this creates a port and a server for each member in the simulated cloud of servers.tf.
# The failure domain is the index by which a test makes a call fail.

variable "cloud" {
  type        = string
  description = "Folder of the cloud."
}

variable "captf_members" {
  type = map(object({ kubernetes_version = string, failure_domain = string }))
}

resource "terraform_data" "port" {
  for_each = var.captf_members
  input    = var.cloud

  provisioner "local-exec" {
    when    = destroy
    command = "test ! -e ${self.input}/port-in-use"
  }
}

resource "terraform_data" "member" {
  for_each = var.captf_members
  input    = { provider = "${var.cloud}/provider", name = each.key, zone = each.value.failure_domain }

  depends_on = [terraform_data.port]

  provisioner "local-exec" {
    command = "${self.input.provider} create ${self.input.name} ${self.input.zone}"
  }

  provisioner "local-exec" {
    when    = destroy
    command = "${self.input.provider} destroy ${self.input.name} ${self.input.zone}"
  }
}
