"""Access to a Kubernetes cluster with the tools of an operator: a kubeconfig, kubectl and clusterctl."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TypeVar

import pytest

from captf_runtime.client import ApiError, Client, MethodNotAllowed, NotFound, TransportError
from captf_runtime.objects import Kind, Object, name_of, namespace_of

T = TypeVar("T")
Report = Callable[[str], None]

#: The timeout of each step in seconds. `PATIENCE` is the variable's earlier name.
STEP_TIMEOUT = float(os.environ.get("STEP_TIMEOUT") or os.environ.get("PATIENCE") or 600)
POLL_INTERVAL = 1.0
_DESCRIBED_FIELDS = (
    *("deletionTimestamp", "finalizers", "generation", "observedGeneration"),
    *("phase", "replicas", "readyReplicas", "activeJob"),
)


class CommandFailed(AssertionError):
    """A command exited with an error. The message contains the command and its output."""


def run(
    *command: str | Path,
    stdin: str | None = None,
    check: bool = True,
    environment: Mapping[str, str] = {},
    timeout: float = 600,
) -> str:
    """Run a command and return its standard output.

    Raises:
        CommandFailed: The command exited with an error and `check` is true.
    """
    done = subprocess.run(
        [str(part) for part in command],
        input=stdin,
        capture_output=True,
        text=True,
        env=os.environ | dict(environment),
        timeout=timeout,
        check=False,
    )
    if check and done.returncode != 0:
        raise CommandFailed(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout


def kubeconfig(variable: str) -> Path | None:
    """Return the kubeconfig path in an environment variable, or None if the variable is not set."""
    value = os.environ.get(variable)
    if not value:
        return None
    path = Path(value).expanduser()
    assert path.is_file(), f"{variable} names no file: {value}"
    return path


class Cluster:
    """A Kubernetes cluster.

    Args:
        kubeconfig: The kubeconfig of the cluster.
        clusterctl_config: The configuration that lists the providers. Only `clusterctl` needs it.
    """

    def __init__(self, kubeconfig: Path, clusterctl_config: Path | None = None) -> None:
        self.kubeconfig = kubeconfig
        self.clusterctl_config = clusterctl_config
        #: Reads use this client, because a kubectl process for each poll would keep a CPU busy.
        self.client = Client.from_config(kubeconfig=kubeconfig)
        self._kinds: dict[str, Kind] = {}
        self._seen: dict[str, Object] = {}

    def kubectl(self, *args: str, stdin: str | None = None, check: bool = True) -> str:
        """Run kubectl and return its output.

        The command is retried while a webhook of another provider is unavailable. CAPTF's must always respond.
        """
        deadline = time.monotonic() + STEP_TIMEOUT
        while True:
            try:
                return run("kubectl", "--kubeconfig", self.kubeconfig, *args, stdin=stdin, check=check)
            except CommandFailed as error:
                others = "failed calling webhook" in str(error) and "captf-webhook-service" not in str(error)
                if not others or time.monotonic() > deadline:
                    raise
                time.sleep(POLL_INTERVAL)

    def clusterctl(self, *args: str, environment: Mapping[str, str] = {}) -> str:
        """Run clusterctl with the local provider repository and return its output."""
        assert self.clusterctl_config is not None, "this cluster was made without a clusterctl_config"
        always = {"KUBECONFIG": str(self.kubeconfig), "CLUSTERCTL_DISABLE_VERSIONCHECK": "true"}
        config = self.clusterctl_config
        return run("clusterctl", "--config", config, *args, environment={**environment, **always})

    def get(self, kind: str, namespace: str, name: str) -> Object | None:
        """Return an object, or None if it does not exist. Use the namespace `""` for a cluster-scoped kind."""
        try:
            obj = self.client.get(self._kind(kind), name, namespace)
        except NotFound:
            obj = None
        self._seen[f"{kind} {namespace}/{name}"] = obj or {}
        return obj

    def list(self, kind: str, namespace: str = "", selector: str = "") -> list[Object]:
        """List the objects of a kind, in all namespaces by default."""
        found = list(self.client.list(self._kind(kind), namespace, label_selector=selector).items)
        if not found:
            self._seen[f"no {kind} in {namespace or 'any namespace'}"] = {}
        for obj in found:
            self._seen[f"{kind} {namespace_of(obj)}/{name_of(obj)}"] = obj
        return found

    def everything(self, namespace: str = "") -> Iterator[tuple[Kind, Object]]:
        """Yield the metadata of every object of every listable kind, optionally limited to one namespace."""
        for kind in sorted(set(dict(_discover(self.client)).values()), key=str):
            if namespace and not kind.namespaced:
                continue
            try:
                yield from ((kind, obj) for obj in self.client.list(kind, namespace, metadata_only=True))
            except (NotFound, MethodNotAllowed):
                continue  # Some kinds, such as reviews, cannot be listed.

    def strip_finalizers(self, namespace: str) -> bool:
        """Remove the finalizers of all objects in a namespace, and return whether the namespace is deleted."""
        for kind, obj in self.everything(namespace):
            if obj["metadata"].get("finalizers"):
                self.client.patch(kind, name_of(obj), {"metadata": {"finalizers": None}}, namespace)
        return self.get("namespace", "", namespace) is None

    def _kind(self, name: str) -> Kind:
        """Resolve a name as kubectl does: `machine`, `machines` or `machines.cluster.x-k8s.io`."""
        if name not in self._kinds:
            self._kinds = dict(_discover(self.client))
        assert name in self._kinds, f"this cluster serves no {name}"
        return self._kinds[name]

    def apply(self, text: str) -> None:
        """Run `kubectl apply` on manifests."""
        self.kubectl("apply", "--filename=-", stdin=text)

    def until(
        self,
        what: str,
        check: Callable[[], T],
        timeout: float = STEP_TIMEOUT,
        interval: float = POLL_INTERVAL,
    ) -> T:
        """Poll `check` until it returns a true value, and return that value.

        A failed assertion, command or request in `check` counts as false. After `timeout` seconds the test fails and
        prints the objects that `check` read last.
        """
        deadline = time.monotonic() + timeout
        while True:
            self._seen.clear()
            reason = ""
            try:
                answer = check()
                if answer:
                    return answer
            except (AssertionError, ApiError, TransportError) as error:
                reason = f"\n{error}"
            if time.monotonic() > deadline:
                pytest.fail(
                    f"timed out after {timeout:g} s waiting until {what}{reason}\n{self._last_seen()}",
                    pytrace=False,
                )
            time.sleep(interval)

    def _last_seen(self) -> str:
        return "\n".join(f"last seen: {key}{describe(obj)}" for key, obj in self._seen.items())


def _discover(client: Client) -> Iterator[tuple[str, Kind]]:
    """Yield each name of each served kind. As in kubectl, the first API group wins if several use one name."""
    accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    groups = [
        group
        for path in ("/apis", "/api")
        for group in reversed(json.loads(client.raw("GET", path, headers={"Accept": accept}).data)["items"])
    ]
    for group in groups:
        version = group["versions"][0]
        for resource in version.get("resources", []):
            named, scope = resource["resource"], resource["scope"]
            group_name = group["metadata"].get("name", "")
            of = resource["responseKind"]["kind"]
            kind = Kind(group_name, version["version"], of, named, namespaced=scope == "Namespaced")
            for name in (named, resource["singularResource"], f"{named}.{group_name}"):
                yield name, kind


def status(obj: Object | None) -> Object:
    """Return the status of an object, or an empty dict if it has none."""
    return (obj or {}).get("status") or {}


def condition(obj: Object | None, type_: str) -> Object:
    """Return the condition of this type, or an empty dict if the object has none."""
    return next((item for item in status(obj).get("conditions") or [] if item["type"] == type_), {})


def is_true(obj: Object | None, type_: str) -> bool:
    """Return whether the object has this condition with status True."""
    return bool(condition(obj, type_).get("status") == "True")


def describe(obj: Object) -> str:
    """Format the progress of an object: its deletion, its generation, its main status fields and its conditions."""
    fields = obj.get("metadata", {}) | status(obj)
    lines = [f"\n    {key}: {fields[key]}" for key in _DESCRIBED_FIELDS if key in fields]
    for item in status(obj).get("conditions") or []:
        lines.append(
            f"\n    {item['type']}={item['status']} {item.get('reason', '')} {item.get('message', '')}"
        )
    return "".join(lines)
