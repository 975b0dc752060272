"""`captf module build`: pack a module into an image.

`build` runs the steps. `contents`, `vendoring` and `providers` collect the files. `binaries` and `packed_secrets`
inspect them, and `verification` runs Terraform or OpenTofu on them.
"""
