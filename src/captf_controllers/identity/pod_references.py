"""Find the Secrets and ConfigMaps of a user that a Job's pod references, and replace them. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import structs

from captf_controllers.api import names
from captf_controllers.api.workspace import JobVolume, LocalReference
from captf_controllers.identity.reference import is_local_secret
from captf_controllers.json_paths import at
from captf_controllers.ledger.access import Access, JobEnvironment
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind, Object

_KEY_SELECTORS: Final = {"secretKeyRef": SECRET, "configMapKeyRef": CONFIG_MAP}


class Reference(NamedTuple):
    """A Secret or ConfigMap in the namespace of a Job."""

    kind: Kind
    name: str

    @property
    def copy_name(self) -> str:
        """The name of the Secret in which CAPTF keeps a copy."""
        return names.reference_copy(self.kind.kind, self.name)


Copies = Mapping[Reference, str]
"""The name of the Secret that a pod references in place of each original."""


def references_of(access: Access, pull_secrets: Iterable[str] = ()) -> set[Reference]:
    """Return the credentials Secret, the image pull Secrets, and the sources of environment variables and volumes."""
    found = {Reference(SECRET, name) for name in pull_secrets}
    if access.identity is not None and is_local_secret(access.identity):
        found.add(Reference(SECRET, access.identity.name))
    found.update(reference for item in access.environment.env for _, reference in env_sources(item))
    found.update(filter(None, map(volume_source, access.environment.volumes)))
    return {reference for reference in found if names.is_valid_object_name(reference.name)}


def secret_or_copy(name: str, copies: Copies) -> str:
    """Return the name of a Secret's copy, or the Secret's own name if it has no copy."""
    return copies.get(Reference(SECRET, name), name)


def with_copies(environment: JobEnvironment, copies: Copies) -> JobEnvironment:
    """Return the Job environment with a reference to its copy in place of each source that has one."""

    def variable(item: Object) -> Object:
        for selector, reference in env_sources(item):
            if reference in copies:
                key = item["valueFrom"][selector] | {"name": copies[reference]}
                return item | {"valueFrom": {"secretKeyRef": key}}
        return item

    def volume(item: JobVolume) -> JobVolume:
        source = volume_source(item)
        if source is None or source not in copies:
            return item
        return JobVolume(name=item.name, secret_ref=LocalReference(name=copies[source]))

    return structs.replace(
        environment,
        env=tuple(map(variable, environment.env)),
        volumes=tuple(map(volume, environment.volumes)),
    )


def env_sources(item: Object) -> Iterator[tuple[str, Reference]]:
    """Yield the field of `valueFrom` and the source of an environment variable."""
    for selector, kind in _KEY_SELECTORS.items():
        if isinstance(name := at(item, "valueFrom", selector, "name"), str):
            yield selector, Reference(kind, name)


def volume_source(item: JobVolume) -> Reference | None:
    """Return the Secret or ConfigMap that a volume mounts."""
    if item.secret_ref is not None:
        return Reference(SECRET, item.secret_ref.name)
    return Reference(CONFIG_MAP, item.config_map_ref.name) if item.config_map_ref is not None else None
