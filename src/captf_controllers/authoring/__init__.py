"""The implementation of `captf module`: scaffold, check, try and build Terraform modules.

- `syntax` and `source` parse a module. `check`, `portability` and `advice` report `findings` about it.
  `provider_table` has the facts about particular providers.
- `build` packs a module into an image: `contents`, `vendoring` and `providers` collect the files, `verification` runs
  the runtime on them, and `image` and `repository` write and push the result.
- `scaffold` writes a new module, or a wrapper from `wrapping`. `trial` applies modules in a local environment.

Only this package needs the `module` extra. The manager does not import it.
"""


class AuthoringError(Exception):
    """A module cannot be read, tried, built or pushed. The message names the cause and the fix."""
