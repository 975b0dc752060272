# Added to an example module, this quotes every secret that the module knows, without Terraform's sensitive marks.
# A file in the folder `var.switches` makes a step fail. The test defines `local.role_secrets` for each role.

variable "switches" {
  type = string
}

variable "note" {
  type      = string
  sensitive = true
}

resource "terraform_data" "seed" {}

resource "terraform_data" "password" {
  triggers_replace = sensitive("generated-${sha1(terraform_data.seed.id)}")
}

locals {
  credentials = "${path.root}/../../../var/run/captf/credentials"
  secrets = concat(
    [file("${local.credentials}/DEMO_TOKEN"), file("${local.credentials}/IPMI_PWD")],
    [var.note, terraform_data.password.triggers_replace],
    local.role_secrets,
  )
  error = nonsensitive("refused: ${join(" ", local.secrets)}")

  failing_plan = tonumber(fileexists("${var.switches}/plan") ? local.error : "0")
}

resource "terraform_data" "failing_provisioner" {
  input = { error = local.error, switch = "${var.switches}/provisioner" }

  provisioner "local-exec" {
    command     = "echo \"$ERROR\"; test ! -e '${self.input.switch}'"
    environment = { ERROR = self.input.error }
  }

  provisioner "local-exec" {
    when        = destroy
    command     = "echo \"$ERROR\"; test ! -e '${self.input.switch}'"
    environment = { ERROR = self.input.error }
  }
}
