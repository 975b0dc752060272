"""What Cluster API's objects say: the owners of a Terraform object, the health of a Node, and the health checks.

Nothing in this package writes to the API server.
"""
