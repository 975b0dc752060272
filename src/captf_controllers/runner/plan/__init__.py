"""Reads a Terraform plan: its counts, its hash, and the diff that an approver sees."""
