"""The addresses of a TerraformMachine, from Cluster API's IPAM providers.

A provider frees an address as soon as its claim has a deletion timestamp, so a finalizer cannot protect it. A claim
is therefore not owned by its machine, although the IPAM contract recommends that: the garbage collector would delete it
in a foreground deletion, and after a restore with outdated UIDs. A label makes `clusterctl move` take the claim
instead, and only the cleanup of the machine deletes it.

A claim has the UID of its machine from its creation. However that machine disappears, a later one with its name can
neither use nor release the claim, unless it has the same instance: after a move, a restore or an adoption.

Modules:
    needs: which claims a machine needs, and whether a claim satisfies its need. Pure.
    conflicts: whether an address from a pool is already in use. Pure.
    providers: facts about particular IPAM providers.
    claims: the requests that create, read, keep and release claims.
    move_order: the owner references that keep `clusterctl move` from releasing an address.
    watches: the informers, which start when a machine first needs them.
"""
