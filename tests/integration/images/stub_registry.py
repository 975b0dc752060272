"""An image registry on loopback whose labels and failures the test chooses."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, cast

import pytest
from tests.support.environment import DIGEST, TEAM, Harness, secret

from captf_controllers.images.registry import Registry
from captf_runtime.objects import SECRET

KIND, NAME = "TerraformCluster", "prod"
GOOD = {"io.captf.contract": "v1alpha1", "io.captf.role": "cluster"}


class StubRegistry(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.labels: Any = GOOD
        self.failing, self.requests = False, 0
        self.responding = threading.Event()

    def respond(self) -> None:
        """Respond to all pending requests. Later requests hang until the next call."""
        self.responding.set()
        for thread in threading.enumerate():
            if thread.name == "registry":
                thread.join()
        self.responding.clear()


class Handler(BaseHTTPRequestHandler):
    server: StubRegistry

    def do_GET(self) -> None:
        self.server.responding.wait()
        index = {"manifests": [{"platform": {"os": "linux"}, "digest": "sha256:1"}]}
        responses: dict[tuple[str, str | None], tuple[int, object]] = {
            ("/token", "Basic dTpw"): (200, {"token": "t"}),
            ("/v2/x/manifests/v1", "Bearer t"): (200, index),
            (f"/v2/x/manifests/{DIGEST}", "Bearer t"): (200, index),
            ("/v2/x/manifests/sha256:1", "Bearer t"): (200, {"config": {"digest": "sha256:2"}}),
            ("/v2/x/blobs/sha256:2", "Bearer t"): (307, None),
            ("/storage", None): (200, {"config": {"Labels": self.server.labels}}),
        }
        code, body = responses.get((self.path.partition("?")[0], self.headers["Authorization"]), (401, None))
        if not self.headers["User-Agent"].startswith("captf/") or "Cookie" in self.headers:
            code = 403
        self.server.requests += 1
        self.send_response_only(503 if self.server.failing else code)
        self.send_header("WWW-Authenticate", f'Bearer realm="http://{self.server.host}/token"')
        self.send_header("Set-Cookie", "sid=1; Path=/")
        self.send_header("Location", "/storage")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


@pytest.fixture
def registry_server(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> Iterator[StubRegistry]:
    monkeypatch.setenv("no_proxy", "*")
    with StubRegistry() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        registry = Registry(server.host, harness.client, harness.clock)
        cast(dict[str, Registry], harness.env.registries)[server.host] = registry
        config = json.dumps({"auths": {server.host: {"username": "u", "password": "p"}}})
        harness.create(SECRET, secret("pull", {".dockerconfigjson": config}), TEAM)
        harness.add(
            KIND, NAME, source={"image": f"{server.host}/x:v1"}, jobs={"imagePullSecrets": [{"name": "pull"}]}
        )
        registry.probe()
        yield server
        server.respond()
        server.shutdown()
