"""`captf module build --push` and `--base`, with a real registry and with a server that injects faults."""

from __future__ import annotations

import base64
import gzip
import hashlib
import io
import json
import os
import socket
import tarfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import parse_qs

import pytest
import urllib3
from tests.support.modules import GLIBC_LOADER, build, image_config, image_files, stub_binary, write_files

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.oci import credentials
from captf_controllers.authoring.oci import repository as repository_module
from captf_controllers.authoring.oci.repository import Repository

PUSH = "--no-verify --push --tag"
LOCAL_EXEC = 'resource "terraform_data" "hook" {\nprovisioner "local-exec" { command = "true" }\n}\n'
#: A base image with a merged /usr. A value that starts with `->` is a symbolic link.
DEBIAN = {
    "./bin": "->usr/bin",
    "./lib64": "->/usr/lib64",
    "./usr/bin/sh": "->dash",
    "./usr/bin/dash": "shell",
    f"./usr{GLIBC_LOADER}": "loader",
    "./etc/ssl/certs/ca-certificates.crt": "private CA",
}


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def log_in(host: str, password: str = "right", **config: object) -> str:
    auth = base64.b64encode(f"author:{password}".encode()).decode()
    Path("config.json").write_text(json.dumps({"auths": {host: {"auth": auth}}, **config}), "utf-16")
    return f"Basic {auth}"


def install_helper(monkeypatch: pytest.MonkeyPatch, name: str, response: str, status: int = 0) -> None:
    write_files(
        "bin", {f"docker-credential-{name}": f"#!/bin/sh\ncat >asked\necho '{response}'\nexit {status}"}
    )
    Path(f"bin/docker-credential-{name}").chmod(0o755)
    monkeypatch.setenv("PATH", f"{Path('bin').absolute()}{os.pathsep}{os.environ['PATH']}")


def push_base(registry: str, *layers: dict[str, str]) -> str:
    """Push an image for amd64 in Docker's format, with an index, and return its reference."""
    log_in(registry)
    reference, docker = f"{registry}/base:v1", "application/vnd.docker."
    with closing(Repository(reference, "pull,push", Mock())) as repository:

        def store(media_type: str, content: bytes, version: str = "") -> dict[str, Any]:
            if "manifest" in media_type:
                repository.put_manifest(version or digest_of(content), docker + media_type, content)
            else:
                repository.upload(digest_of(content), write_files(".", {"blob": content}) / "blob")
            return {"mediaType": docker + media_type, "digest": digest_of(content), "size": len(content)}

        def store_manifest(media_type: str, version: str, **fields: object) -> dict[str, Any]:
            document = {"schemaVersion": 2, "mediaType": docker + media_type, **fields}
            return store(media_type, json.dumps(document).encode(), version)

        archives = [archive_of(files) for files in layers]
        platform = {"os": "linux", "architecture": "amd64"}
        settings = {"Env": ["PATH=/bin"], "User": "root", "Labels": {"a": "b", "io.captf.capacity": "{}"}}
        config = {**platform, "config": settings, "rootfs": {"diff_ids": list(map(digest_of, archives))}}
        image = store_manifest(
            "distribution.manifest.v2+json",
            "",
            config=store("container.image.v1+json", json.dumps(config).encode()),
            layers=[store("image.rootfs.diff.tar.gzip", gzip.compress(each)) for each in archives],
        )
        store_manifest("distribution.manifest.list.v2+json", "v1", manifests=[image | {"platform": platform}])
    return reference


def archive_of(files: dict[str, str]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name.removeprefix("./"))
            if content.startswith("->"):
                entry.type, entry.linkname = tarfile.SYMTYPE, content[2:]
            else:
                entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content.encode()))
    return buffer.getvalue()


def test_push_uses_the_docker_login(registry: str) -> None:
    tag = f"{registry}/team/modules/machine:v1"
    denial = build(f"{PUSH} {tag}").stderr
    assert "401 Unauthorized: authentication required. " in denial
    assert f"run `docker login {registry}`" in denial
    log_in(registry, "wrong")
    assert "401 Unauthorized" in build(f"{PUSH} {tag}").stderr
    for options, kind in (("", "manifest"), ("--runtime ./amd64", "index")):
        headers = {"Authorization": log_in(registry), "Accept": f"application/vnd.oci.image.{kind}.v1+json"}
        pushed = build(f"{PUSH} {tag} {options}")
        response = urllib3.request(
            "GET", f"http://{registry}/v2/team/modules/machine/manifests/v1", headers=headers
        )
        assert pushed.stdout == f"{tag}@{response.headers.get('Docker-Content-Digest')}\n"
        assert "Pushing sha256:" in pushed.stderr
    assert "Pushing" not in build(f"{PUSH} {tag}").stderr


def test_credential_helper_takes_precedence(registry: str, monkeypatch: pytest.MonkeyPatch) -> None:
    install_helper(monkeypatch, "good", '{"Username": "author", "Secret": "right"}')
    install_helper(monkeypatch, "none", "credentials not found in native keychain", 1)
    push = f"{PUSH} {registry}/helper:v1"
    log_in(registry, "wrong", credsStore="good")
    assert (build(push).exit_code, Path("asked").read_text()) == (0, registry)
    log_in(registry, "wrong", credsStore="none", credHelpers={registry: "good"})
    assert build(push).exit_code == 0
    log_in(registry, credsStore="none")
    assert "401 Unauthorized" in build(push).stderr
    log_in(registry, credsStore="missing")
    assert "Cannot run the credential helper docker-credential-missing" in build(push).stderr


def test_base_image_provides_a_shell_and_a_libc(registry: str) -> None:
    base = push_base(registry, DEBIAN)
    write_files(".", {"module/hook.tf": LOCAL_EXEC, "dynamic": stub_binary("amd64", loader=GLIBC_LOADER)})
    result = build(f"--base {base} --runtime ./dynamic --platform linux/amd64 {PUSH} {registry}/with-base:v1")
    assert result.exit_code == 0, result.stderr
    files, config = image_files(), image_config()
    assert (files["usr/bin/dash"][1], files["etc/ssl/certs/ca-certificates.crt"][1]) == (
        b"shell",
        b"private CA",
    )
    assert (config["config"]["Env"], config["config"]["User"]) == (["PATH=/bin"], "65532:65532")
    assert (config["config"]["Labels"]["a"], "io.captf.capacity" in config["config"]["Labels"]) == (
        "b",
        False,
    )
    (manifest,) = json.loads(Path("image/manifest.json").read_text())
    layers = [gzip.decompress(Path("image", layer).read_bytes()) for layer in manifest["Layers"]]
    assert config["rootfs"]["diff_ids"] == list(map(digest_of, layers))


ROOT = "root:x:0:0:root:/root:/bin/sh\n"
JOB_USER = "nonroot:x:65532:65532::/captf/work:\n"


@pytest.mark.parametrize(
    ("layer", "users"),
    [
        ({"a": ""}, ROOT + JOB_USER),
        ({"etc/passwd": "git:x:7:65532::/:"}, "git:x:7:65532::/:\n" + JOB_USER),
        ({"etc/passwd": "app:x:65532:65532::/app:\n"}, "app:x:65532:65532::/app:\n"),
        ({"etc/passwd": "->../users", "users": "git:x:7:7::/:\n"}, "git:x:7:7::/:\n" + JOB_USER),
        ({"etc/.wh.passwd": ""}, JOB_USER),
    ],
    ids=["lower-layer", "no-line-break", "has-the-user", "link", "deleted"],
)
def test_user_of_jobs_is_added_to_the_users_of_the_base(
    registry: str, layer: dict[str, str], users: str
) -> None:
    base = push_base(registry, {"etc/passwd": ROOT}, layer)
    result = build(f"--base {base} --runtime ./amd64 --platform linux/amd64 --no-verify")
    assert (result.exit_code, "65532" in result.stderr) == (0, False), result.stderr
    assert image_files()["etc/passwd"] == (0o644, users.encode())


@pytest.mark.parametrize(
    "layer",
    [{"etc/passwd": "#" * (1 << 21)}, {"etc": "->config", "config/passwd": ROOT}],
    ids=["too-large", "linked-directory"],
)
def test_build_warns_if_it_cannot_add_the_user(registry: str, layer: dict[str, str]) -> None:
    result = build(
        f"--base {push_base(registry, layer)} --runtime ./amd64 --platform linux/amd64 --no-verify"
    )
    assert (result.exit_code, f"add the line {JOB_USER.strip()}" in result.stderr) == (0, True), result.stderr


@pytest.mark.parametrize(
    ("layer", "platform", "message"),
    [
        ({"usr/bin/.wh.dash": ""}, "amd64", "has no /bin/sh"),
        ({"usr/lib64/.wh..wh..opq": ""}, "amd64", f"needs {GLIBC_LOADER}"),
        ({"captf/module/old.tf": ""}, "amd64", "already contains a module"),
        ({"a": ""}, "arm64", "not available for linux/arm64"),
    ],
)
def test_unsuitable_base_image_is_rejected(
    registry: str, layer: dict[str, str], platform: str, message: str
) -> None:
    write_files(".", {"module/hook.tf": LOCAL_EXEC, "dynamic": stub_binary("amd64", loader=GLIBC_LOADER)})
    result = build(
        f"--base {push_base(registry, DEBIAN, layer)} --runtime ./dynamic --platform linux/{platform}"
    )
    assert (result.exit_code, message in result.stderr) == (1, True), result.stderr


class TokenRegistry(ThreadingHTTPServer):
    """A registry that exchanges a refresh token for a bearer token, and that fails the first uploads."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), TokenHandler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.faults: list[int | None] = []  # the status of each next upload; None closes the connection
        self.seconds_per_megabyte = 0.0
        self.stored: list[str] = []
        self.cookies: list[str] = []


class TokenHandler(BaseHTTPRequestHandler):
    server: TokenRegistry

    def respond(self, status: int, body: bytes = b"") -> None:
        self.server.cookies += self.headers.get_all("Cookie", [])
        self.send_response_only(status)
        self.send_header("Set-Cookie", "sid=1; Path=/")
        self.send_header("WWW-Authenticate", f'Bearer realm="http://{self.server.host}/token",service="test"')
        self.send_header("Location", "/upload?id=1")
        self.end_headers()
        self.wfile.write(body)

    def read_body(self) -> Iterator[bytes]:
        remaining = int(self.headers.get("Content-Length", 0))
        while block := self.rfile.read(min(remaining, 1 << 20)):
            remaining -= len(block)
            yield block
            time.sleep(self.server.seconds_per_megabyte * len(block) / 1e6)  # a slow network

    def do_HEAD(self) -> None:
        assert self.headers["User-Agent"].startswith("captf/")
        self.respond(404 if self.headers["Authorization"] == "Bearer access" else 401)

    def do_GET(self) -> None:
        self.respond(401)

    def do_POST(self) -> None:
        form = parse_qs(b"".join(self.read_body()).decode())
        if self.path != "/token":
            self.respond(202 if self.headers["Authorization"] == "Bearer access" else 401)
        elif [form[key] for key in ("grant_type", "refresh_token", "service")] == [
            ["refresh_token"],
            ["id"],
            ["test"],
        ]:
            self.respond(200, b'{"access_token": "access"}')
        else:
            self.respond(401)

    def do_PUT(self) -> None:
        status = self.server.faults.pop(0) if self.server.faults else 201
        if status is not None:
            checksum = hashlib.sha256()
            for block in self.read_body():
                checksum.update(block)
            if status == 201 and f"id=1&digest=sha256%3A{checksum.hexdigest()}" in self.path:
                self.server.stored.append(f"sha256:{checksum.hexdigest()}")
            self.respond(status, b"" if status == 201 else b"\xff\xfe not text")


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[TokenRegistry]:
    monkeypatch.setattr(repository_module, "FIRST_RETRY_SECONDS", 0)
    with TokenRegistry() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        Path("config.json").write_text(json.dumps({"auths": {server.host: {"identitytoken": "id"}}}))
        yield server
        server.shutdown()


@pytest.mark.parametrize("from_helper", [False, True])
def test_identity_token_is_exchanged(
    server: TokenRegistry, monkeypatch: pytest.MonkeyPatch, from_helper: bool
) -> None:
    if from_helper:
        install_helper(monkeypatch, "azure", '{"Username": "<token>", "Secret": "id"}')
        log_in(server.host, credsStore="azure")
    assert (build(f"{PUSH} {server.host}/a:v1").exit_code, len(server.stored)) == (0, 4)


def test_cookies_are_never_returned(server: TokenRegistry) -> None:
    server.faults = [307]
    assert build(f"{PUSH} {server.host}/a:v1").exit_code == 0
    assert server.cookies == []


@pytest.mark.parametrize(
    ("method", "status", "body", "shown"),
    [
        ("do_PUT", 403, b'{"errors": [{"message": "quota is full."}]}', "Forbidden: quota is full. If"),
        (
            "do_PUT",
            403,
            b'{"errors": [{"message": "denied", "detail": "read-only"}]}',
            ": denied; read-only.",
        ),
        ("do_PUT", 403, b"CSRF\n token\x07", ": CSRF token\ufffd."),
        ("do_PUT", 403, b"", "403 Forbidden. If"),
        ("do_PUT", 401, b"token access expired", ": token [redacted] expired."),
        ("do_POST", 401, b"token id expired", ": token [redacted] expired."),
    ],
)
def test_denial_shows_the_reason_of_the_registry_or_its_token_service(
    server: TokenRegistry, monkeypatch: pytest.MonkeyPatch, method: str, status: int, body: bytes, shown: str
) -> None:
    def deny(handler: TokenHandler) -> None:
        list(handler.read_body())
        handler.respond(status, body)

    monkeypatch.setattr(TokenHandler, method, deny)
    assert shown in build(f"{PUSH} {server.host}/a:v1").stderr


def test_credential_helper_that_hangs_is_stopped(
    server: TokenRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "HELPER_TIMEOUT_SECONDS", 0.1)
    install_helper(monkeypatch, "locked", "")
    Path("bin/docker-credential-locked").write_text("#!/bin/sh\nexec sleep 600")
    log_in(server.host, credsStore="locked")
    assert "docker-credential-locked did not respond within" in build(f"{PUSH} {server.host}/a:v1").stderr


def test_download_stops_at_the_declared_size(server: TokenRegistry, monkeypatch: pytest.MonkeyPatch) -> None:
    content = bytes(1000)
    monkeypatch.setattr(TokenHandler, "do_GET", lambda handler: handler.respond(200, content))
    with closing(Repository(f"{server.host}/a:v1", "pull", Mock())) as repository:
        repository.download(digest_of(content), 1000, Path("blob"))
        with pytest.raises(AuthoringError, match="more than the 999 bytes"):
            repository.download(digest_of(content), 999, Path("blob"))
    assert Path("blob").stat().st_size <= 999


def test_upload_is_repeated_after_transient_errors(server: TokenRegistry) -> None:
    server.faults = [None, 503, 429, 401]
    result = build(f"{PUSH} {server.host}/a:v1")
    assert (result.exit_code, result.stderr.count("Retrying"), len(server.stored)) == (0, 3, 4)


def test_network_error_is_reported_as_such(server: TokenRegistry) -> None:
    server.faults = [None] * 5
    last = build(f"{PUSH} {server.host}/a:v1").stderr.splitlines()[-1]
    assert last.startswith(f"Error: The request to {server.host} failed: ")
    assert any(cause in last for cause in ("closed connection", "reset by peer", "Broken pipe")), last


def test_unreachable_registry_fails_without_retries() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        errors = build(f"{PUSH} 127.0.0.1:{unused.getsockname()[1]}/a:v1").stderr
    assert (errors.endswith("failed: Connection refused\n"), "Retrying" in errors) == (True, False)


def test_timeout_does_not_limit_the_duration_of_an_upload(
    server: TokenRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repository_module, "STALL_SECONDS", 2.0)
    # The client sees no progress while the server reads buffered data, and Linux may grow that buffer to 32 MiB.
    server.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
    server.seconds_per_megabyte = 0.08
    content = bytes(32 << 20)
    reporter = Mock()
    Path("blob").write_bytes(content)
    with closing(Repository(f"{server.host}/a:v1", "pull,push", reporter)) as repository:
        repository.upload(digest_of(content), Path("blob"))
    assert (server.stored, reporter.note.call_count) == ([digest_of(content)], 0)
    assert reporter.transferred.call_count > 100
