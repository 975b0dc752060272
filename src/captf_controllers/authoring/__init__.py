"""The implementation of `captf module`: scaffold, check, try and build Terraform modules.

- `reading` parses a configuration, and `checking` reports findings about it.
- `building` collects and verifies the files of an image, which `oci` writes and pushes.
- `trying` applies modules in a local environment.
- `scaffolding` writes a new module, or a wrapper from `wrapping`. Both use `formatting`.
- `runtime` runs Terraform or OpenTofu.

Only this package needs the `module` extra. The manager does not import it.
"""


class AuthoringError(Exception):
    """A module cannot be read, tried, built or pushed. The message names the cause and the fix."""
