"""Prepares the working directory, and runs Terraform or OpenTofu in it."""
