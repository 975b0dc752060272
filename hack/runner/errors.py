"""The error of the runner's build."""


class BuildError(Exception):
    """The runner cannot be built. The message names the cause and the fix."""
