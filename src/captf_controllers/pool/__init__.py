"""The members of a TerraformMachinePool, their Machines and their rollouts.

`next_members` chooses the members that are added and removed, and `reconcile.members` executes that choice.
"""
