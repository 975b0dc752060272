"""`captf module init --wrap`: call an existing module or root configuration without changing its meaning.

Terraform takes more from a root directory than from a called module. Each of these is carried over or reported:

- `configuration` finds the files, including the modules and files in sibling directories.
- `values` reads the variable files and `TF_VAR_*`, and turns them into a ConfigMap and a Secret.
- `connections` decides which variables receive CAPTF's inputs.
- `wrapper` writes the call, the variables, the provider sources, the lock file and the working directory.
- `differences` reports the rest, and `edits` reports the changes that the role needs.
"""
