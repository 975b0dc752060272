"""The runner's knowledge of particular providers, with the source of each entry. Other providers need no entry."""

from __future__ import annotations

from collections.abc import Container

#: The providers whose resources exist only in the state, unless they have a provisioner.
#: Source: the documentation of `terraform_data`, and of each provider in the namespace `hashicorp`.
STATE_ONLY_PROVIDERS = frozenset({"terraform", "null", "random", "time", "tls"})

#: The providers that have no account. Their resources can be missing anywhere, such as a local file or a timer.
#: Source: the same documentation. OpenTofu publishes its own builds of these providers.
WITHOUT_ACCOUNT = frozenset(
    {"builtin/terraform"}
    | {
        f"{namespace}/{name}"
        for namespace in ("hashicorp", "opentofu")
        for name in ("archive", "cloudinit", "local", "null", "random", "time", "tls")
    }
)

#: The resource types of other providers that are files of the Job, and the attribute that they then have.
_JOB_FILES = {
    # Source: dmacvicar/libvirt 0.9.7, internal/provider/{cloudinit_disk,ignition,combustion}_resource.go, which write
    # to the temporary directory. In 0.8.3, each of these types is a volume in a storage pool, and has no `path`.
    "libvirt_cloudinit_disk": "path",
    "libvirt_ignition": "path",
    "libvirt_combustion": "path",
}


def is_job_file(provider: str, type_: str, attributes: Container[str]) -> bool:
    """Return whether a resource is a file on the Job's disk, which every later Job finds missing."""
    if type_ in _JOB_FILES:
        return _JOB_FILES[type_] in attributes
    return provider.split("/")[-2:] in (["hashicorp", "local"], ["opentofu", "local"])
