"""Builds the inputs of a Terraform module from Kubernetes objects.

`build.gather` is the entry point. It combines the inputs of the `contract` package, the user's variables and the
cluster module's `exports` output, and renders them as a root module. If a dependency is not ready, it returns a `Gate`
instead.
"""
