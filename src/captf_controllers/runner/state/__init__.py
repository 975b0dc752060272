"""Reads, locks, writes and restores the Terraform state during a Job."""
