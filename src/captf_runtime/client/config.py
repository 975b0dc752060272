"""Where the API server is and how to authenticate: kubeconfig files and the in-cluster environment."""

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
from captf_runtime.objects import format_time

SERVICE_ACCOUNT_DIRECTORY = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_MESSAGE_LIMIT = 256
_PLUGIN_TIMEOUT = 60.0
_EXEC_EXTENSION = "client.authentication.k8s.io/exec"


def official(module: str) -> ModuleType:
    """A module of the package `kubernetes`, which loads its generated models only for who asks for them.

    Imported late, or every `--help` would wait for it; and by name, or a type checker would read all the models.
    """
    return importlib.import_module(f"kubernetes.{module}")


class ConfigError(Exception):
    """The configuration names something that does not exist or makes no sense; the message says what."""


@dataclass(frozen=True, slots=True)
class ClientCertificate:
    """A TLS client certificate: either two files, which are read again when they change, or PEM data."""

    certificate_file: Path | None = None
    key_file: Path | None = None
    certificate_data: bytes = field(default=b"", repr=False)
    key_data: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class ClientConfig:
    """Everything needed to open a connection.

    Args:
        server: URL of the API server, without a trailing slash.
        credentials: source of the `Authorization` header.
        ca_data: certificate authorities in PEM, None for those of the system.
        ca_file: the file that they were read from, which is read again when it changes; None: they stay.
        certificate: TLS client certificate, if any.
        verify: False switches off the check of the server's certificate.
        tls_server_name: name to check the server's certificate against, "" for the host of the URL.
        proxy_url: proxy to use, "" for what the environment says.
        namespace: the namespace of the context or of the pod, "" when unknown.
        source: where this was read, for messages.
        impersonation: the `Impersonate-` headers of every request; a name may repeat.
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
    """Find the configuration: the file named, `$KUBECONFIG`, in-cluster, `$HOME/.kube/config`, in this order.

    Args:
        kubeconfig: path of a file; when given it must exist.
        context: context to use instead of the file's current one.
        environ: environment to read, default that of the process.
        service_account: directory with `token`, `ca.crt` and `namespace` of the pod.

    Raises:
        ConfigError: a named file is missing, no configuration was found, or a part of it is wrong.
    """
    environment = os.environ if environ is None else environ
    if kubeconfig is not None and str(kubeconfig):
        path = Path(kubeconfig).expanduser()
        if not path.is_file():
            raise ConfigError(f"kubeconfig {path} does not exist: name another file")
        return from_kubeconfig(str(path), context=context, clock=clock)
    listed = environment.get("KUBECONFIG", "")
    if listed:
        paths = [Path(part).expanduser() for part in listed.split(os.pathsep) if part]
        if not any(path.is_file() for path in paths):
            raise ConfigError(f"$KUBECONFIG names {listed}, and no such file exists: correct or unset it")
        return from_kubeconfig(os.pathsep.join(map(str, paths)), context=context, clock=clock)
    host, port = environment.get("KUBERNETES_SERVICE_HOST"), environment.get("KUBERNETES_SERVICE_PORT")
    if host and port:
        return _in_cluster(host, port, service_account, clock)
    home = Path(environment.get("HOME", "")) / ".kube" / "config"
    if environment.get("HOME") and home.is_file():
        return from_kubeconfig(str(home), context=context, clock=clock)
    raise ConfigError(
        "no cluster configuration: give a kubeconfig, set $KUBECONFIG, or run in a pod with a ServiceAccount"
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
    """Read one or several kubeconfig files (joined like `$PATH`), merged as kubectl merges them.

    Raises:
        ConfigError: a part that is needed is missing or wrong; the message names file and field.
    """
    kube_config = official("config.kube_config")
    try:
        # The official reader refuses an empty file among several, and takes the last file's context.
        files = [Path(part).expanduser() for part in paths.split(os.pathsep) if part]
        filled = [str(file) for file in files if not file.is_file() or file.stat().st_size]
        merger = kube_config.KubeConfigMerger(os.pathsep.join(filled))
        if merger.config is None:
            raise ConfigError(f"kubeconfig {paths} is empty")
        current = (content.get("current-context") for content in merger.config_files.values())
        return _Kubeconfig(merger.config, paths, context or next(filter(None, current), None), clock).load()
    except kube_config.ConfigException as error:
        # The official messages quote whole entries, with their tokens: nothing of them may go on.
        raise ConfigError(f"kubeconfig {paths}: {_safe_part(str(error))}") from None
    except kube_config.yaml.YAMLError as error:
        # The message of the parser quotes the text around the fault.
        mark = getattr(error, "problem_mark", None)
        where = f", line {mark.line + 1}" if mark is not None else ""
        raise ConfigError(f"kubeconfig {paths} is not YAML{where}") from None
    except OSError as error:
        raise ConfigError(f"kubeconfig {paths} cannot be read: {error.strerror}") from error
    except (AttributeError, KeyError, TypeError) as error:
        # The YAML is not of the shape of a kubeconfig; the official reader then trips in its own ways.
        raise ConfigError(f"kubeconfig {paths} is not a kubeconfig ({type(error).__name__})") from None


def _safe_part(message: str) -> str:
    """Say what is missing by its name, which ends before the quoted entry."""
    named = re.search(r"Expected object with name (\S+) in .*?(context|cluster|user)s list$", message)
    if named is not None:
        hint = ": kubectl config get-contexts lists them" if named.group(2) == "context" else ""
        return f"it has no {named.group(2)} {named.group(1)}{hint}"
    key = re.search(r"Expected key (\S+)", message)
    return f"it lacks the key {key.group(1)}" if key is not None else "it is not a valid kubeconfig"


def _run_plugin(
    command: list[str], environment: dict[str, str], directory: str | None, info: dict[str, Any]
) -> dict[str, Any]:
    """Run an exec credential plugin and return the `status` of what it prints."""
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
        raise ConfigError(f"exec plugin {name} did not end within {_PLUGIN_TIMEOUT:.0f} s") from None
    except OSError as error:
        raise ConfigError(f"exec plugin {name} cannot be started: {error.strerror}") from error
    if done.returncode != 0:
        told = done.stderr.decode("utf-8", "replace").strip()[-_MESSAGE_LIMIT:]
        raise ConfigError(f"exec plugin {name} failed with exit code {done.returncode}: {told}")
    try:
        credential = msgspec.json.decode(done.stdout, type=_ExecCredential)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        raise ConfigError(f"exec plugin {name} printed no ExecCredential with a status") from None
    if credential.apiVersion != info["apiVersion"]:
        raise ConfigError(
            f"exec plugin {name} answered in {credential.apiVersion}, not in {info['apiVersion']}"
        )
    return credential.status


class _ExecCredential(msgspec.Struct):
    apiVersion: str
    status: dict[str, Any]


class _Kubeconfig:
    """One context of a merged kubeconfig. Nodes are those of the official reader: they know their file."""

    def __init__(self, merged: Any, paths: str, name: str | None, clock: Clock) -> None:
        self._paths = paths
        self._clock = clock
        if not name:
            raise ConfigError(f"kubeconfig {paths} has no current-context: name a context")
        selected = merged["contexts"].get_with_name(name)["context"]
        self._namespace = selected.safe_get("namespace") or ""
        self._cluster = merged["clusters"].get_with_name(selected["cluster"])["cluster"]
        user_name = selected.safe_get("user")
        users = merged.safe_get("users")
        self._user = official("config.kube_config").ConfigNode("user", {})
        if user_name and users:
            named = merged["users"].get_with_name(user_name)["user"]
            self._user = self._user if named is None else named
        self._merged = merged
        self._context = name

    def load(self) -> ClientConfig:
        cluster = self._cluster
        ca_data, ca_file = self._authorities()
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
        asked = {"User": [user.get("as")], "Uid": [user.get("as-uid")], **lists}
        found = [
            (f"Impersonate-{name}", str(value)) for name, each in asked.items() for value in each if value
        ]
        if found and not user.get("as"):
            raise ConfigError(
                f"kubeconfig {self._paths}: as-uid, as-groups and as-user-extra need a user in `as`"
            )
        if not all(value.isprintable() for _, value in found):
            raise ConfigError(
                f"kubeconfig {self._paths}: each value of `as` and as-* must be one line of text"
            )
        # The server reads UTF-8, and headers are written as Latin-1.
        return tuple((name, value.encode().decode("latin-1")) for name, value in found)

    def _authorities(self) -> tuple[str | None, Path | None]:
        data = self._cluster.safe_get("certificate-authority-data")
        if data:
            return self._decoded(data, "certificate-authority-data").decode("utf-8", "replace"), None
        file = self._cluster.safe_get("certificate-authority")
        if file:
            path = self._beside(self._cluster, file)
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
            certificate = ClientCertificate(self._beside(user, file), self._beside(user, key_file))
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
            path = self._beside(user, token_file)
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
        provider = official("config.exec_provider").ExecProvider
        # Reads command, arguments and environment. Its own way to run the command waits without limit.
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
        """Use the official loader for the old in-tree providers, which know how to refresh themselves."""
        kube_config = official("config.kube_config")
        loader = kube_config.KubeConfigLoader(
            self._merged, active_context=self._context, config_base_path=None
        )

        def fetch() -> dict[str, Any]:
            configuration = official("client").Configuration()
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

    def _beside(self, node: Any, file: str) -> Path:
        """Paths in a kubeconfig are relative to the file that holds them."""
        return Path(self._directory(node), os.path.expanduser(str(file)))

    def _decoded(self, data: str, name: str) -> bytes:
        try:
            return base64.b64decode(data, validate=False)
        except ValueError as error:
            raise ConfigError(f"kubeconfig {self._paths}: {name} is not base64") from error


def read_text(path: Path, source: str) -> str:
    """Return the text of a PEM file, whatever the encoding of the comments in it.

    Raises:
        ConfigError: it cannot be read or is empty.
    """
    try:
        text = path.read_text(encoding="utf-8", errors="replace")
    except OSError as error:
        raise ConfigError(f"{source}: cannot read {path}: {error}") from error
    if not text.strip():
        raise ConfigError(f"{source}: {path} is empty")
    return text
