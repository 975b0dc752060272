"""Deletion of a TerraformCluster, TerraformMachine or TerraformMachinePool: destroy, hold, abandon, retain, cleanup.

`cause` finds out whether the deletion was requested, and `facts` collects what else is known. `decision` chooses the
next step, and `waits` describes a held deletion. `cleanup` deletes or retains the object's Secrets.
"""
