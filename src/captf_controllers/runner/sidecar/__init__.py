"""The sidecar of a Job. It holds the ServiceAccount token and makes all of the Job's Kubernetes requests.

The module can call every endpoint, so requests are untrusted. The name of each Kubernetes object comes from the
sidecar's own command line, environment and volumes, and never from a request. Start reading at `server.py`.
"""
