"""Back up a management cluster to a file, and restore it into another one. Only the `captf` command uses this package.

These modules are pure:

* `contents` chooses the kinds and objects of a backup, and `images` lists the module images that they need.
* `file_format` encodes and decodes the file.
* `retention` chooses the backups to keep, and `succession` relates those of two management clusters.
* `reused_ids` marks the objects whose resources a Job must recognize by their names.
* `progress`, `conflicts`, `manifests` and `deletions` decide what a restore creates, rejects and deletes again.
* `statuses` chooses the status that it keeps.
* `comparison` compares a restored Cluster's Machines with its Nodes, and `advice` words the differences.
  `states` has the names and IDs that it prints.

These modules do the I/O:

* `folder` writes, finds and deletes the files, `unpacking` reads their text, and `lock` keeps two runs apart.
  `lost_namespace` finds the file from which a deleted namespace is restored.
* `discovery` and `snapshot` read the management cluster.
* `restore` runs the steps of a restore: `planning`, `other_managers`, `creation` and `resumption`. `failures` limits
  an error to its namespace.
* `workload` connects to a workload cluster, and reads its Nodes.
"""
