"""The program that a CAPTF Job runs inside the module image.

The runner imports only the standard library, so that it can be frozen into one executable that starts in an image
without an interpreter, a shell or a libc. A run checks the image, builds a working directory, and calls the image's
`terraform` or `tofu` (the "runtime") one command at a time. It ends by writing a small JSON result to the pod's
termination message, where the manager reads it. Start reading at `run.py`, which calls the `operations`.

Code that both programs need, such as `text`, `keys` and `state.chunks`, is in this package, and the manager imports it.
"""
