"""The members of a TerraformMachinePool, their Machines and their rollouts.

`scaling_and_rollout` chooses the members that are added and removed, and `reconcile.members` executes that choice.
"""
