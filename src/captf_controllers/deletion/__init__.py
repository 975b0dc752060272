"""Deletion of a TerraformCluster, TerraformMachine or TerraformMachinePool: destroy, hold, abandon, retain, cleanup.

`decision` chooses the next step with pure functions over the facts that `captf_controllers.observe` gathers. `cleanup`
deletes or retains the object's Secrets.
"""
