"""A client for one repository of an OCI registry.

Blobs are streamed, so their size is limited by neither memory nor a deadline. A transfer fails only if it makes no
progress for `STALL_SECONDS`, and is then retried with exponential backoff. Credentials are sent only to the
registry and to its token service.
"""

from __future__ import annotations

import base64
import hashlib
import os
from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any, Protocol, TypeVar
from urllib.parse import parse_qs, urljoin, urlsplit

import msgspec
import requests
import tenacity
from requests.adapters import HTTPAdapter
from requests.utils import resolve_proxies, select_proxy

from captf_controllers.api.images import split_reference
from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.oci.credentials import config_file, find_credentials
from captf_controllers.images.bearer import bearer_authorization, token_request
from captf_controllers.images.registry import MANIFEST_TYPES, USER_AGENT
from captf_controllers.text import printable
from captf_runtime.client import ConfigError
from captf_runtime.client.proxies import checked_url, login_headers

T = TypeVar("T")

STALL_SECONDS = 120.0
FIRST_RETRY_SECONDS = 0.5
_ATTEMPTS = 5
_BLOCK_BYTES = 1 << 16
_MAX_ERROR_BYTES = 1 << 14
_MAX_REASON_LENGTH = 500


class Reporter(Protocol):
    """Shows the progress of a build to the user."""

    def note(self, text: str) -> None:
        """Show one line."""

    def transferred(self, label: str, done: int, total: int) -> None:
        """Show that `done` of `total` bytes of a blob have been transferred."""


class _TransientError(Exception):
    """The registry responded with an error that a retry may fix."""


class _Session(requests.Session):
    """Sends no cookies, and sends a proxy's password only to the proxy. Both also hold after a redirect."""

    def __init__(self) -> None:
        super().__init__()
        for scheme in ("http://", "https://"):
            self.mount(scheme, _Adapter())

    def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        # Harbor denies a write that has its cookie but no CSRF token.
        request.headers.pop("Cookie", None)
        if proxy := select_proxy(str(request.url), options.get("proxies")):
            try:
                checked_url(proxy)  # The error of requests would quote the password.
            except ConfigError as error:
                raise AuthoringError(f"Cannot connect to the registry, because {error}.") from None
        return super().send(request, **options)

    def rebuild_proxies(self, prepared_request: requests.PreparedRequest, proxies: Any) -> dict[str, str]:
        # The base class also adds the password as a header, which a SOCKS proxy would pass on to the server.
        return resolve_proxies(prepared_request, proxies, self.trust_env)


class _Adapter(HTTPAdapter):
    def proxy_headers(self, proxy: str) -> dict[str, str]:
        """Return the login for an HTTP proxy. requests itself can send only a password in Latin-1."""
        return login_headers(proxy)


class _ErrorEntry(msgspec.Struct):
    message: str
    detail: object = None


class _ErrorBody(msgspec.Struct):
    """An error response in the format of the OCI distribution specification."""

    errors: list[_ErrorEntry]


class Repository:
    """The repository of an image reference. All methods raise `AuthoringError` if they fail.

    Args:
        actions: The permissions to request: `pull` or `pull,push`.
        plain_http: Connect without TLS. This is the default for a registry on localhost.
    """

    def __init__(self, reference: str, actions: str, reporter: Reporter, *, plain_http: bool = False) -> None:
        self.host, name, self.version = split_reference(reference)
        plain_http = plain_http or self.host.partition(":")[0] in ("localhost", "127.0.0.1")
        server = "registry-1.docker.io" if self.host == "docker.io" else self.host
        self._url = f"{'http' if plain_http else 'https'}://{server}/v2/{name}/"
        self._scope, self._reporter = f"repository:{name}:{actions}", reporter
        self._session = _Session()
        # Otherwise ~/.netrc would replace the Authorization header.
        self._session.auth = lambda request: request
        self._session.headers["User-Agent"] = USER_AGENT
        self._authorization = ""
        self._was_reached = False

    def close(self) -> None:
        """Close the connections."""
        self._session.close()

    def manifest(self, version: str) -> bytes:
        """Return the manifest or index that has this tag or digest."""
        headers = {"Accept": ", ".join(MANIFEST_TYPES)}
        content = self._retry(lambda: self._request("GET", f"manifests/{version}", headers=headers).content)
        if ":" in version and version != f"sha256:{hashlib.sha256(content).hexdigest()}":
            raise AuthoringError(f"{self.host} returned a manifest that does not match the digest {version}.")
        return content

    def put_manifest(self, version: str, media_type: str, content: bytes) -> None:
        """Store a manifest or index under a tag or digest."""
        headers = {"Content-Type": media_type}
        self._retry(lambda: self._request("PUT", f"manifests/{version}", headers=headers, data=content))

    def download(self, digest: str, size: int, target: Path) -> None:
        """Download a blob to a file and verify its digest. At most `size` bytes are written."""

        def attempt() -> None:
            checksum = hashlib.sha256()
            with self._request("GET", f"blobs/{digest}", stream=True) as response, target.open("wb") as file:
                for block in response.iter_content(_BLOCK_BYTES):
                    if file.tell() + len(block) > size:
                        raise AuthoringError(
                            f"{self.host} sent more than the {size} bytes that the manifest declares for {digest}."
                        )
                    file.write(block)
                    checksum.update(block)
                    self._reporter.transferred(f"Pulling {digest[:19]}", file.tell(), size)
            if digest != f"sha256:{checksum.hexdigest()}":
                raise _TransientError(f"the downloaded blob does not match the digest {digest}")

        self._retry(attempt)

    def upload(self, digest: str, source: Path) -> None:
        """Upload a blob, unless the repository already has it."""

        def attempt() -> None:
            if self._request("HEAD", f"blobs/{digest}").ok:
                return
            started = self._request("POST", "blobs/uploads/")
            location = urljoin(started.url, started.headers.get("Location", ""))
            body = _Upload(
                source, lambda done, size: self._reporter.transferred(f"Pushing {digest[:19]}", done, size)
            )
            headers = {"Content-Type": "application/octet-stream"}
            self._request("PUT", location, params={"digest": digest}, headers=headers, data=body)

        self._retry(attempt)

    def _retry(self, attempt: Callable[[], T]) -> T:
        def is_transient(error: BaseException) -> bool:
            # If the very first connection fails, the address or the TLS setup is probably wrong.
            return self._was_reached and isinstance(error, (_TransientError, requests.RequestException))

        def announce(state: tenacity.RetryCallState) -> None:
            error = state.outcome.exception() if state.outcome else None
            self._reporter.note(f"Retrying after an error from {self.host}: {_root_cause(error)}")

        retrying = tenacity.Retrying(
            retry=tenacity.retry_if_exception(is_transient),
            stop=tenacity.stop_after_attempt(_ATTEMPTS),
            wait=tenacity.wait_exponential(multiplier=FIRST_RETRY_SECONDS),
            before_sleep=announce,
            reraise=True,
        )
        try:
            return retrying(attempt)
        except requests.exceptions.SSLError as error:
            raise AuthoringError(
                f"The TLS connection to {self.host} failed: {_root_cause(error)}. For a private CA, set "
                "REQUESTS_CA_BUNDLE. For a registry without TLS, use --plain-http."
            ) from None
        except (_TransientError, requests.RequestException) as error:
            raise AuthoringError(f"The request to {self.host} failed: {_root_cause(error)}") from None

    def _request(
        self, method: str, path: str, *, headers: Mapping[str, str] = {}, **options: Any
    ) -> requests.Response:
        """Send a request, and send it again after logging in if the registry requires that."""
        url = urljoin(self._url, path)
        # The registry may direct an upload to a storage service, which must not get the credentials.
        is_registry = _origin(url) == _origin(self._url)

        def send() -> requests.Response:
            login = {"Authorization": self._authorization} if is_registry and self._authorization else {}
            return self._session.request(
                method, url, headers={**headers, **login}, timeout=STALL_SECONDS, **options
            )

        response = send()
        self._was_reached = True
        if response.status_code == HTTPStatus.UNAUTHORIZED and _origin(response.url) == _origin(self._url):
            response.close()
            self._authorization = self._log_in(response.headers.get("WWW-Authenticate", ""))
            response = send()
        if not (method == "HEAD" and response.status_code < HTTPStatus.TOO_MANY_REQUESTS):
            self._raise_for_status(response)
        return response

    def _raise_for_status(self, response: requests.Response) -> None:
        if response.ok:
            return
        code = response.status_code
        status = f"{code} {response.reason}"
        if reason := _reason(response):
            status += f": {reason}"
        if code in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS) or code >= 500:
            raise _TransientError(status)
        message = f"{self.host} responded with {status}."
        if code in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            message += (
                f" If a permission is missing, check the image name, and run `docker login {self.host}` with an "
                f"account that has {self._scope}. Credentials are read from {config_file()}."
            )
        raise AuthoringError(message)

    def _log_in(self, challenge: str) -> str:
        """Return the Authorization header that satisfies a WWW-Authenticate challenge."""
        login = find_credentials(self.host)
        pair = base64.b64encode(f"{login.username}:{login.password}".encode()).decode()
        basic = f"Basic {pair}" if login.password else ""
        if login.registry_token and challenge.lower().startswith("bearer"):
            return f"Bearer {login.registry_token}"
        try:
            request = token_request(challenge, self._scope, urlsplit(self._url).scheme)
        except ValueError:
            raise AuthoringError(
                f"{self.host} names a token service without TLS. No credentials were sent."
            ) from None
        if request is None:
            return basic
        realm, query = request
        if login.identity_token:
            grant = {
                "grant_type": "refresh_token",
                "refresh_token": login.identity_token,
                "client_id": "captf",
            }
            response = self._session.post(realm, query | grant, timeout=STALL_SECONDS, allow_redirects=False)
        else:
            headers = {"Authorization": basic} if basic else {}
            response = self._session.get(realm, params=query, headers=headers, timeout=STALL_SECONDS)
        self._raise_for_status(response)
        try:
            return bearer_authorization(response.json())
        except ValueError:
            raise AuthoringError(f"The token service of {self.host} returned no token.") from None


class _Upload:
    """A request body that streams a file. It has a length, and it starts from the beginning each time it is sent."""

    def __init__(self, file: Path, report: Callable[[int, int], None]) -> None:
        self._file, self._report, self._size = file, report, os.path.getsize(file)

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        with self._file.open("rb") as file:
            while block := file.read(_BLOCK_BYTES):
                yield block
                self._report(file.tell(), self._size)


def _reason(response: requests.Response) -> str:
    """Return the explanation in an error response as one printable line, without the request's credentials."""
    body = next(response.iter_content(_MAX_ERROR_BYTES), b"")
    response.close()
    try:
        errors = msgspec.json.decode(body, type=_ErrorBody).errors
    except (msgspec.DecodeError, ValueError, RecursionError):
        text = body.decode(errors="replace")
    else:
        parts = (part for error in errors for part in (error.message, error.detail))
        text = "; ".join(part for part in parts if part and isinstance(part, str))
    for secret in _credentials_in(response.request):
        text = text.replace(secret, "[redacted]")
    return printable(" ".join(text.split()))[:_MAX_REASON_LENGTH].rstrip(".")


def _credentials_in(request: requests.PreparedRequest) -> list[str]:
    """Return the tokens that a request has sent. A server may quote the one that it rejects."""
    form = parse_qs(request.body) if isinstance(request.body, str) else {}
    return [*str(request.headers.get("Authorization", "")).split()[1:], *form.get("refresh_token", ())]


def _origin(url: str) -> tuple[str, str]:
    parts = urlsplit(url)
    return parts.scheme, parts.netloc.lower().removesuffix(":443" if parts.scheme == "https" else ":80")


def _root_cause(error: BaseException | None) -> str:
    """Describe the innermost error, such as `Connection refused`, without the wrappers of the HTTP libraries."""
    while isinstance(error, Exception) and (inner := error.__cause__ or error.__context__) is not None:
        if not isinstance(inner, OSError) and not type(inner).__module__.startswith(("urllib3", "http")):
            break
        error = inner
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
