"""Builds the inputs of a Terraform module from Kubernetes objects.

`build.gather` is the entry point. It combines the contract inputs (`contract`), the user's variables (`variables`) and
the cluster module's `exports` output (`exports`), and renders them as a root module (`rendering`). If a dependency is
not ready, it returns a `gate.Gate` instead.
"""
