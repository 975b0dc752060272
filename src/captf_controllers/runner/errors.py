"""The error of a run's preparation. It has its own module so that the sidecar need not import that code."""


class PrepareError(Exception):
    """The run cannot be prepared. The message names a path or a field, and quotes no file content."""
