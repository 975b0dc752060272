"""The generators of docs/reference. `make manifests` runs them."""
