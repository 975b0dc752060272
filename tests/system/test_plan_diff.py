"""The diff of a plan from real Terraform or OpenTofu shows every change and no secret."""

from __future__ import annotations

import base64
import json
import subprocess
from pathlib import Path

from captf_controllers.runner.plan.plan_diff import render_diff
from captf_controllers.runner.plan.summary import parse_plan
from captf_controllers.runner.redaction import Redactor, add_credential, add_plan, add_variables
from captf_runtime.testing.programs import require

MODULE = """
variable "new" { type = bool }
variable "pin" { sensitive = true }
variable "password" { sensitive = true }
variable "bootstrap_data" { sensitive = true }
variable "token" {}

resource "terraform_data" "network" {
  triggers_replace = var.new ? "10.1.0.0/16" : "10.0.0.0/16"
}

resource "terraform_data" "settings" {
  triggers_replace = {
    name   = "web"
    size   = 20
    ports  = var.new ? [22, 443, 8080] : [22, 80, 8080, 9000]
    tags   = var.new ? { "captf.io/team" = "b\\u001b[2J" } : { "captf.io/team" = "a", old = "x" }
    policy = jsonencode({ Effect = var.new ? "Deny" : "Allow", Version = "1" })
    script = "set -e\\necho ${var.new}\\nexit\\n"
  }
}

# The provider copies `input` to `output` without the sensitive mark.
resource "terraform_data" "secrets" {
  count = var.new ? 0 : 1
  input = {
    pin      = var.pin
    url      = nonsensitive("postgres://admin:${var.password}@db")
    ignition = nonsensitive(base64decode(var.bootstrap_data))
    encoded  = base64encode("export TOKEN=${var.token}")
  }
}

resource "terraform_data" "added" {
  count = var.new ? 1 : 0
  input = { login = var.password, token = var.token, empty = [] }
}

output "control_plane_endpoint" {
  value     = { host = var.new ? "b.example.com" : "a.example.com", port = 6443 }
  sensitive = true
}

output "exports" {
  value     = { generated = "generated-${var.new}" }
  sensitive = true
}
"""
VALUES = {
    "pin": 917,
    "password": "correct-horse",
    "token": "cloud-token-1234",
    "bootstrap_data": base64.b64encode(b'{"passwd": {"key": "join-key"}}').decode(),
}
EXPECTED = """\
  # terraform_data.added[0] will be created
  + resource "terraform_data" "added" {
      + id     = (known after apply)
      + input  = {
          + empty = []
          + login = (sensitive value)
          + token = (sensitive value)
        }
      + output = (known after apply)
    }

  # terraform_data.network must be replaced
-/+ resource "terraform_data" "network" {
      ~ id               = "ID" -> (known after apply)
      ~ triggers_replace = "10.0.0.0/16" -> "10.1.0.0/16" # forces replacement
    }

  # terraform_data.secrets[0] will be destroyed
  # (because its index is out of range for count)
  - resource "terraform_data" "secrets" {
      - id     = "ID" -> null
      - input  = {
          - encoded  = (sensitive value)
          - ignition = (sensitive value)
          - pin      = (sensitive value)
          - url      = (sensitive value)
        } -> null
      - output = {
          - encoded  = (sensitive value)
          - ignition = (sensitive value)
          - pin      = (sensitive value)
          - url      = (sensitive value)
        } -> null
    }

  # terraform_data.settings must be replaced
-/+ resource "terraform_data" "settings" {
      ~ id               = "ID" -> (known after apply)
      ~ triggers_replace = { # forces replacement
            name   = "web"
          ~ policy = jsonencode({
              ~ Effect = "Allow" -> "Deny"
                # (1 unchanged attribute hidden)
            })
          ~ ports  = [
                # (1 unchanged element hidden)
              ~ 80 -> 443,
                # (1 unchanged element hidden)
              - 9000,
            ]
          ~ script = <<-EOT
                # (1 unchanged line hidden)
              - echo false
              + echo true
                # (1 unchanged line hidden)
            EOT
          ~ tags   = {
              ~ "captf.io/team" = "a" -> "b\\u001b[2J"
              - old             = "x"
            }
            # (1 unchanged attribute hidden)
        }
    }

Changes to Outputs:
  ~ control_plane_endpoint = {
      ~ host = "a.example.com" -> "b.example.com"
        # (1 unchanged attribute hidden)
    }
  ~ exports                = (sensitive value)
"""


def test_diff_shows_attributes_and_hides_secrets(tmp_path: Path) -> None:
    def run(*arguments: str) -> bytes:
        command = [require("terraform", "tofu"), *arguments]
        return subprocess.check_output(command, cwd=tmp_path, env={"CHECKPOINT_DISABLE": "1"})

    (tmp_path / "main.tf").write_text(MODULE)
    (tmp_path / "terraform.tfvars.json").write_text(json.dumps(VALUES))
    run("apply", "-auto-approve", "-var=new=false")
    run("plan", "-out=saved", "-var=new=true")
    plan, redactor = parse_plan(run("show", "-json", "saved")), Redactor()
    add_variables(redactor, {"variable": {"password": {"sensitive": True}}}, VALUES)
    add_credential(redactor, "CLOUD_TOKEN", str(VALUES["token"]))
    add_plan(redactor, plan.document)
    diff = render_diff(plan, redactor.redact)
    for resource in json.loads((tmp_path / "terraform.tfstate").read_text())["resources"]:
        for instance in resource["instances"]:
            diff = diff.replace(instance["attributes"]["id"], "ID")
    assert diff + "\n" == EXPECTED
