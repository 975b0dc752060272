"""Read the CRDs whose deletion cascades to a TerraformCluster, TerraformMachine or TerraformMachinePool."""

from __future__ import annotations

import msgspec

from captf_controllers.api.kinds import CAPI_GROUP, CLUSTER, OWNER_KINDS
from captf_controllers.observe.side_effects import Crd
from captf_runtime.client import Client
from captf_runtime.client.errors import Forbidden, NotFound, error_from_response
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    CUSTOM_RESOURCE_DEFINITION,
    Kind,
    Object,
    creation_timestamp_of,
    is_deleting,
    owner_references,
)


def cascading_kinds(kind: Kind, owner: Object | None) -> list[Kind]:
    """Return `kind` and the Cluster API kinds that own it directly or indirectly, without duplicates.

    The owner's own references name a MachineSet or a control plane. The Cluster API contract derives the name of
    their CRDs from the kind.
    """
    kinds = [kind, OWNER_KINDS[kind.kind], CLUSTER]
    for reference in owner_references(owner) if owner is not None else ():
        if reference.group == CAPI_GROUP or reference.group.endswith(f".{CAPI_GROUP}"):
            version = reference.api_version.rpartition("/")[2]
            above = [reference.kind, *(["MachineDeployment"] if reference.kind == "MachineSet" else [])]
            kinds += [
                Kind(reference.group, version, name, f"{name.lower()}s") for name in above if name.isalnum()
            ]
    unique: dict[str, Kind] = {}
    for one in kinds:
        unique.setdefault(one.resource, one)
    return list(unique.values())


def read_crd(client: Verbs, discovery: Client, kind: Kind) -> Crd:
    """Read the CRD of a kind from the API server, never from a cache.

    Without the permission to get CRDs, API discovery is used, which every authenticated user may read. It reports a
    terminating CRD slightly later, and does not report its creation time.
    """
    try:
        crd = client.get(CUSTOM_RESOURCE_DEFINITION, kind.resource, metadata_only=True)
    except NotFound:
        return Crd(kind.resource, missing=True)
    except Forbidden:
        return _discover(discovery, kind)
    return Crd(kind.resource, terminating=is_deleting(crd), created=creation_timestamp_of(crd))


def _discover(client: Client, kind: Kind) -> Crd:
    """Use API discovery to find out whether the CRD of a kind exists and whether it is terminating.

    The API server stops listing the verb `create` for a resource whose CRD is terminating.
    """
    path = f"/apis/{kind.api_version}"
    response = client.raw("GET", path)
    if response.status not in (200, 404):
        raise error_from_response(response.status, response.data, method="GET", path=path)
    resources = msgspec.json.decode(response.data).get("resources") if response.status == 200 else None
    for resource in resources or ():
        if resource["name"] == kind.plural:
            return Crd(kind.resource, terminating="create" not in resource.get("verbs", ["create"]))
    return Crd(kind.resource, missing=True)
