"""The first line of the scripts that stand in for a container's executables."""

from __future__ import annotations

import shutil


def shebang() -> str:
    """Return the first line of a shell script that passes its whole environment on, with its line break.

    Kubernetes allows variable names such as `api-key`. dash, which is `/bin/sh` on Debian and Ubuntu, drops them, and
    bash keeps them. With `-p`, bash runs no start-up file that the environment names.
    """
    bash = shutil.which("bash", path="/bin:/usr/bin:/usr/local/bin")
    return f"#!{bash} -p\n" if bash else "#!/bin/sh\n"
