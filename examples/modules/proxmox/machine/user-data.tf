# The bootstrap data as text, for a provider that takes no binary user data.

locals {
  # This is the start of a gzip file in base64.
  is_compressed = startswith(var.bootstrap_data, "H4sI")

  # cloud-init decodes and decompresses a MIME message of this type.
  user_data = !local.is_compressed ? base64decode(var.bootstrap_data) : <<-END
    MIME-Version: 1.0
    Content-Type: application/x-gzip
    Content-Transfer-Encoding: base64

    ${var.bootstrap_data}
  END
}
