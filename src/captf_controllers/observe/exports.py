"""Reads the current exports of a cluster for the Jobs of a machine or pool that otherwise use the applied ones."""

from __future__ import annotations

from captf_controllers.api.canonical import Json
from captf_controllers.api.hashes import exports_hash
from captf_controllers.inputs.exports import read_cluster_exports
from captf_controllers.json_paths import mapping_at
from captf_controllers.ledger.applied_values import find_applied_values
from captf_controllers.ledger.corrections import wants_current_exports
from captf_controllers.ledger.exports import exports_in
from captf_controllers.observe.evidence import Evidence
from captf_controllers.status.gate import Gate
from captf_runtime.client.verbs import Verbs


def current_exports(client: Verbs, evidence: Evidence) -> Json | None:
    """Return the exports that `captf.io/use-current` can select, or None if there are none or they are unreadable.

    The annotation has no effect on a pool that is not being deleted, because such a pool applies new exports.
    """
    cluster = evidence.owners.terraform_cluster
    if cluster is None or evidence.owner.role == "cluster" or (evidence.mutable and not evidence.deleting):
        return None
    found = read_cluster_exports(client, cluster, None, with_domains=False)
    return None if isinstance(found, Gate) else found.exports


def ignores_new_exports(client: Verbs, evidence: Evidence) -> bool:
    """Return whether listing the exports in `captf.io/use-current` may correct the object's next Job."""
    ledger = evidence.ledger
    found = find_applied_values(ledger, evidence.state_hash)
    if found is None or wants_current_exports(evidence.obj):
        return False
    is_held = ledger.durable is not None and ledger.durable.pending_exports is not None
    if not (ledger.has_succeeded or evidence.deleting or is_held):
        return False  # The retry of a first apply tries new exports by itself.
    domain = mapping_at(evidence.obj, "status").get("failureDomain")
    domains = mapping_at(evidence.owners.terraform_cluster or {}, "status").get("failureDomains")
    if domain and domains and domain not in (one.get("name") for one in domains):
        return False  # The machine's host was removed, so the new exports can only select another one.
    current = current_exports(client, evidence)
    return current is not None and exports_hash(current) != exports_hash(exports_in(found.inputs))
