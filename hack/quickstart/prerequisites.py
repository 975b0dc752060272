"""Checks the tools and the host before the quick start creates anything."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterable
from pathlib import Path

from hack.commands import CommandError, run
from hack.quickstart import QuickstartError
from hack.quickstart.settings import Settings

INSTALLATION_GUIDES = {
    "docker": "https://docs.docker.com/get-started/get-docker/",
    "kind": "https://kind.sigs.k8s.io/docs/user/quick-start/#installation",
    "kubectl": "https://kubernetes.io/docs/tasks/tools/",
    "clusterctl": "https://cluster-api.sigs.k8s.io/user/quick-start#install-clusterctl",
}
#: The first version with the v1beta2 contract.
CLUSTERCTL_VERSION = (1, 11)
#: Without this variable, clusterctl asks GitHub for its newest version on every run.
CLUSTERCTL_ENVIRONMENT = {"CLUSTERCTL_DISABLE_VERSIONCHECK": "true"}
#: Every node runs systemd and a kubelet, which share these limits of the host. The values are kind's recommendation.
INOTIFY_LIMITS = {"max_user_instances": 512, "max_user_watches": 524288}


def check(settings: Settings) -> None:
    """Check that the tools for these settings are installed and work.

    Raises:
        QuickstartError: A prerequisite is missing.
    """
    builder = settings.builder
    local = ["docker", "kind"] if settings.management_kubeconfig is None else []
    require_programs([*local, "kubectl", "clusterctl", "git", *(builder.command[:1] or [builder.engine])])
    check_clusterctl()
    if local:
        check_engine()


def check_clusterctl() -> None:
    """Raise a QuickstartError if clusterctl is too old."""
    version = run("clusterctl", "version", "--output=short", environment=CLUSTERCTL_ENVIRONMENT).strip()
    # A build from source has no version.
    if (found := re.match(r"v(\d+)\.(\d+)", version)) and (int(found[1]), int(found[2])) < CLUSTERCTL_VERSION:
        raise QuickstartError(
            f"clusterctl {version} is too old. Install v1.11 or later: {INSTALLATION_GUIDES['clusterctl']}"
        )


def require_programs(names: Iterable[str]) -> None:
    """Raise a QuickstartError that lists every one of these programs that is not on the PATH."""
    missing = [name for name in dict.fromkeys(names) if not shutil.which(name)]
    if missing:
        lines = (f"  {name}  {INSTALLATION_GUIDES.get(name, '')}".rstrip() for name in missing)
        raise QuickstartError("\n".join(["Install these programs, or add them to the PATH:", *lines]))


def inotify_warning(folder: Path = Path("/proc/sys/fs/inotify")) -> str | None:
    """Return a warning if this is a Linux host whose inotify limits are too low for several nodes."""
    low = [
        f"fs.inotify.{name}={wanted}"
        for name, wanted in INOTIFY_LIMITS.items()
        if (folder / name).exists() and int((folder / name).read_text()) < wanted
    ]
    if not low:
        return None
    return f'Warning: nodes may fail with "too many open files". To prevent that, run: sudo sysctl {" ".join(low)}'


def check_engine() -> None:
    """Raise a QuickstartError unless the local Docker engine responds and runs as root."""
    try:
        options = json.loads(run("docker", "info", "--format={{json .SecurityOptions}}", timeout=60))
    except CommandError as error:
        raise QuickstartError(
            f"Docker does not respond. Start it, and check that your user may use it.\n{error}"
        ) from None
    if "name=rootless" in (options or []):
        raise QuickstartError(
            "These commands do not support rootless Docker. Use an engine that runs as root."
        )
