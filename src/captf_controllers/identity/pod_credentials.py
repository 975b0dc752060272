"""Reads the data with which a Job's pod would reach the cloud, before the Job exists."""

from __future__ import annotations

from functools import cache

from captf_controllers.api import names
from captf_controllers.identity.copies import copied_data
from captf_controllers.identity.mirror import secret_bytes
from captf_controllers.identity.pod_references import Reference, env_sources, volume_source
from captf_controllers.ledger.access import JobEnvironment
from captf_controllers.runner.missing.verification import PodCredentials
from captf_runtime.client import NotFound, Reader
from captf_runtime.objects import SECRET


def referenced_variables(environment: JobEnvironment) -> tuple[str, ...]:
    """Return the names of the environment variables whose values come from Secrets and ConfigMaps."""
    return tuple(str(item.get("name")) for item in environment.env if any(env_sources(item)))


def read_pod_credentials(
    reader: Reader, namespace: str, secret: str, environment: JobEnvironment
) -> PodCredentials:
    """Return what the kubelet would give a pod now. `secret` is the credentials Secret. A missing source is empty."""

    @cache
    def read(reference: Reference | None) -> dict[str, bytes]:
        if reference is None or not names.is_valid_object_name(reference.name):
            return {}
        try:
            found = reader.get(reference.kind, reference.name, namespace)
        except NotFound:
            return {}
        return secret_bytes({"data": copied_data(found | {"kind": reference.kind.kind})})

    files = read(Reference(SECRET, secret))
    environ = {name: value.decode(errors="replace") for name, value in files.items()}
    for item in environment.env:
        name = str(item.get("name"))
        if "valueFrom" not in item:
            environ[name] = str(item.get("value", ""))
        for selector, reference in env_sources(item):
            if (value := read(reference).get(str(item["valueFrom"][selector].get("key")))) is not None:
                environ[name] = value.decode(errors="replace")
    volumes = {
        f"{volume.name}/{key}": value
        for volume in environment.volumes
        for key, value in read(volume_source(volume)).items()
    }
    return PodCredentials(files, environ, referenced_variables(environment), volumes)
