"""`make management`, `make management-backup` and `make management-clean`."""

#: No quick start can have this name, so `make quickstart-clean` never removes this cluster.
KIND_CLUSTER = "captf"
