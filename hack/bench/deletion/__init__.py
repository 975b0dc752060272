"""The benchmark of deletions: their cost per machine must not depend on the size of the cluster."""
