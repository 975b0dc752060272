"""Runs a module with the in-cluster configuration, as a pod does, but without a mount below /var/run.

    python -m hack.bench.in_pod MODULE [ARGUMENT ...]

`pod_environment` prepares the variables and the files. A kubeconfig would make the program load the `kubernetes`
package, which a deployed operator does not need.
"""

from __future__ import annotations

import os
import runpy
import sys
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

_FOLDER = "CAPTF_BENCH_SERVICE_ACCOUNT"


def pod_environment(folder: Path, server: str, ca_pem: str, token: str) -> dict[str, str]:
    """Write the files of a ServiceAccount to a private folder, and return the variables that this module needs."""
    (folder / "ca.crt").write_text(ca_pem)
    (folder / "token").write_text(token)
    address = urlsplit(server)
    return {
        _FOLDER: str(folder),
        "KUBERNETES_SERVICE_HOST": str(address.hostname),
        "KUBERNETES_SERVICE_PORT": str(address.port),
    }


if __name__ == "__main__":
    from captf_runtime.client import api, load_config

    os.environ.pop("KUBECONFIG", None)
    vars(api)["load_config"] = partial(load_config, service_account=Path(os.environ[_FOLDER]))
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
