"""Manages the members of a TerraformMachinePool and their Machines."""
