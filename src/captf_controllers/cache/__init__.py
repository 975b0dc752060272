"""Cached reads that are revalidated before a write, and the skipping of unchanged objects.

An object's content cannot change without a new resourceVersion, and informers report resourceVersions without a
request. The manager uses that in two ways:

- A reconcile starts with cached reads. Before its first write it checks their versions against the API server, and
  restarts without the cache if one is stale. A lagging informer can therefore delay an action but never cause one.
  `revalidation` lists the reads that periodic checks skip.
- A reconcile that wrote nothing is not repeated until a version that it read changes or its next check is due. An
  unchanged object costs no request.

Modules:
    reads: the description of a read and its result, and the record of all reads of one reconcile.
    version_lookups: the informers that report current versions.
    contents: the recently read objects, by version.
    revalidation: the client of one reconcile.
    skipping: the objects whose reconcile can be skipped.
    rollback: the detection of an etcd restore, after which resourceVersions are reused.
"""
