"""Reads, locks, protects, backs up and restores the Terraform state that the `kubernetes` backend stores in Secrets."""
