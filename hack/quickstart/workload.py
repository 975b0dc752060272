"""Creates, observes and deletes the workload cluster. Its namespace has the same name."""

from __future__ import annotations

import base64
import json
import re
import time
from collections.abc import Callable, Mapping

import yaml

from hack import release
from hack.commands import CommandError
from hack.quickstart import QuickstartError, progress
from hack.quickstart.management import OWNER_LABEL, POLL_SECONDS, Management, is_owned
from hack.quickstart.settings import Files, Settings

TEMPLATE = "cluster-template-docker.yaml"
CLUSTERS = "clusters.cluster.x-k8s.io"
#: How long to wait for the next Ready node. The first node also downloads its image.
STALL_TIMEOUT_SECONDS = 900


def template_variables(
    settings: Settings, images: Mapping[str, str], environment: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables for the template, including the optional ones that the user has set."""
    names = set(re.findall(r"\$\{(\w+)", release.template(TEMPLATE)))
    return {
        **{name: environment[name] for name in sorted(names) if environment.get(name)},
        "CLUSTER_NAME": settings.files.name,
        "KUBERNETES_VERSION": settings.kubernetes_version,
        "CONTROL_PLANE_MACHINE_COUNT": str(settings.control_planes),
        "WORKER_MACHINE_COUNT": str(settings.workers),
        "IDENTITY_KIND": "Secret",
        "IDENTITY_NAME": f"{settings.files.name}-credentials",
        **images,
    }


def with_server(kubeconfig: str, address: str) -> str:
    """Return a kubeconfig that connects to another HOST:PORT."""
    config = yaml.safe_load(kubeconfig)
    for entry in config["clusters"]:
        entry["cluster"]["server"] = f"https://{address}"
    return yaml.safe_dump(config)


class Workload:
    """The workload cluster of one quick start. Every method can be repeated."""

    def __init__(self, management: Management, files: Files) -> None:
        self._management, self._files, self._name = management, files, files.name
        self._namespace = f"--namespace={files.name}"
        self._secret = f"{files.name}-credentials"

    def check_ownership(self) -> bool:
        """Return whether the Cluster exists.

        Raises:
            QuickstartError: The Cluster exists, but the quick start did not create it.
        """
        cluster = self._management.get(CLUSTERS, self._name, self._namespace)
        if cluster is not None and not is_owned(cluster):
            raise QuickstartError(
                f"The Cluster {self._name}/{self._name} was not created by the quick start, so it is left unchanged. "
                "Choose another CLUSTER_NAME."
            )
        return cluster is not None

    def apply(self, variables: Mapping[str, str], credentials: Mapping[str, str]) -> None:
        """Create or update the namespace, the credentials and the objects of the template."""
        self._management.create_namespace(self._name)
        data = {key: base64.b64encode(value.encode()).decode() for key, value in credentials.items()}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": self._secret}, "data": data}
        # The template has this Secret without data. A server-side apply keeps the data out of kubectl's annotation,
        # so applying the template does not remove it.
        options = ("--server-side", "--field-manager=captf-quickstart", "--force-conflicts")
        self._management.kubectl("apply", *options, self._namespace, "--filename=-", stdin=json.dumps(secret))
        source = self._files.write("template.yaml", release.template(TEMPLATE))
        generated = self._management.clusterctl(
            "generate",
            "cluster",
            self._name,
            "--from",
            source,
            "--target-namespace",
            self._name,
            variables=variables,
        )
        objects = [obj for obj in yaml.safe_load_all(generated) if obj]
        for obj in objects:
            if obj["kind"] == "Cluster":
                obj["metadata"].setdefault("labels", {})[OWNER_LABEL] = "true"
        try:
            self._management.apply(yaml.safe_dump_all(objects))
        except CommandError as error:
            if "immutable" not in str(error):
                raise
            raise QuickstartError(
                f"{error}\nThe cluster exists with other modules. Run `make quickstart-clean` first."
            ) from None

    def wait(self, nodes: int, report: Callable[[str], None]) -> None:
        """Report each change until the nodes are Ready.

        Raises:
            QuickstartError: A bootstrap failed, or nothing changed for `STALL_TIMEOUT_SECONDS`.
        """
        kubectl = f"kubectl --kubeconfig {self._management.kubeconfig} {self._namespace}"
        selector = f"--selector=cluster.x-k8s.io/cluster-name={self._name}"
        reported: set[str] = set()
        deadline = time.monotonic() + STALL_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            try:
                current = progress.observe(
                    self._management.objects(progress.KINDS, self._namespace, selector), nodes
                )
            except CommandError as error:  # The API server can be slow while nodes boot on the same host.
                current = progress.Progress([str(error)], ready=False, failed=[])
            for line in current.lines:
                if line not in reported:
                    report(line)
                    reported.add(line)
                    if line.endswith(progress.NODE_READY):
                        deadline = time.monotonic() + STALL_TIMEOUT_SECONDS
            if current.failed:
                raise QuickstartError(
                    "A node failed to boot. Fix the cause, then delete its Machine so that it is replaced:\n"
                    f"  {kubectl} delete machine {' '.join(current.failed)}"
                )
            if current.ready:
                return
            time.sleep(POLL_SECONDS)
        raise QuickstartError(
            f"No node became Ready for {STALL_TIMEOUT_SECONDS // 60} minutes. To see the Machines and Jobs, run:\n"
            f"  {kubectl} get machines,terraformclusters,terraformmachines,jobs"
        )

    def kubeconfig(self) -> str:
        """Return the administrator's kubeconfig."""
        return self._management.clusterctl("get", "kubeconfig", self._name, self._namespace)

    def load_balancer(self) -> str:
        """Return the name of the load balancer's container."""
        [cluster] = self._management.objects("terraformclusters", self._name, self._namespace)
        return str(cluster["status"]["exports"]["load_balancer"])

    def delete(self) -> None:
        """Delete the Cluster and wait for its destroy. Then delete the namespace, unless other Clusters use it."""
        management = self._management
        if exists := self.check_ownership():
            management.kubectl(
                "delete", CLUSTERS, self._name, self._namespace, "--ignore-not-found", "--timeout=10m"
            )
        if is_owned(management.get("namespace", self._name)) and not management.objects(
            CLUSTERS, self._namespace
        ):
            management.kubectl("delete", "namespace", self._name, "--timeout=10m")
        elif exists:
            management.kubectl("delete", "secret", self._secret, self._namespace, "--ignore-not-found")
