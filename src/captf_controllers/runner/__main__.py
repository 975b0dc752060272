"""The entry point of `python -m captf_controllers.runner` and of the frozen executable."""

from __future__ import annotations

import atexit
import gc
import sys

if __name__ == "__main__":
    # The imports create many objects and no garbage. With the default of 700, they would start dozens of collections.
    gc.set_threshold(50_000)
    from captf_controllers.runner.cli import main

    # At its exit, the interpreter would search all objects for cycles. The runner leaves no file for it to close.
    atexit.register(gc.freeze)
    sys.exit(main(sys.argv[1:]))
