"""`make management` and `make management-clean`: a management cluster on kind for docs/tutorial-module.md."""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_runtime.objects import Object, name_of, namespace_of
from hack import release
from hack.commands import CommandError, run
from hack.images import Builder, load_into_kind
from hack.quickstart import QuickstartError, prerequisites
from hack.quickstart.console import report, run_command, shown
from hack.quickstart.kind import Kind
from hack.quickstart.management import Management
from hack.quickstart.settings import existing_file
from hack.quickstart.workload import CLUSTERS

#: No quick start can have this name, so `make quickstart-clean` never removes this cluster.
KIND_CLUSTER = "captf"
#: An empty namespace that distinguishes this cluster from one of the same name that the user created.
MARKER_NAMESPACE = "created-by-make-management"
#: The variable for the image of each role.
VARIABLES = {"cluster": "CLUSTER_MODULE_IMAGE", "machine": "MACHINE_MODULE_IMAGE"}
CAPTF = Path(sys.executable).with_name("captf")
#: The arguments of `kubectl get` for everything that may stand for real infrastructure. A state can be retained.
IN_USE = (
    (CLUSTERS,),
    ("terraformclusters,terraformmachines,terraformmachinepools",),
    ("secrets", "--selector=tfstate=true"),
)


def create(environment: Mapping[str, str]) -> None:
    """Create whatever is missing, load the platform's modules, and write the file with the shell's variables."""
    platform = _platform(environment.get("PLATFORM", ""))
    clusterctl_config = existing_file(environment, "CLUSTERCTL_CONFIG")
    prerequisites.require_programs(["docker", "kind", "kubectl", "clusterctl", "git"])
    prerequisites.check_clusterctl()
    prerequisites.check_engine()

    # A mistake in a module is the most likely failure, so the builds come first.
    images = {}
    for role, variable in VARIABLES.items():
        report(f"Building the {role} module in {shown(platform / role)}")
        images[variable] = _build(platform / role, shlex.split(environment.get("ARGS", "")))

    folder = _folder()
    management = Management(folder / "kubeconfig")
    report(f"Starting the management cluster {KIND_CLUSTER} with kind")
    kind = Kind(KIND_CLUSTER, management.kubeconfig)
    if kind.exists():
        _connect_to_own_cluster(kind, management)
    else:
        kind.create()
    management.create_namespace(MARKER_NAMESPACE)
    _install(management, folder / "repository", clusterctl_config)
    load_into_kind(list(images.values()), [KIND_CLUSTER])
    management.wait_for_providers()
    # A changed class could replace the machines of existing clusters.
    if not (management.objects(CLUSTERS) and management.get("clusterclasses", "terraform-vms")):
        report("Installing the ClusterClass terraform-vms")
        management.apply(release.template("clusterclass-terraform-vms.yaml"), "--server-side")
    management.kubectl("wait", "clusterclass/terraform-vms", "--for=condition=VariablesReady", "--timeout=5m")

    variables = {"KUBECONFIG": str(management.kubeconfig), **images}
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()]
    lines.append(f'export PATH="$PATH":{shlex.quote(str(CAPTF.parent))}\n')
    (folder / "env").write_text("".join(lines), encoding="utf-8")
    report(f"The management cluster is ready. To use it in this shell, run: source {shown(folder / 'env')}")


def clean(_environment: Mapping[str, str]) -> None:
    """Delete the kind cluster of `create`, unless it has the only record of some infrastructure."""
    prerequisites.require_programs(["docker", "kind", "kubectl"])
    folder = _folder()
    management = Management(folder / "kubeconfig")
    kind = Kind(KIND_CLUSTER, management.kubeconfig)
    if kind.exists():
        _require_unused(kind, management)
        report(f"Deleting the management cluster {KIND_CLUSTER}")
        kind.delete()
    shutil.rmtree(folder, ignore_errors=True)
    report(f"The management cluster {KIND_CLUSTER} is removed. The images are still in Docker's cache.")


def _folder() -> Path:
    return release.DIST / "management"


def _platform(value: str) -> Path:
    """Return the folder that has a module for each role."""
    examples = release.REPOSITORY / "examples" / "modules"
    folder = Path(value).expanduser().absolute() if "/" in value else examples / value
    if not value or not all((folder / role).is_dir() for role in VARIABLES):
        raise QuickstartError(
            f"PLATFORM={value}: must be libvirt, proxmox, or the path of a folder "
            "that has the folders cluster and machine, such as ./platform."
        )
    return folder


def _build(module: Path, options: Sequence[str]) -> str:
    """Build a module into Docker and return its reference. The tag is its digest, so machines keep their image."""
    name = f"captf.local/{module.name}-module"
    with TemporaryDirectory() as scratch:
        archive = Path(scratch, "image.tar")
        built = run(CAPTF, "module", "build", module, f"--tag={name}:new", "-o", archive, *options)
        loaded = run("docker", "load", "--quiet", "--input", archive).split()[-1]
    reference = f"{name}:{built.strip().rpartition('sha256:')[2][:12]}"
    run("docker", "tag", loaded, reference)
    return reference


def _install(management: Management, repository: Path, clusterctl_config: Path | None) -> None:
    """Install the missing providers with one command. Just after a first one, clusterctl cannot detect cert-manager."""
    ipam = [] if management.has_provider("ipam-in-cluster") else ["--ipam=in-cluster"]
    if not management.has_captf():
        report("Building the image of CAPTF's manager, which takes a few minutes the first time")
        image = Builder().build(release.REPOSITORY, "captf-manager", [KIND_CLUSTER])
        report("Installing Cluster API, its IPAM provider and CAPTF with clusterctl")
        management.install_captf(image, repository, clusterctl_config, *ipam)
    elif ipam:
        report("Installing the IPAM provider with clusterctl")
        config = ["--config", str(clusterctl_config)] if clusterctl_config else []
        management.clusterctl("init", *config, *ipam)


def _connect_to_own_cluster(kind: Kind, management: Management) -> None:
    """Write the kubeconfig of the existing cluster. Raise a QuickstartError unless `create` has created it."""
    kind.create()
    if management.get("namespace", MARKER_NAMESPACE) or _has_finished_on(management):
        return
    raise QuickstartError(
        f"`make management` did not create the kind cluster {kind.name}, or was interrupted while it did. "
        f"If you do not need the cluster, run `kind delete cluster --name {kind.name}`. "
        "To use it as the management cluster, which `make management-clean` deletes, run "
        f"`kubectl --kubeconfig {shown(management.kubeconfig)} create namespace {MARKER_NAMESPACE}`."
    )


def _has_finished_on(management: Management) -> bool:
    """Return whether `create` has finished since the cluster was created.

    This identifies a cluster from before version 0.6.0, which has no marker. An older file `env` is left from a
    deleted cluster. The kubeconfig proves nothing, because kind writes to it in any shell that has sourced `env`.
    """
    variables = _folder() / "env"
    if not variables.exists() or not (system := management.get("namespace", "kube-system")):
        return False
    created = datetime.fromisoformat(system["metadata"]["creationTimestamp"])
    return created.timestamp() < variables.stat().st_mtime and management.has_captf()


def _require_unused(kind: Kind, management: Management) -> None:
    try:
        _connect_to_own_cluster(kind, management)
        found = [obj for kinds in IN_USE for obj in management.objects(*kinds, "--all-namespaces")]
    except CommandError as error:
        raise QuickstartError(
            f"{error}\nThe management cluster does not respond, so it may still have workload clusters. "
            f"Start it with `docker start {kind.name}-control-plane`. "
            f"If you are sure that it has none, run `kind delete cluster --name {kind.name}`."
        ) from None
    if found:
        raise QuickstartError(
            f"The management cluster is not removed, because it still has {_describe(found)}. "
            "Without it, nothing could destroy their infrastructure. "
            "Delete each Cluster with `kubectl delete cluster NAME`, or move it with `clusterctl move`. "
            "For a retained state, see docs/deletion.md."
        )


def _describe(objects: Sequence[Object]) -> str:
    names = [f"{obj['kind']} {namespace_of(obj)}/{name_of(obj)}" for obj in objects]
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more objects" if len(names) > 3 else "")


if __name__ == "__main__":
    sys.exit(run_command("hack.management", create=create, clean=clean))
