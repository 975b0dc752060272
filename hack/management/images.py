"""Brings the images that `make management` has built to the nodes of a cluster.

Their names start with `captf.local`, which is no registry. A kind node gets them from Docker. Other nodes pull them
from a registry that mirrors `captf.local`. The names never change, so a machine keeps its image when its Cluster moves.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from captf_controllers.api import labels
from captf_controllers.backup.images import module_images
from captf_controllers.jobs.views import PULL_FAILURES
from captf_controllers.json_paths import at, list_at
from captf_controllers.ledger.encoding import decode_inputs
from captf_runtime.objects import Object, name_of
from hack.commands import CommandError, run
from hack.images import BUILD_TIMEOUT, load_into_kind
from hack.quickstart import QuickstartError
from hack.quickstart.console import report
from hack.quickstart.management import POLL_SECONDS, Management

LOCAL_REGISTRY = "captf.local"
LOCAL_IMAGE = re.compile(r"captf\.local/(?P<name>[a-z0-9-]+):(?P<tag>[a-z0-9]+)")
PULL_TIMEOUT_SECONDS = 600
_CHECK = "captf-pull-check"
_CHECK_PODS = ("pods", "--namespace=kube-system", f"--selector=app.kubernetes.io/name={_CHECK}")
#: The arguments of `kubectl get` for the objects that name module images.
_WITH_IMAGES = (
    ("terraformclusters,terraformmachines,terraformmachinepools",),
    ("terraformmachinetemplates,terraformmachinepooltemplates",),
    ("secrets", f"--selector={labels.OWNER_KIND},!{labels.TFSTATE},!{labels.STATE_BACKUP}"),
)

#: Local images, each with the references by digest under which applies have run it.
Images = Mapping[str, set[str]]


def local_images(objects: Sequence[Object]) -> Images:
    """Return the local module images that the objects need."""
    found: dict[str, set[str]] = {
        image: set() for image in module_images(objects) if LOCAL_IMAGE.fullmatch(image)
    }
    for inputs in (decode_inputs(obj) for obj in objects if obj["kind"] == "Secret"):
        if inputs.image in found and inputs.image_digest:
            found[inputs.image].add(inputs.image_digest)
    return found


def images_in_use(management: Management) -> Images:
    """Return the local module images that the objects of a management cluster need."""
    return local_images(
        [obj for kinds in _WITH_IMAGES for obj in management.objects(*kinds, "--all-namespaces")]
    )


def is_in_docker(image: str) -> bool:
    """Return whether Docker has an image with this name."""
    return bool(run("docker", "images", "--quiet", image).strip())


def load_with_digests(images: Images, kind_cluster: str) -> None:
    """Load images from Docker into kind, and name each by its digests too.

    A Job tries the digest for two minutes before the tag, and kind cannot pull it.
    """
    if images:
        load_into_kind(list(images), [kind_cluster])
    tag = (
        "docker",
        "exec",
        f"{kind_cluster}-control-plane",
        "ctr",
        "--namespace=k8s.io",
        "images",
        "tag",
        "--force",
    )
    for image, digests in images.items():
        try:
            if digests:
                run(*tag, image, *sorted(digests))
        except CommandError as error:
            report(f"Warning: each destroy with {image} will first wait two minutes for its digest. {error}")


@dataclass(frozen=True)
class Mirror:
    """The registry that mirrors `captf.local`, as HOST or HOST/PATH."""

    registry: str

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> Mirror:
        """Read REGISTRY.

        Raises:
            QuickstartError: The variable is missing or invalid.
        """
        registry = environment.get("REGISTRY", "")
        host = registry.partition("/")[0]
        # Docker takes any other first word for an account on Docker Hub.
        is_host = "." in host or ":" in host or host == "localhost"
        if not (
            is_host and re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9.-]*(:\d+)?(/[a-z0-9][a-z0-9._-]*)*", registry)
        ):
            raise QuickstartError(
                f"REGISTRY={registry}: must be the HOST or HOST/PATH of a registry outside the cluster, without a "
                "scheme, such as registry.example.com/captf."
            )
        return cls(registry)

    @property
    def url(self) -> str:
        """The value for the class's variable `registryMirrors`, if the registry has TLS."""
        host, _, path = self.registry.partition("/")
        if host == "docker.io":  # This name does not serve the registry API.
            host = "registry-1.docker.io"
        return f"https://{host}/v2/{path}" if path else f"https://{host}"

    def push(self, image: str) -> None:
        """Copy a local image from Docker to the registry."""
        run("docker", "tag", image, self._reference(image))
        run("docker", "push", "--quiet", self._reference(image), timeout=BUILD_TIMEOUT)

    def pull(self, image: str) -> None:
        """Copy a local image from the registry to Docker."""
        run("docker", "pull", "--quiet", self._reference(image), timeout=BUILD_TIMEOUT)
        run("docker", "tag", self._reference(image), image)

    def _reference(self, image: str) -> str:
        return self.registry + image.removeprefix(LOCAL_REGISTRY)


def check_pulls(management: Management, images: Sequence[str], mirror: Mirror) -> None:
    """Let each Ready node pull the images. Any node may have to run the manager or a Job.

    Raises:
        QuickstartError: No node is Ready, or a node cannot pull an image.
    """
    nodes = [name_of(node) for node in management.objects("nodes") if _is_ready(node)]
    if not nodes:
        raise QuickstartError(
            f"The cluster in {management.kubeconfig} has no Ready node, so it cannot run CAPTF."
        )
    pods = {"apiVersion": "v1", "kind": "List", "items": [_check_pod(node, images) for node in nodes]}
    management.kubectl("delete", *_CHECK_PODS)  # An interrupted check may have left some.
    try:
        management.kubectl("create", "--filename=-", stdin=json.dumps(pods))
        deadline = time.monotonic() + PULL_TIMEOUT_SECONDS
        while pending := set(nodes) - _nodes_with_images(management.objects(*_CHECK_PODS), mirror):
            if time.monotonic() > deadline:
                raise QuickstartError(
                    f"Node {min(pending)} has not pulled the images within {PULL_TIMEOUT_SECONDS // 60} minutes. "
                    "Check `kubectl events --namespace kube-system` in that cluster, and repeat the command."
                )
            time.sleep(POLL_SECONDS)
    finally:
        management.kubectl("delete", *_CHECK_PODS, "--wait=false")


def _is_ready(node: Object) -> bool:
    conditions = list_at(node, "status", "conditions")
    return any((one["type"], one["status"]) == ("Ready", "True") for one in conditions)


def _check_pod(node: str, images: Sequence[str]) -> Object:
    """Return a pod that pulls the images and runs nothing, because its command does not exist."""
    containers = [
        {"name": f"image-{index}", "image": image, "imagePullPolicy": "Always", "command": [f"/{_CHECK}"]}
        for index, image in enumerate(images)
    ]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "generateName": f"{_CHECK}-",
            "namespace": "kube-system",
            "labels": {"app.kubernetes.io/name": _CHECK},
        },
        "spec": {
            "nodeName": node,
            "tolerations": [{"operator": "Exists"}],
            "restartPolicy": "Never",
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 0,
            "containers": containers,
        },
    }


def _nodes_with_images(pods: Iterable[Object], mirror: Mirror) -> set[str]:
    """Return the nodes that have pulled every image. Raise a QuickstartError if a pull has failed."""
    finished = set()
    for pod in pods:
        node, containers = pod["spec"]["nodeName"], list_at(pod, "status", "containerStatuses")
        for container in containers:
            waiting = at(container, "state", "waiting") or {}
            if waiting.get("reason") in PULL_FAILURES:
                raise QuickstartError(
                    f"Node {node} cannot pull {container['image']}, so CAPTF is not installed or upgraded: "
                    f"{waiting.get('message') or waiting['reason']}\n"
                    f'Set the Cluster\'s variable registryMirrors to {{{LOCAL_REGISTRY}: "{mirror.url}"}}, wait until '
                    "all machines are replaced, and repeat the command. containerd cannot use GHCR or Artifact "
                    'Registry as this mirror. See "Let a cluster manage itself" in docs/move.md.'
                )
        if containers and all(container.get("imageID") for container in containers):
            finished.add(node)
    return finished
