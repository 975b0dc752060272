"""The entry point of `python -m captf_controllers.runner` and of the static executable."""

from __future__ import annotations

import gc
import os
import sys
from contextlib import suppress

if __name__ == "__main__":
    # The imports create many objects and no garbage. With the default of 700, they would start dozens of collections.
    gc.set_threshold(50_000)
    from captf_controllers.runner.cli import main

    status = main(sys.argv[1:])
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError):
            stream.flush()
    # A normal exit would free each object. The runner has no other open file, no thread and no exit handler.
    os._exit(status)
