"""The addresses of a TerraformMachine, from Cluster API's IPAM providers.

A provider frees an address as soon as its claim has a deletion timestamp, so a finalizer cannot protect it. A claim
therefore has no owner reference, although the IPAM contract recommends one: the garbage collector would follow it in a
foreground deletion, and after a restore with outdated UIDs. A label makes `clusterctl move` take the claim instead,
and only the cleanup of the machine deletes it.

A claim has the UID of its machine from its creation. However that machine disappears, a later one with its name can
neither use nor release the claim, unless it has the same instance: after a move, a restore or an adoption.

Modules:
    needs: which claims a machine needs, and whether a claim satisfies its need. Pure.
    claims: the requests that create, read and release claims.
    watches: the informers, which start when a machine first needs them.
"""
