"""Creates, reads and releases the IPAddressClaims of a machine. Every function is idempotent."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import IP_ADDRESS, IP_ADDRESS_CLAIM, IPAM_GROUP
from captf_controllers.api.owner import Owner
from captf_controllers.inputs.contract import text_at
from captf_controllers.inputs.gate import Gate
from captf_controllers.ipam.needs import Need, address_for, foreign_claim, takes_over, unavailable
from captf_controllers.status.rejections import is_rejection, safe_message
from captf_runtime.client.errors import ApiError, Forbidden, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Kind, Object, labels_of, name_of, namespace_of, uid_of


def ensure_addresses(
    client: Verbs, machine: Object, cluster: str, needs: Sequence[Need]
) -> list[Object] | Gate:
    """Return the input `captf_addresses`, or the most serious reason why it is incomplete.

    This creates the missing claims whose addresses are not in use, and takes back the claims of an adopted state.

    Raises:
        ApiError: A request failed for a transient reason.
    """
    results = [_ensure_address(client, machine, cluster, need) for need in needs]
    if gates := [result for result in results if isinstance(result, Gate)]:
        return next((gate for gate in gates if gate.status == types.FALSE), gates[0])
    return [result for result in results if not isinstance(result, Gate)]


def _ensure_address(client: Verbs, machine: Object, cluster: str, need: Need) -> Object | Gate:
    namespace = namespace_of(machine)
    try:
        claim = _find(client, IP_ADDRESS_CLAIM, need.claim, namespace)
        if claim is None and not need.in_use:
            claim = client.create(IP_ADDRESS_CLAIM, _new_claim(machine, cluster, need))
        elif claim is not None and takes_over(need, claim, uid_of(machine)):
            patch = {"metadata": {"labels": {labels.OWNER_UID: uid_of(machine)}}}
            with suppress(NotFound):
                client.patch(IP_ADDRESS_CLAIM, need.claim, patch, namespace)
        reference = text_at(claim or {}, "status", "addressRef", "name")
        address = _find(client, IP_ADDRESS, reference, namespace) if reference else None
    except NotFound:
        return unavailable(
            f"{need} cannot be created, because the API server does not serve {IP_ADDRESS_CLAIM.api_version}. "
            "Install the IPAM CRDs of Cluster API"
        )
    except ApiError as error:
        if not is_rejection(error):
            raise
        return unavailable(
            f"A request for {need} was rejected: {safe_message(error)}. Check that the manager's ClusterRole has "
            f"this release's rules for {IPAM_GROUP}, and that no policy or webhook rejects the claim"
        )
    return address_for(need, claim, address, uid_of(machine))


def _new_claim(machine: Object, cluster: str, need: Need) -> Object:
    claim_labels = {
        **names.owner_labels(machine["kind"], name_of(machine)),
        labels.OWNER_UID: uid_of(machine),
        labels.CLUSTER_NAME: cluster,
        labels.MOVE_HIERARCHY: "",
    }
    if watch_filter := labels_of(machine).get(labels.WATCH_FILTER):
        claim_labels[labels.WATCH_FILTER] = watch_filter
    return {
        "metadata": {"name": need.claim, "namespace": namespace_of(machine), "labels": claim_labels},
        "spec": {"clusterName": cluster, "poolRef": need.pool},
    }


def release_claims(client: Verbs, owner: Owner, needs: Sequence[Need]) -> None:
    """Delete the machine's claims. No instance may have their addresses any more.

    This does not wait for the IPAM provider, so that its outage blocks no deletion.
    """
    for need in needs:
        try:
            claim = _find(client, IP_ADDRESS_CLAIM, need.claim, owner.namespace)
        except Forbidden:
            if need.in_use:
                raise
            continue  # The permissions are optional, and no claim is created without them.
        if claim is None or foreign_claim(need, claim, owner.uid):
            continue
        with suppress(NotFound):
            client.delete(
                IP_ADDRESS_CLAIM,
                name_of(claim),
                owner.namespace,
                propagation_policy="Background",
                uid=uid_of(claim),
            )


def _find(client: Verbs, kind: Kind, name: str, namespace: str) -> Object | None:
    try:
        return client.get(kind, name, namespace)
    except NotFound:
        return None
