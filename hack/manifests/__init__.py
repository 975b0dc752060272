"""The generators of config/. `make manifests` runs them."""
