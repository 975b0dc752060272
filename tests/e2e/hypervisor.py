"""A hypervisor that Jobs reach over HTTP, and the images of a machine module and a pool module that use it.

The example modules have only `terraform_data`, which a refresh always finds. A VM of these modules can be missing.
"""

from __future__ import annotations

import itertools
import json
import re
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.e2e.images import build, module_folder
from tests.e2e.simulated_nodes import OURS
from tests.support.paths import REPOSITORY

from captf_runtime.objects import Object

MODULES = {"machine": "machine.tf", "machinepool": "pool.tf"}
PROVIDER_SOURCES = ("tests/e2e/hypervisor_provider.py", "tests/system/hypervisor_provider.py")
PROVIDER_PACKAGES = ("grpcio", "msgspec", "typing-extensions")
#: The provider does not implement TLS, which Jobs used up to v0.12.0.
RUNTIME = '#!/bin/sh\nTF_DISABLE_PLUGIN_TLS=1 exec /opt/runtime "$@"\n'
PROVIDER = """\
#!/bin/sh
trap '' INT
PYTHONPATH=/opt/provider exec /usr/local/bin/python -m tests.e2e.hypervisor_provider
"""
DOCKERFILE = """\
FROM python:3.11-slim-bookworm
COPY requirements.txt /opt/
RUN pip install --no-cache-dir --require-hashes --target /opt/provider -r /opt/requirements.txt
COPY --chmod=0755 runtime /opt/runtime
COPY tests/ /opt/provider/tests/
COPY --chmod=0755 runtime.sh /captf/runtime
COPY --chmod=0755 provider.sh /opt/provider.sh
RUN folder=/captf/providers/example.com/test/hv/1.0.0/linux_$(dpkg --print-architecture) \\
 && mkdir -p $folder && mv /opt/provider.sh $folder/terraform-provider-hv_v1.0.0
COPY module/ /captf/module/
LABEL io.captf.contract="v1alpha1" io.captf.role="{role}"
USER 65532:65532
"""


class Hypervisor(ThreadingHTTPServer):
    """Serves VMs and their devices by name. A device of the VM `m1` has a name such as `m1:disk`."""

    def __init__(self, address: str) -> None:
        super().__init__((address, 0), _Handler)
        self.endpoint = f"{address}:{self.server_port}"
        self._ids = itertools.count(100)
        self._resources: dict[str, Object] = {}
        self._on_other_host: dict[str, Object] = {}

    def ids(self, prefix: str) -> dict[str, str]:
        """Return the ID of each resource on this host whose name starts with `prefix`."""
        return {name: one["id"] for name, one in self._resources.copy().items() if name.startswith(prefix)}

    def find(self, name: str) -> Object | None:
        return self._resources.get(name)

    def create(self, name: str) -> Object:
        """Add a resource. An earlier one of that name stays as `name:ID`, so that the scenario sees the leak."""
        if earlier := self.find(name):
            self._resources[f"{name}:{earlier['id']}"] = earlier
        self._resources[name] = {"name": name, "id": str(next(self._ids)), "ips": []}
        return self._resources[name]

    def delete(self, name: str) -> None:
        self._resources.pop(name, None)

    def migrate(self, name: str) -> None:
        """Move a VM to a host on which the provider does not look. Its devices stay."""
        self._on_other_host[name] = self._resources.pop(name)

    def migrate_back(self, name: str) -> None:
        self._resources[name] = self._on_other_host.pop(name)


class _Handler(BaseHTTPRequestHandler):
    server: Hypervisor

    def do_GET(self) -> None:
        self._respond(self.server.find(self.path[1:]))

    def do_PUT(self) -> None:
        self._respond(self.server.create(self.path[1:]))

    def do_DELETE(self) -> None:
        self.server.delete(self.path[1:])
        self._respond(None)

    def log_message(self, format: str, *args: object) -> None:
        """Keep the requests out of the scenario's output."""

    def _respond(self, resource: Object | None) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(resource).encode())


@contextmanager
def run_hypervisor(address: str) -> Iterator[Hypervisor]:
    """Run a hypervisor at an address of this machine."""
    with Hypervisor(address) as server:
        threading.Thread(target=server.serve_forever, name="hypervisor", daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def build_vm_images(scratch: Path) -> dict[str, str]:
    """Build and push the image of each role. The module's variable `hypervisor` takes `Hypervisor.endpoint`."""
    return {role: build(_build_context(role, scratch / role), f"captf-vm-{role}") for role in MODULES}


def _build_context(role: str, folder: Path) -> Path:
    module_folder(role, folder)
    module = (REPOSITORY / "tests/support/cluster_api" / MODULES[role]).read_text()
    # With this prefix, a VM gets a simulated Node of the same name. An edit of `image` can start a rollout.
    module = module.replace("captf://", OURS) + '\nvariable "image" { default = null }\n'
    locked = re.split(r"\n(?=\w)", (REPOSITORY / "requirements.txt").read_text())
    files = {
        "module/main.tf": module,
        "requirements.txt": "\n".join(one for one in locked if one.partition("==")[0] in PROVIDER_PACKAGES),
        "runtime.sh": RUNTIME,
        "provider.sh": PROVIDER,
        "Dockerfile": DOCKERFILE.format(role=role),
    }
    for name, text in files.items():
        (folder / name).write_text(text)
    for source in PROVIDER_SOURCES:
        (folder / source).parent.mkdir(parents=True)
        shutil.copy(REPOSITORY / source, folder / source)
    return folder
