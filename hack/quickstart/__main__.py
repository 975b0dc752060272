"""The steps of `make quickstart` and `make quickstart-clean`. Both read their variables from the environment."""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Mapping
from dataclasses import replace

from hack.commands import CommandError, run
from hack.images import kind_cluster_of, load_into_kind
from hack.quickstart import QuickstartError, prerequisites
from hack.quickstart.console import report, run_command, shown
from hack.quickstart.engine import Engine
from hack.quickstart.kind import Kind
from hack.quickstart.management import Management
from hack.quickstart.module_images import build_modules
from hack.quickstart.settings import DEFAULT_NAME, Files, Settings, existing_file
from hack.quickstart.workload import Workload, template_variables, with_server
from hack.release import REPOSITORY

#: The settings of the Docker provider for an endpoint with TLS.
TLS_VARIABLES = ("DOCKER_CA_MATERIAL", "DOCKER_CERT_MATERIAL", "DOCKER_KEY_MATERIAL")


def create(environment: Mapping[str, str]) -> None:
    """Create whatever is missing, wait for the nodes, and print how to use the cluster."""
    settings = Settings.from_environment(environment)
    files = settings.files
    prerequisites.check(settings)
    files.folder.mkdir(parents=True, exist_ok=True)
    kind = None if settings.management_kubeconfig else _kind(files)
    _check_same_environment(settings)
    if kind:
        if warning := prerequisites.inotify_warning():
            print(warning, file=sys.stderr)
        report(f"Starting the management cluster {kind.name} with kind")
        kind.create()
        credentials = Engine(files).start_proxy(settings.docker_socket)
    else:
        tls = {name: environment[name] for name in TLS_VARIABLES if environment.get(name)}
        credentials = {"DOCKER_HOST": settings.docker_endpoint, **tls}
    if kind and not settings.kubernetes_version:
        settings = replace(settings, kubernetes_version=kind.kubernetes_version())
    management = Management(settings.management_kubeconfig or files.management_kubeconfig)
    architecture = management.architecture()
    kind_clusters = [] if settings.builder.pushes else [_kind_cluster_for_images(management)]
    workload = Workload(management, files)
    workload.check_ownership()
    if settings.management_kubeconfig:
        files.management_kubeconfig.unlink(missing_ok=True)
        files.management_kubeconfig.symlink_to(settings.management_kubeconfig)

    if management.has_captf():
        report("Using the existing installation of CAPTF")
    else:
        report("Building the image of CAPTF's manager, which takes a few minutes the first time")
        image = settings.builder.build(REPOSITORY, "captf-manager", kind_clusters)
        report("Installing Cluster API and CAPTF with clusterctl")
        management.install_captf(image, files.path("repository"), settings.clusterctl_config)
    report("Building the images of the Docker modules")
    images = dict(build_modules(settings.builder, architecture))
    load_into_kind(list(images.values()), kind_clusters)
    variables = template_variables(settings, images, environment)
    files.write("env", "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items()))
    management.wait_for_providers()

    report(f"Creating the cluster {files.name} with Kubernetes {settings.kubernetes_version}")
    workload.apply(variables, credentials)
    workload.wait(settings.control_planes + settings.workers, lambda line: report(f"  {line}"))
    kubeconfig = workload.kubeconfig()
    if kind:
        kubeconfig = with_server(kubeconfig, Engine(files).published_address(workload.load_balancer()))
    files.write("kubeconfig", kubeconfig)
    report("The cluster is ready")
    _print_usage(files, management)


def clean(environment: Mapping[str, str]) -> None:
    """Delete the workload cluster, and then the kind cluster or the installation that the quick start created."""
    files = Files.from_environment(environment)
    recorded = files.management_kubeconfig
    existing = existing_file(environment, "MANAGEMENT_KUBECONFIG")
    if existing is None and recorded.is_symlink():
        existing = recorded.resolve()
        if not existing.exists():
            raise QuickstartError(
                f"{existing} no longer exists. Set MANAGEMENT_KUBECONFIG, or delete {recorded} if the cluster is gone."
            )
    if existing and existing != recorded.resolve() and _uses_kind(files):
        raise QuickstartError(
            f"The quick start {files.name} runs on kind. Unset MANAGEMENT_KUBECONFIG to remove it."
        )
    if existing and not _uses_kind(files):
        _clean_existing(Management(existing), files)
    else:
        _clean_kind(files)
    shutil.rmtree(files.path("repository"), ignore_errors=True)
    for path in files.folder.glob(f"{files.name}.*"):
        path.unlink()


def _clean_existing(management: Management, files: Files) -> None:
    prerequisites.require_programs(["kubectl", "clusterctl"])
    management.architecture()  # An unreachable cluster must not look like one with nothing to delete.
    report(f"Deleting the cluster {files.name} and its containers")
    Workload(management, files).delete()
    if management.uninstall_captf():
        report("Uninstalled CAPTF. Cluster API and cert-manager are still installed.")
    else:
        report("Done. CAPTF was left as it is, because it is in use or the quick start did not install it.")


def _clean_kind(files: Files) -> None:
    prerequisites.require_programs(["docker", "kind", "kubectl"])
    kind = _kind(files)
    if kind.exists():
        report(f"Deleting the cluster {files.name} and its containers")
        try:
            kind.create()  # Writes the kubeconfig again, in case dist/ was removed.
            Workload(Management(files.management_kubeconfig), files).delete()
        except CommandError as error:
            print(f"{error}\nThe containers are removed with Docker instead.", file=sys.stderr)
    elif not _uses_kind(files):
        report(f"There is no quick start named {files.name}")
        return
    report(f"Deleting the management cluster {kind.name}")
    kind.delete()
    Engine(files).remove_containers()
    report("Done. The images are still in Docker's cache.")


def _kind(files: Files) -> Kind:
    return Kind(f"captf-{files.name}", files.management_kubeconfig)


def _uses_kind(files: Files) -> bool:
    return files.management_kubeconfig.exists() and not files.management_kubeconfig.is_symlink()


def _check_same_environment(settings: Settings) -> None:
    """Reject a switch between kind and an existing cluster, after which the first cluster could not be removed."""
    files = settings.files
    if _uses_kind(files) if settings.management_kubeconfig else files.management_kubeconfig.is_symlink():
        raise QuickstartError(
            f"The quick start {files.name} exists on another management cluster. "
            "Run `make quickstart-clean` first, or choose another CLUSTER_NAME."
        )


def _kind_cluster_for_images(management: Management) -> str:
    if (name := kind_cluster_of(management.kubeconfig)) is None:
        raise QuickstartError(
            "The management cluster is not a kind cluster, so it must pull the images. Set REGISTRY=HOST/PATH."
        )
    prerequisites.require_programs(["kind"])
    return name


def _print_usage(files: Files, management: Management) -> None:
    try:
        print("\n" + run("kubectl", "--kubeconfig", files.path("kubeconfig"), "get", "nodes", timeout=30))
    except CommandError as error:
        print(f"\nWarning: this host cannot reach the cluster's load balancer. {error}\n")
    print(
        f"Use the cluster:\n  kubectl --kubeconfig {shown(files.path('kubeconfig'))} get pods --all-namespaces\n"
        f"See its objects in the management cluster:\n"
        f"  kubectl --kubeconfig {shown(management.kubeconfig)} --namespace {files.name} get cluster-api\n"
        f"Remove it:\n  {_clean_command(files.name)}"
    )


def _clean_command(name: str) -> str:
    return "make quickstart-clean" + ("" if name == DEFAULT_NAME else f" CLUSTER_NAME={shlex.quote(name)}")


if __name__ == "__main__":
    sys.exit(run_command("hack.quickstart", create=create, clean=clean))
