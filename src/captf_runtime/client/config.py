"""Loads the API server's address and the credentials from kubeconfig files or the in-cluster environment."""

from __future__ import annotations

import base64
import importlib
import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any
from urllib.parse import quote

import msgspec

from captf_runtime.client.credentials import Credentials, PluginCredentials, StaticCredentials, TokenFile
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.encoding import to_utf8
from captf_runtime.objects import format_time

SERVICE_ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_MESSAGE_LIMIT = 256
_PLUGIN_TIMEOUT = 60.0
_EXEC_EXTENSION = "client.authentication.k8s.io/exec"


def import_kubernetes(module: str) -> ModuleType:
    """Import a module of the official `kubernetes` package.

    Only kubeconfig files need the package. The import is deferred, because it would cost a program in a pod about
    16 MiB. It is done by name so that type checkers do not analyze the package's generated models.
    """
    return importlib.import_module(f"kubernetes.{module}")


class ConfigError(Exception):
    """The client configuration is missing or invalid. The message names the file or the field."""


@dataclass(frozen=True, slots=True)
class ClientCertificate:
    """A TLS client certificate and its key, given as two files or as PEM data. Files are reloaded when they change."""

    certificate_file: Path | None = None
    key_file: Path | None = None
    certificate_data: bytes = field(default=b"", repr=False)
    key_data: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class ClientConfig:
    """The settings for connecting to an API server.

    Args:
        server: The URL of the API server, without a trailing slash.
        credentials: The source of the `Authorization` header.
        ca_data: The trusted CA certificates in PEM format. None uses the system's trust store.
        ca_file: The file that `ca_data` came from, if any. It is reloaded when it changes.
        certificate: The TLS client certificate, if any.
        verify: False disables verification of the server's certificate.
        tls_server_name: The name to verify the server's certificate against. Defaults to the host in `server`.
        proxy_url: The proxy to use. By default the proxy environment variables apply.
        namespace: The namespace of the kubeconfig context or of the pod, or "".
        source: A description of where the configuration came from, for error messages.
        impersonation: The `Impersonate-*` headers to send with every request. A header name may repeat.

    Raises:
        ConfigError: `server` is not an http or https URL.
    """

    server: str
    credentials: Credentials = field(default_factory=lambda: StaticCredentials(None), repr=False)
    ca_data: str | None = field(default=None, repr=False)
    certificate: ClientCertificate | None = field(default=None, repr=False)
    verify: bool = True
    tls_server_name: str = ""
    proxy_url: str = ""
    namespace: str = ""
    source: str = ""
    ca_file: Path | None = None
    impersonation: tuple[tuple[str, str], ...] = ()

    def __post_init__(self) -> None:
        if not self.server.startswith(("http://", "https://")):
            raise ConfigError(
                f"{self.source or 'client configuration'}: the server must be an http or https URL, "
                f"not {self.server!r}"
            )


def load_config(
    *,
    kubeconfig: str | Path | None = None,
    context: str | None = None,
    clock: Clock = SYSTEM_CLOCK,
    environ: Mapping[str, str] | None = None,
    service_account: Path = SERVICE_ACCOUNT_DIRECTORY,
) -> ClientConfig:
    """Load the client configuration from the first available source.

    The order is: the `kubeconfig` argument, `$KUBECONFIG`, the in-cluster ServiceAccount, `$HOME/.kube/config`.

    Args:
        kubeconfig: The path of a kubeconfig file, which must exist.
        context: The context to use instead of the file's `current-context`.
        clock: The source of time for refreshing credentials.
        environ: The environment variables to read. Defaults to `os.environ`.
        service_account: The directory that contains the pod's `token`, `ca.crt` and `namespace`.

    Raises:
        ConfigError: No configuration was found, a specified file is missing, or the configuration is invalid.
    """
    environment = os.environ if environ is None else environ
    if kubeconfig is not None and str(kubeconfig):
        path = Path(kubeconfig).expanduser()
        if not path.is_file():
            raise ConfigError(f"kubeconfig {path} does not exist: check the path")
        return from_kubeconfig(str(path), context=context, clock=clock)
    listed = environment.get("KUBECONFIG", "")
    if listed:
        paths = [Path(part).expanduser() for part in listed.split(os.pathsep) if part]
        if not any(path.is_file() for path in paths):
            raise ConfigError(f"$KUBECONFIG is set to {listed}, but no such file exists: correct or unset it")
        return from_kubeconfig(os.pathsep.join(map(str, paths)), context=context, clock=clock)
    host, port = environment.get("KUBERNETES_SERVICE_HOST"), environment.get("KUBERNETES_SERVICE_PORT")
    if host and port:
        return _in_cluster(host, port, service_account, clock)
    home = Path(environment.get("HOME", "")) / ".kube" / "config"
    if environment.get("HOME") and home.is_file():
        return from_kubeconfig(str(home), context=context, clock=clock)
    raise ConfigError(
        "no cluster configuration found: specify a kubeconfig, set $KUBECONFIG, or run in a pod with a "
        "ServiceAccount"
    )


def _in_cluster(host: str, port: str, service_account: Path, clock: Clock) -> ClientConfig:
    credentials = TokenFile(service_account / "token", clock=clock)
    if credentials.authorization() is None:
        raise ConfigError(f"in-cluster configuration: no token in {service_account / 'token'}")
    namespace_file = service_account / "namespace"
    return ClientConfig(
        server=f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}",
        credentials=credentials,
        ca_data=read_text(service_account / "ca.crt", "in-cluster configuration"),
        ca_file=service_account / "ca.crt",
        namespace=namespace_file.read_text(encoding="utf-8").strip() if namespace_file.is_file() else "",
        source="in-cluster configuration",
    )


def from_kubeconfig(paths: str, *, context: str | None = None, clock: Clock = SYSTEM_CLOCK) -> ClientConfig:
    """Load one or more kubeconfig files, separated as in `$PATH`, and merge them as kubectl does.

    Raises:
        ConfigError: A required entry is missing or invalid. The message names the file and the field.
    """
    kube_config = import_kubernetes("config.kube_config")
    try:
        merged = _merge_kubeconfigs(paths)
        return _Kubeconfig(merged, paths, context or merged.safe_get("current-context"), clock).load()
    except UnicodeDecodeError:
        raise ConfigError(f"kubeconfig {paths} is not a text file in UTF-8 or UTF-16") from None
    except kube_config.ConfigException as error:
        # The official error messages quote whole entries, including tokens. Do not pass them on.
        raise ConfigError(f"kubeconfig {paths}: {_redacted_reason(str(error))}") from None
    except kube_config.yaml.YAMLError as error:
        # The parser's message quotes the surrounding text, which may contain a token.
        mark = getattr(error, "problem_mark", None)
        where = f", line {mark.line + 1}" if mark is not None else ""
        raise ConfigError(f"kubeconfig {paths} is not valid YAML{where}") from None
    except OSError as error:
        raise ConfigError(f"kubeconfig {paths} cannot be read: {error.strerror}") from error
    except (AttributeError, KeyError, TypeError) as error:
        # The official loader raises these for YAML that does not have the structure of a kubeconfig.
        raise ConfigError(f"kubeconfig {paths} has an invalid structure ({type(error).__name__})") from None


def _merge_kubeconfigs(paths: str) -> Any:
    """Merge files into a `ConfigNode` of the official loader. The first entry with a name wins, as in kubectl.

    The official merger cannot read UTF-16, rejects empty files, and uses the last file's current-context.
    """
    kube_config = import_kubernetes("config.kube_config")
    files = (Path(part).expanduser() for part in paths.split(os.pathsep) if part)
    loaded = (
        (file, kube_config.yaml.safe_load(to_utf8(file.read_bytes()).decode()))
        for file in files
        if file.exists()
    )
    contents = [(str(file), content) for file, content in loaded if content is not None]
    if not contents:
        raise ConfigError(f"kubeconfig {paths} is empty")
    current = (content.get("current-context") for _, content in contents)
    merged: dict[str, Any] = {"current-context": next(filter(None, current), None)}
    for section in ("clusters", "contexts", "users"):
        entries: dict[str, Any] = {}
        for file, content in contents:
            for entry in content.get(section) or ():
                entries.setdefault(entry["name"], kube_config.ConfigNode(f"{file}/{section}", entry, file))
        merged[section] = list(entries.values())
    return kube_config.ConfigNode(contents[0][0], merged, contents[0][0])


def _redacted_reason(message: str) -> str:
    """Return which kubeconfig entry a loader error names, without the kubeconfig text, which may be secret."""
    named = re.search(r"Expected object with name (\S+) in .*?(context|cluster|user)s list$", message)
    if named is not None:
        hint = "; list the contexts with kubectl config get-contexts" if named.group(2) == "context" else ""
        return f"{named.group(2)} {named.group(1)} not found{hint}"
    key = re.search(r"Expected key (\S+)", message)
    return f"the key {key.group(1)} is missing" if key is not None else "the file is not a valid kubeconfig"


def _run_plugin(
    command: list[str], environment: dict[str, str], directory: str | None, info: dict[str, Any]
) -> dict[str, Any]:
    """Run an exec credential plugin and return the `status` of the ExecCredential that it prints."""
    name = command[0]
    try:
        done = subprocess.run(
            command,
            env={**environment, "KUBERNETES_EXEC_INFO": msgspec.json.encode(info).decode()},
            cwd=directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_PLUGIN_TIMEOUT,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise ConfigError(f"exec plugin {name} timed out after {_PLUGIN_TIMEOUT:.0f} s") from None
    except OSError as error:
        raise ConfigError(f"exec plugin {name} cannot be started: {error.strerror}") from error
    if done.returncode != 0:
        stderr = done.stderr.decode("utf-8", "replace").strip()[-_MESSAGE_LIMIT:]
        raise ConfigError(f"exec plugin {name} failed with exit code {done.returncode}: {stderr}")
    try:
        credential = msgspec.json.decode(done.stdout, type=_ExecCredential)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        raise ConfigError(f"exec plugin {name} printed no ExecCredential with a status") from None
    if credential.apiVersion != info["apiVersion"]:
        raise ConfigError(
            f"exec plugin {name} returned apiVersion {credential.apiVersion}, expected {info['apiVersion']}"
        )
    return credential.status


class _ExecCredential(msgspec.Struct):
    apiVersion: str
    status: dict[str, Any]


class _Kubeconfig:
    """One context of a merged kubeconfig. Entries are nodes of the official loader, which record their source file."""

    def __init__(self, merged: Any, paths: str, name: str | None, clock: Clock) -> None:
        self._paths = paths
        self._clock = clock
        if not name:
            raise ConfigError(f"kubeconfig {paths} has no current-context: specify a context")
        selected = merged["contexts"].get_with_name(name)["context"]
        self._namespace = selected.safe_get("namespace") or ""
        self._cluster = merged["clusters"].get_with_name(selected["cluster"])["cluster"]
        user_name = selected.safe_get("user")
        users = merged.safe_get("users")
        self._user = import_kubernetes("config.kube_config").ConfigNode("user", {})
        if user_name and users:
            named = merged["users"].get_with_name(user_name)["user"]
            self._user = self._user if named is None else named
        self._merged = merged
        self._context = name

    def load(self) -> ClientConfig:
        cluster = self._cluster
        ca_data, ca_file = self._ca_certificates()
        return ClientConfig(
            server=str(cluster["server"]).rstrip("/"),
            credentials=self._credentials(),
            ca_data=ca_data,
            ca_file=ca_file,
            certificate=self._certificate(),
            verify=cluster.safe_get("insecure-skip-tls-verify") is not True,
            tls_server_name=cluster.safe_get("tls-server-name") or "",
            proxy_url=cluster.safe_get("proxy-url") or "",
            namespace=self._namespace,
            source=f"kubeconfig {self._paths}",
            impersonation=self._impersonation(),
        )

    def _impersonation(self) -> tuple[tuple[str, str], ...]:
        user = self._user.value or {}
        lists = {"Group": user.get("as-groups") or []}
        lists |= {
            f"Extra-{quote(key, safe='')}": each for key, each in (user.get("as-user-extra") or {}).items()
        }
        if not all(isinstance(each, list) for each in lists.values()):
            raise ConfigError(f"kubeconfig {self._paths}: as-groups and each as-user-extra must be lists")
        requested = {"User": [user.get("as")], "Uid": [user.get("as-uid")], **lists}
        found = [
            (f"Impersonate-{name}", str(value)) for name, each in requested.items() for value in each if value
        ]
        if found and not user.get("as"):
            raise ConfigError(
                f"kubeconfig {self._paths}: as-uid, as-groups and as-user-extra need a user in `as`"
            )
        if not all(value.isprintable() for _, value in found):
            raise ConfigError(
                f"kubeconfig {self._paths}: each value of `as` and as-* must be one line of text"
            )
        # The server expects UTF-8, but http.client encodes header values as Latin-1.
        return tuple((name, value.encode().decode("latin-1")) for name, value in found)

    def _ca_certificates(self) -> tuple[str | None, Path | None]:
        data = self._cluster.safe_get("certificate-authority-data")
        if data:
            return self._decoded(data, "certificate-authority-data").decode("utf-8", "replace"), None
        file = self._cluster.safe_get("certificate-authority")
        if file:
            path = self._resolve_path(self._cluster, file)
            return read_text(path, f"kubeconfig {self._paths}"), path
        return None, None

    def _certificate(self) -> ClientCertificate | None:
        user = self._user
        data, key = user.safe_get("client-certificate-data"), user.safe_get("client-key-data")
        if data and key:
            return ClientCertificate(
                certificate_data=self._decoded(data, "client-certificate-data"),
                key_data=self._decoded(key, "client-key-data"),
            )
        file, key_file = user.safe_get("client-certificate"), user.safe_get("client-key")
        if file and key_file:
            certificate = ClientCertificate(
                self._resolve_path(user, file), self._resolve_path(user, key_file)
            )
            for path in (certificate.certificate_file, certificate.key_file):
                if path is not None and not path.is_file():
                    raise ConfigError(f"kubeconfig {self._paths}: the file {path} does not exist")
            return certificate
        if data or key or file or key_file:
            raise ConfigError(
                f"kubeconfig {self._paths}: a client certificate needs both certificate and key, "
                "both as data or both as files"
            )
        return None

    def _credentials(self) -> Credentials:
        user = self._user
        token, token_file = str(user.safe_get("token") or ""), user.safe_get("tokenFile")
        if token_file:
            path = self._resolve_path(user, token_file)
            if not token and not path.is_file():
                raise ConfigError(f"kubeconfig {self._paths}: the token file {path} does not exist")
            return TokenFile(path, clock=self._clock, until_read=token)
        if token:
            return StaticCredentials.bearer(token)
        if user.safe_get("exec"):
            return PluginCredentials(self._exec_plugin(), clock=self._clock)
        if user.safe_get("auth-provider"):
            return PluginCredentials(self._auth_provider(), clock=self._clock)
        username, password = user.safe_get("username"), user.safe_get("password")
        if username and password:
            return StaticCredentials.basic(str(username), str(password))
        return StaticCredentials(None)

    def _exec_plugin(self) -> Any:
        provider = import_kubernetes("config.exec_provider").ExecProvider
        # Use the official provider only to parse the entry. It would run the command without a timeout.
        plugin = provider(self._user["exec"], self._directory(self._user), self._cluster)
        spec: dict[str, Any] = {"interactive": False}
        if plugin.cluster is not None:
            cluster = dict(plugin.cluster.value)
            for extension in cluster.get("extensions") or ():
                if extension.get("name") == _EXEC_EXTENSION:
                    cluster["config"] = extension.get("extension")
            spec["cluster"] = cluster
        return partial(
            _run_plugin,
            [str(argument) for argument in plugin.args],
            {str(name): str(value) for name, value in plugin.env.items()},
            plugin.cwd,
            {"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec},
        )

    def _auth_provider(self) -> Any:
        """Return a fetch function for a legacy `auth-provider` entry. The official loader refreshes its token."""
        kube_config = import_kubernetes("config.kube_config")
        loader = kube_config.KubeConfigLoader(
            self._merged, active_context=self._context, config_base_path=None
        )

        def fetch() -> dict[str, Any]:
            configuration = import_kubernetes("client").Configuration()
            loader.load_and_set(configuration)
            header = str(configuration.api_key.get("BearerToken", ""))
            status: dict[str, Any] = {"token": header.removeprefix("Bearer ")}
            expiry = getattr(loader, "expiry", None)
            if expiry is not None:
                status["expirationTimestamp"] = format_time(expiry)
            return status

        return fetch

    def _directory(self, node: Any) -> str:
        return os.path.dirname(os.path.abspath(node.path)) if node.path else ""

    def _resolve_path(self, node: Any, file: str) -> Path:
        """Resolve a path relative to the kubeconfig file that contains it."""
        return Path(self._directory(node), os.path.expanduser(str(file)))

    def _decoded(self, data: str, name: str) -> bytes:
        try:
            return base64.b64decode(data, validate=False)
        except ValueError as error:
            raise ConfigError(f"kubeconfig {self._paths}: {name} is not base64") from error


def read_text(path: Path, source: str) -> str:
    """Return the text of a PEM file. Comments that are not valid UTF-8 are tolerated.

    Raises:
        ConfigError: The file is unreadable or empty. The message starts with `source`.
    """
    try:
        text = to_utf8(path.read_bytes()).decode(errors="replace")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"{source}: cannot read {path}: {error}") from error
    if not text.strip():
        raise ConfigError(f"{source}: {path} is empty")
    return text
