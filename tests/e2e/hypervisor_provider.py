"""The Terraform provider of `tests.e2e.hypervisor`. It runs in a Job's pod, and sends each request to that server."""

from __future__ import annotations

import json
from http.client import HTTPConnection
from typing import Any

import grpc
from tests.system.hypervisor_provider import Provider, Vm, respond, serve


class RemoteProvider(Provider):
    """The argument `folder` of this provider is the server's `host:port`."""

    def fault(self, vm: Vm) -> str:
        return ""

    def read(self, vm: Vm) -> bytes:
        return respond(self._request("GET", vm))

    def change(self, before: Vm | None, after: Vm | None, rpc: grpc.ServicerContext) -> bytes:
        if after is not None:
            return respond(self._request("PUT", after))
        assert before is not None
        return respond(self._request("DELETE", before))

    def _request(self, method: str, resource: Vm) -> Any:
        connection = HTTPConnection(str(self.folder), timeout=60)
        try:
            connection.request(method, f"/{resource['name']}")
            return json.load(connection.getresponse())
        finally:
            connection.close()


if __name__ == "__main__":
    serve(RemoteProvider())
