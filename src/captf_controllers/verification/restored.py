"""Chooses the resources whose name a Job must compare, because their state comes from a backup.

A platform may have given the ID of a resource to someone else since the backup, and no Job has missed the resource in
between. The resource may also have been renamed. Unless a Ready Node shows that it still exists, another name therefore
stops the Job. A resource that has its old name is treated as if there had been no restore.
"""

from __future__ import annotations

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.capi.node_health import is_node_ready
from captf_controllers.runner.plan.missing import ALL_RESOURCES, History, MissingResource, resource_id
from captf_controllers.state.reader import read_addresses
from captf_controllers.verification.job_facts import JobFacts
from captf_runtime.client.verbs import Verbs

_RESTORED = MissingResource(is_restored=True)


def restored_history(client: Verbs, facts: JobFacts) -> History:
    """Return the entries of a Job's history that demand the saved names. Only a restored pool needs a request.

    A cluster's resources, and those of a pool that belong to no member, are compared only by a destroy. An apply since
    the backup may have renamed one, and no Node can show that. Every check and apply would then wait for a user.
    """
    evidence = facts.evidence
    if not evidence.ledger.is_restored:
        return {}
    ready = {name for name, machine in facts.machines.items() if is_node_ready(machine)}
    if not ready and (evidence.kind == TERRAFORM_MACHINE or facts.op == "destroy"):
        return {ALL_RESOURCES: _RESTORED}
    if not evidence.obj["spec"].get("machinePoolMachines"):
        return {}
    addresses = read_addresses(client, evidence.namespace, evidence.owner.suffix)
    members = {name for address in addresses for name in names.member_names_in(evidence.name, address)}
    return dict.fromkeys(map(resource_id, members - ready), _RESTORED)
