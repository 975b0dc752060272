"""`make management` and its two related targets: the management cluster of docs/tutorial-module.md.

It runs on kind, unless it has moved into a workload cluster as docs/move.md describes.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_controllers.backup.folder import backups_in
from captf_controllers.jobs.own_cluster import CONTROL_PLANE_TOLERATION
from captf_controllers.json_paths import list_at
from captf_runtime.objects import Object, name_of, namespace_of
from hack import release
from hack.commands import CommandError, run
from hack.images import Builder, load_into_kind
from hack.management import KIND_CLUSTER
from hack.management.backup import SavedBackup
from hack.management.certificates import expiry_warning
from hack.management.images import (
    LOCAL_REGISTRY,
    Mirror,
    check_pulls,
    images_in_use,
    is_in_docker,
    load_with_digests,
)
from hack.quickstart import QuickstartError, prerequisites
from hack.quickstart.console import report, run_command, shown
from hack.quickstart.kind import Kind
from hack.quickstart.management import PROVIDER_LABEL, VERSION, Management
from hack.quickstart.settings import existing_file
from hack.quickstart.workload import CLUSTERS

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
IPAM_PROVIDER = "ipam-in-cluster"
CLASS_FILE = "clusterclass-terraform-vms.yaml"
_AFTER_MOVE = "If the Clusters have moved to another management cluster, add TARGET_KUBECONFIG=FILE."
#: An object for the webhook of the IPAM provider. It is never stored.
_PROBE_POOL = """
apiVersion: ipam.cluster.x-k8s.io/v1alpha2
kind: InClusterIPPool
metadata: {name: webhook-probe}
spec: {addresses: [192.0.2.1], prefix: 24}
"""


def create(environment: Mapping[str, str]) -> None:
    """Create or upgrade a management cluster with the platform's modules, and write the shell's variables.

    The cluster is kind's, unless TARGET_KUBECONFIG names another.
    """
    platform = _platform(environment.get("PLATFORM", ""))
    clusterctl_config = existing_file(environment, "CLUSTERCTL_CONFIG")
    modes = [name for name in ("TARGET_KUBECONFIG", "SOURCE_KUBECONFIG", "RESTORE") if environment.get(name)]
    if len(modes) > 1:
        raise QuickstartError(f"Set only one of {' and '.join(modes)}.")
    target = existing_file(environment, "TARGET_KUBECONFIG")
    source = existing_file(environment, "SOURCE_KUBECONFIG")
    mirror = Mirror.from_environment(environment) if target or source else None
    backup = _backup_to_restore(environment)
    prerequisites.require_programs(["docker", "kind", "kubectl", "clusterctl", "git"])
    prerequisites.check_clusterctl()
    prerequisites.check_engine()

    # A mistake in a module is the most likely failure, so the builds come first.
    images = {}
    for role, variable in VARIABLES.items():
        report(f"Building the {role} module in {shown(platform / role)}")
        images[variable] = _build(platform / role, shlex.split(environment.get("ARGS", "")))

    if target and mirror:
        _install_in_target(Management(target), mirror, images, clusterctl_config)
        return
    management = _install_in_kind(images, clusterctl_config)
    if source and mirror:
        _load_images_of(Management(source), mirror)
    # The restore comes before the class, because the saved Clusters need the saved class.
    if backup:
        _restore(management, backup, is_confirmed=environment.get("YES") == "1")
    _finish(management, _folder(), Management(source) if source else None)


def _install_in_kind(images: Mapping[str, str], clusterctl_config: Path | None) -> Management:
    folder = _folder()
    management = Management(folder / "kubeconfig")
    report(f"Starting the management cluster {KIND_CLUSTER} with kind")
    kind = Kind(KIND_CLUSTER, management.kubeconfig)
    if kind.exists():
        _connect_to_own_cluster(kind, management)
    else:
        kind.create()
    management.create_namespace(MARKER_NAMESPACE)
    manager_image = partial(_build_manager, KIND_CLUSTER)
    _upgrade(management, manager_image, folder / "repository", clusterctl_config)
    _install(management, manager_image, folder / "repository", clusterctl_config)
    load_into_kind(list(images.values()), [KIND_CLUSTER])
    management.wait_for_providers()
    # A restore that stops prints commands, which need these variables.
    _write_variables(folder, {"KUBECONFIG": str(management.kubeconfig), **images})
    return management


def _install_in_target(
    target: Management, mirror: Mirror, images: Mapping[str, str], clusterctl_config: Path | None
) -> None:
    """Push the images to the mirror, and install or upgrade CAPTF in a cluster whose nodes can pull them."""
    in_use = set(images_in_use(target))
    kind = Kind(KIND_CLUSTER, _folder() / "kubeconfig")
    source = Management(_folder() / "kubeconfig") if kind.exists() else None
    if source is not None:
        # The machines that will move keep the images that created them.
        _connect_to_own_cluster(kind, source)
        in_use.update(images_in_use(source))
    manager = _build_manager()
    needed = sorted({manager, *images.values(), *in_use})
    report(f"Pushing {len(needed)} images to {mirror.registry}")
    # The registry may still have an image that Docker has lost. The check finds out.
    for image in needed:
        if image not in in_use or is_in_docker(image):
            mirror.push(image)
    report("Checking that every node can pull them")
    check_pulls(target, needed, mirror)

    folder = _target_folder()
    _upgrade(target, lambda: manager, folder / "repository", clusterctl_config)
    _install(target, lambda: manager, folder / "repository", clusterctl_config)
    _let_ipam_tolerate_control_plane(target)
    target.wait_for_providers()
    _write_variables(folder, {"KUBECONFIG": str(target.kubeconfig), **images})
    _finish(target, folder, source)


def _let_ipam_tolerate_control_plane(target: Management) -> None:
    """Give the IPAM provider the toleration that the other providers have. The last worker's successor needs it."""
    selector = f"--selector={PROVIDER_LABEL}={IPAM_PROVIDER}"
    for deployment in target.objects("deployments", "--all-namespaces", selector):
        tolerations = list_at(deployment, "spec", "template", "spec", "tolerations")
        if CONTROL_PLANE_TOLERATION in tolerations:
            continue
        name = (f"deployment/{name_of(deployment)}", f"--namespace={namespace_of(deployment)}")
        patch = {"spec": {"template": {"spec": {"tolerations": [*tolerations, CONTROL_PLANE_TOLERATION]}}}}
        target.kubectl("patch", *name, "--type=merge", f"--patch={json.dumps(patch)}")
        target.kubectl("rollout", "status", *name, "--timeout=10m")


def _load_images_of(source: Management, mirror: Mirror) -> None:
    """Load the module images of the Clusters that will move into kind."""
    report(f"Loading the module images that the cluster in {shown(source.kubeconfig)} uses")
    images = images_in_use(source)
    for image in images:
        if not is_in_docker(image):
            mirror.pull(image)
    load_with_digests(images, KIND_CLUSTER)


def _finish(management: Management, folder: Path, source: Management | None) -> None:
    """Install the class, unless a move from `source` will bring it. Templates are immutable, and might differ."""
    if source is not None and source.objects(CLUSTERS) and not management.objects(CLUSTERS):
        _wait_for_webhooks(management)
        move = f"clusterctl move --kubeconfig {shown(source.kubeconfig)} --to-kubeconfig {shown(management.kubeconfig)}"
        report(f"To move the Clusters and their ClusterClass, run: {move}")
    else:
        _install_class(management, folder)
    report(f"The management cluster is ready. To use it in this shell, run: source {shown(folder / 'env')}")


def back_up(environment: Mapping[str, str]) -> None:
    """Save the objects of kind or of TARGET_KUBECONFIG in the folder DIR, and the module images that they need."""
    if not (value := environment.get("DIR")):
        raise QuickstartError("Set DIR to the folder for the backups: make management-backup DIR=/mnt/backup")
    destination = Path(value).expanduser().resolve()
    if destination.is_relative_to(release.DIST.resolve()):
        raise QuickstartError(f"DIR={value}: choose a folder outside dist, which holds only generated files.")
    target = existing_file(environment, "TARGET_KUBECONFIG")
    prerequisites.require_programs(["docker"] if target else ["docker", "kind", "kubectl"])
    management = Management(target) if target else _kind_to_back_up()
    options = shlex.split(environment.get("ARGS", ""))
    earlier = _backup_files(destination)
    is_complete = _run_captf(management, "backup", str(destination), *options)
    # A backup that lacks a namespace fails, but a restore would use its file.
    files = _backup_files(destination)
    if is_complete or files != earlier:
        saved = SavedBackup(files[-1] if files else destination)
        saved.save_images(_copy_from_registry if target else _copy_from_kind)
    if not is_complete:
        advice = f" {_AFTER_MOVE}" if not target and _target_folder().exists() else ""
        raise QuickstartError(f"The backup failed.{advice}")
    report(f"The objects and their module images are saved in {shown(destination)}")


def _kind_to_back_up() -> Management:
    management = Management(_folder() / "kubeconfig")
    # A timer runs this every minute, so kind and Docker are asked only if the kubeconfig is outdated.
    # Only a fresh export shows whether an expiring certificate has been renewed.
    kubeconfig = management.kubeconfig
    if kubeconfig.exists() and not expiry_warning(kubeconfig, KIND_CLUSTER, datetime.now(UTC)):
        with suppress(CommandError):
            if management.get("namespace", MARKER_NAMESPACE):
                return management
    kind = Kind(KIND_CLUSTER, management.kubeconfig)
    if not kind.exists():
        raise QuickstartError(
            f"The kind cluster {KIND_CLUSTER} does not exist, so nothing was saved. {_AFTER_MOVE}"
        )
    _connect_to_own_cluster(kind, management)
    return management


def _copy_from_kind(image: str) -> str:
    return f"docker exec {KIND_CLUSTER}-control-plane ctr --namespace k8s.io images export - {image} | docker load"


def _copy_from_registry(image: str) -> str:
    pushed = image.replace(LOCAL_REGISTRY, "REGISTRY", 1)
    return f"docker pull {pushed} && docker tag {pushed} {image}"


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


def _target_folder() -> Path:
    """Return the folder for the cluster in TARGET_KUBECONFIG, which `clean` leaves."""
    return release.DIST / "management-target"


def _backup_files(folder: Path) -> list[Path]:
    return backups_in(folder) if folder.is_dir() else []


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
    name = f"{LOCAL_REGISTRY}/{module.name}-module"
    with TemporaryDirectory() as scratch:
        archive = Path(scratch, "image.tar")
        built = run(CAPTF, "module", "build", module, f"--tag={name}:new", "-o", archive, *options)
        loaded = run("docker", "load", "--quiet", "--input", archive).split()[-1]
    reference = f"{name}:{built.strip().rpartition('sha256:')[2][:12]}"
    run("docker", "tag", loaded, reference)
    return reference


def _write_variables(folder: Path, variables: Mapping[str, str]) -> None:
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()]
    lines.append(f'export PATH="$PATH":{shlex.quote(str(CAPTF.parent))}\n')
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "env").write_text("".join(lines), encoding="utf-8")


def _build_manager(*kind_clusters: str) -> str:
    report("Building the image of CAPTF's manager, which takes a few minutes the first time")
    return Builder().build(release.REPOSITORY, "captf-manager", kind_clusters)


def _upgrade(
    management: Management, manager_image: Callable[[], str], repository: Path, clusterctl_config: Path | None
) -> None:
    """Replace an installed CAPTF with this checkout, unless it is the same or has a newer version."""
    if not (installed := management.captf_version()):
        return
    if _version_numbers(installed) > _version_numbers(VERSION):
        report(f"CAPTF {installed} is newer than this checkout, which has {VERSION}, and is left unchanged")
        return
    if installed == VERSION and management.captf_image().endswith(f":{Builder.tag(release.REPOSITORY)}"):
        return
    image = manager_image()
    report(f"Upgrading CAPTF from {installed} to this checkout of {VERSION} with clusterctl")
    management.upgrade_captf(image, repository, clusterctl_config)


def _version_numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]


def _install(
    management: Management, manager_image: Callable[[], str], repository: Path, clusterctl_config: Path | None
) -> None:
    """Install the missing providers with one command. Just after a first one, clusterctl cannot detect cert-manager."""
    ipam = [] if management.has_provider(IPAM_PROVIDER) else ["--ipam=in-cluster"]
    if not management.has_captf():
        image = manager_image()
        report("Installing Cluster API, its IPAM provider and CAPTF with clusterctl")
        management.install_captf(image, repository, clusterctl_config, *ipam)
    elif ipam:
        report("Installing the IPAM provider with clusterctl")
        config = ["--config", str(clusterctl_config)] if clusterctl_config else []
        management.clusterctl("init", *config, *ipam)


def _install_class(management: Management, folder: Path) -> None:
    """Apply the class, unless Clusters use it. The user may have edited it, so an apply could replace machines."""
    if management.objects(CLUSTERS) and management.get("clusterclasses", "terraform-vms"):
        file = folder / CLASS_FILE
        file.write_text(release.template(CLASS_FILE), encoding="utf-8")
        report(
            "The ClusterClass terraform-vms is in use, and is left unchanged. "
            f"To get this checkout's class, run: kubectl apply --server-side -f {shown(file)}"
        )
    else:
        report("Installing the ClusterClass terraform-vms")
        management.apply(release.template(CLASS_FILE), "--server-side")
    management.kubectl("wait", "clusterclass/terraform-vms", "--for=condition=VariablesReady", "--timeout=5m")


def _backup_to_restore(environment: Mapping[str, str]) -> SavedBackup | None:
    """Read the backup that RESTORE names, so that a mistake is reported before anything is built."""
    if not (value := environment.get("RESTORE")):
        return None
    path = Path(value).expanduser().resolve()
    if not path.exists():
        raise QuickstartError(f"RESTORE={value}: there is no such folder or file.")
    if environment.get("YES") != "1" and not sys.stdin.isatty():
        raise QuickstartError(
            "A restore asks for a confirmation, which needs a terminal. "
            "If the old management cluster will never run again, add YES=1."
        )
    return SavedBackup(path)


def _restore(management: Management, backup: SavedBackup, *, is_confirmed: bool) -> None:
    report(f"Restoring {shown(backup.file)} and its module images")
    present, lost = backup.load_images()
    load_with_digests(present, KIND_CLUSTER)
    for image in lost:
        report(
            f"Warning: neither the backup nor Docker has {image}, so its Jobs cannot start. "
            'See "Keep module images" in docs/install.md.'
        )
    _wait_for_webhooks(management)
    if not _run_captf(management, "restore", str(backup.file), *(["--yes"] if is_confirmed else [])):
        raise QuickstartError(
            "The restore is not complete. "
            f"Run `source {shown(_folder() / 'env')}`, and follow the steps that are printed above."
        )


def _wait_for_webhooks(management: Management) -> None:
    """Wait with a dry run until the webhooks of all providers respond. Only the restore reports a rejection."""
    for manifest in (release.template(CLASS_FILE), _PROBE_POOL):
        with suppress(CommandError):
            management.apply(manifest, "--server-side", "--dry-run=server")


def _run_captf(management: Management, *arguments: str) -> bool:
    """Run `captf` on this terminal, and return whether it succeeded."""
    command = [str(CAPTF), *arguments, f"--kubeconfig={management.kubeconfig}"]
    return subprocess.run(command, check=False).returncode == 0


def _connect_to_own_cluster(kind: Kind, management: Management) -> None:
    """Write the kubeconfig of the existing cluster. Raise a QuickstartError unless `create` has created it."""
    kind.create()
    # This comes first, because no request succeeds after the certificates have expired.
    if warning := expiry_warning(management.kubeconfig, kind.name, datetime.now(UTC)):
        print(warning, file=sys.stderr)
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
    sys.exit(run_command("hack.management", create=create, backup=back_up, clean=clean))
