"""Prepares, verifies, uploads and restores the Terraform state from the module's container."""
