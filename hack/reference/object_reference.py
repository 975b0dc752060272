"""Generate the page of the objects that CAPTF creates, with the names that `api.names` gives them."""

from __future__ import annotations

import re
from typing import Final

from captf_controllers.api import names
from captf_controllers.api.workspace import DEFAULT_JOBS_HISTORY_LIMIT, DEFAULT_SERVICE_ACCOUNT_NAME
from captf_controllers.approvals.store import KEPT_TERMINAL
from captf_controllers.manager.options import ManagerOptions
from captf_controllers.state.not_found_notes import KEPT_FOR
from hack.reference.markdown import code, described, table

_INTRODUCTION: Final = """\
# Objects that CAPTF creates

CAPTF creates these objects in the namespace of a cluster, machine or pool, and [marks some others](annotations.md).
The line below a description says how many exist.

In the names, `<k>` is `c`, `m` or `mp` for the kind, and `<suffix>` is the object's `status.stateSecretSuffix`. A
name that would be too long contains a hash of the object's name instead.
"""
_KIND, _NAME, _SUFFIX = "TerraformMachine", "<name>", "<suffix>"

#: For each kind: an example of the name, the content, and the number and lifetime.
_OBJECTS: Final = {
    "Secrets": (
        (
            names.state_secret(_SUFFIX),
            "The state",
            "One, and one `…-part-N` for each further MiB of compressed state",
        ),
        (
            names.state_backup(_SUFFIX, 0).replace("-0", "-<serial>"),
            "A copy of the state, split in the same way",
            f"The last `--state-backups` serials, {ManagerOptions().state_backups} by default",
        ),
        (names.durable_inputs_secret(_KIND, _NAME), "The inputs of the last apply that started", "One"),
        (names.applied_inputs_secret(_KIND, _NAME), "The inputs of the last successful apply", "One"),
        (
            names.accepted_access_secret(_NAME),
            "Fingerprints of the credentials that a cluster has accepted",
            "One per cluster",
        ),
        (
            names.plan_key_secret(_KIND, _NAME),
            "The key with which plans are hashed",
            "One, from the first Job that hashes a plan",
        ),
        (
            names.published_outputs(_KIND, _NAME),
            "The outputs in `spec.outputs.secret`",
            "One, if the field is set",
        ),
        (
            names.per_run_secret("<job>"),
            "The generated Terraform files of a Job",
            "One, until the Job has finished",
        ),
        (names.plan_diff_secret(_SUFFIX), "The diff of the latest plan", "At most one"),
        (names.result_secret(_SUFFIX), "The latest result of a Job that exceeded 1 KiB", "At most one"),
        (
            names.failed_log_secret(_SUFFIX),
            "The end of the last failed run's log",
            "One, from the first failure",
        ),
        (
            names.debug_log_secret(_SUFFIX, "<operation>"),
            "Terraform's debug log",
            "One for each operation that ran with `spec.jobs.logLevel`",
        ),
        (
            "captf-not-found-<k>-<name>-<hash>",
            "A note of resources that left a state without being destroyed",
            f"One for each case, for {KEPT_FOR.days} days",
        ),
        (
            names.credential_mirror("<identity>"),
            "The mirror of an identity's credentials",
            "One for each identity that the namespace uses, until its last user is deleted",
        ),
        *(
            (
                names.reference_copy(kind, "<original>"),
                f"The copy of a {kind} that a Job references",
                "One for each original, while an object of the namespace references it",
            )
            for kind in ("Secret", "ConfigMap")
        ),
    ),
    "ConfigMaps": (
        (
            names.published_outputs(_KIND, _NAME),
            "The outputs in `spec.outputs.configMap`",
            "One, if the field is set",
        ),
        (
            names.CLAIM_OWNER,
            "The empty owner of IPAddressClaims",
            "One in a namespace that uses a global or Infoblox pool. It is never deleted.",
        ),
    ),
    "Jobs": (
        (
            names.job_name(_KIND, _NAME, "<operation>", 0, "").replace("-a0-", "-a<attempt>-"),
            "One run, with one pod",
            f"One that runs. By default, {DEFAULT_JOBS_HISTORY_LIMIT} successful and {DEFAULT_JOBS_HISTORY_LIMIT} "
            "failed Jobs of each operation are kept.",
        ),
    ),
    "Leases": (
        (names.state_lock_lease(_SUFFIX), "Terraform's state lock", "One"),
        (names.run_lease(_SUFFIX), "The right to run a Job", "At most one"),
        (
            names.cluster_lease("", ""),
            "The right to change a cluster while its machines and pools wait",
            "At most one for each cluster",
        ),
    ),
    "TerraformPlans": (
        (
            names.plan_name(_NAME, "", ""),
            "A change that needs approval",
            f"The current plan and the last {KEPT_TERMINAL} finished ones",
        ),
    ),
    "TerraformMachinePoolMachines": (
        (
            names.member_name(_NAME, "<5 characters>"),
            "A member of a pool. Cluster API adds a Machine.",
            "One for each member, with `spec.machinePoolMachines`",
        ),
    ),
    "IPAddressClaims": (
        (
            names.address_claim(_NAME, 0).replace("0", "<index>"),
            "An address of a machine",
            "One for each entry of `spec.addressesFromPools`",
        ),
    ),
    "ServiceAccounts and RoleBindings": (
        (
            DEFAULT_SERVICE_ACCOUNT_NAME,
            "The permissions of Jobs",
            "One of each in a namespace, until its last Terraform object is deleted",
        ),
    ),
}


def _pattern(example: str) -> str:
    """Replace the kind and the hash in a name with their placeholders."""
    return re.sub(r"-[0-9a-f]{6,}$", "-<hash>", example.replace("-m-", "-<k>-"))


def page() -> str:
    """Return the page, with a table for each kind."""
    parts = [_INTRODUCTION]
    for kind, objects in _OBJECTS.items():
        rows = ([code(_pattern(name)), described(content, [number])] for name, content, number in objects)
        parts.append(f"## {kind}\n\n{table(['Name', 'Content'], rows)}")
    return "\n".join(parts)
