"""Read-only observation of a TerraformCluster, TerraformMachine or TerraformMachinePool: settings, holds and evidence.

The controller and the `captf` command share this package, so both reach the same result from the same objects.
Nothing in it writes to the API server.
"""
