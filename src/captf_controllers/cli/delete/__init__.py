"""``captf delete``: preview the deletion of a Cluster, Machine or MachinePool, request it, and account for it.

`selection`, `stored` and `workload` read, `preview` and `result` are pure, and `layout` formats both.
"""
