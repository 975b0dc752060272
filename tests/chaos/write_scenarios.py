"""The deletions and updates in which a test interrupts each write, and the snapshots that compare their results."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
from enum import Enum, auto
from typing import Any

from tests.support.admission import AdmittingApiServer
from tests.support.deletion_case import Case, arguments_of
from tests.support.environment import KINDS, TEAM, Harness
from tests.support.fake_server import MANAGER
from tests.support.owned_objects import mirror_owners
from tests.support.steps import Step, do, given, inject

from captf_controllers.api import labels, ledger_keys, names, storage_keys
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.objects import (
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    annotations_of,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)

CLUSTER, MACHINE, POOL = "TerraformCluster", "TerraformMachine", "TerraformMachinePool"
#: The most reconciles that a scenario needs, including waits and the detection of a stuck Job.
MAX_RECONCILES = 60
DRIFT = {"create": 0, "update": 1, "replace": 0, "delete": 0, "resources": ["module.role.x"]}
PLAN = DRIFT | {"hash": "p2:" + "1" * 64, "update": 0, "replace": 1, "resources": ["module.role.x (replace)"]}
#: An object that owns one of everything: a state in several chunks, a state lock and a plan key.
FULLY_EQUIPPED = given.provisioned, do.split_state_into_chunks, do.add_lock_and_plan_key
#: A new object that finds the state retained by an earlier object of the same name.
SUCCESSOR = (
    given.provisioned,
    do.set_retain_policy,
    do.delete_without_extra_finalizer,
    do.reconcile_once,
    do.collect_garbage,
    do.recreate,
    do.settle,
)
#: Scenarios that end in a deletion or an adoption. One kind is enough where the others are covered by another row.
DELETIONS: dict[tuple[Step, ...], list[str]] = {
    (*FULLY_EQUIPPED, do.delete): [*KINDS],
    (*FULLY_EQUIPPED, do.set_retain_policy, do.delete): [*KINDS],
    (*FULLY_EQUIPPED, do.mark_externally_managed, do.delete): [CLUSTER],
    (*FULLY_EQUIPPED, inject.corrupt_state, do.delete, do.abandon): [POOL],
    (given.provisioned, do.add_lock_and_plan_key, inject.lost_state, do.delete, do.abandon): [*KINDS],
    (
        given.provisioned,
        do.add_lock_and_plan_key,
        do.delete,
        do.reconcile_once,
        do.fail_job,
        do.reconcile_once,
        do.abandon,
    ): [MACHINE],
    (given.provisioned, inject.lost_state, do.request_restore, do.delete): [CLUSTER],
    (
        given.unreconciled_object,
        do.settle,
        do.fail_job_in_init,
        do.settle,
        do.add_lock_and_plan_key,
        do.delete,
    ): [POOL],
    (
        given.unreconciled_object,
        do.settle,
        do.delete_running_apply_job,
        do.delete,
        do.reconcile_once,
        do.confirm_no_resources,
    ): [MACHINE],
    (given.unreconciled_object, do.reconcile_once, do.remove_owner_references, do.delete): [MACHINE],
    (*SUCCESSOR, do.adopt_retained_state): [*KINDS],
    (*SUCCESSOR, do.adopt_retained_state, do.delete): [MACHINE],
    (*SUCCESSOR, do.delete): [MACHINE],
}


class Module(Enum):
    """How the simulated module behaves."""

    SUCCEEDS = auto()
    FAILS_ONCE = auto()
    REPLACES = auto()
    DRIFTS = auto()


READY = {"Ready": "True/Ready"}
APPLIED = {"ApplyJobSucceeded": "True/ApplySucceeded"}
NO_DRIFT = {"DriftDetected": "False/NoDrift"}
RESTORED = {"RestoreJobSucceeded": "True/StateRestored"}
#: Scenarios of a live object: its kind, the steps, the module's behaviour, and the final condition.
UPDATES: list[tuple[str, tuple[Step, ...], Module, dict[str, str]]] = [
    (MACHINE, (given.unreconciled_object,), Module.SUCCEEDS, READY),
    (CLUSTER, (given.unreconciled_object,), Module.FAILS_ONCE, READY),
    (CLUSTER, (given.provisioned, do.change_image), Module.REPLACES, APPLIED),
    (CLUSTER, (given.provisioned, do.require_manual_approval, do.change_image), Module.SUCCEEDS, APPLIED),
    (
        CLUSTER,
        (given.provisioned, do.change_image, do.settle, do.delete_running_apply_job),
        Module.SUCCEEDS,
        APPLIED,
    ),
    (POOL, (given.provisioned, do.change_cluster_exports), Module.REPLACES, APPLIED),
    (POOL, (given.provisioned, do.change_cluster_exports), Module.FAILS_ONCE, APPLIED),
    (
        POOL,
        (given.provisioned, do.change_cluster_exports, do.settle, do.delete_running_apply_job),
        Module.SUCCEEDS,
        APPLIED,
    ),
    (
        CLUSTER,
        (given.provisioned, do.enable_remediation, do.settle, do.wait_for_drift_check),
        Module.DRIFTS,
        NO_DRIFT,
    ),
    (MACHINE, (given.provisioned, inject.lost_state, do.request_restore), Module.SUCCEEDS, RESTORED),
]


class ManagerAdmittingServer(AdmittingApiServer):
    """Sends only the manager's requests through the webhooks. The scenarios take shortcuts that the webhooks deny."""

    def admit(
        self,
        kind: Kind,
        new: Object | None,
        old: Object | None,
        user: str,
        options: Object | None = None,
        *,
        by_name: bool = True,
    ) -> None:
        if user == MANAGER:
            super().admit(kind, new, old, user, options, by_name=by_name)


class AdmittingHarness(Harness):
    server_class = ManagerAdmittingServer


def approve_plans(harness: Harness) -> None:
    for plan in harness.reader.list(TERRAFORM_PLAN, TEAM, label_selector="captf.io/plan-phase=Pending"):
        approval = {"spec": {"approved": True, "approvedBy": "alice"}}
        harness.client.patch(TERRAFORM_PLAN, name_of(plan), approval, TEAM)


def has_adopted(case: Case) -> bool:
    owners = {reference.uid for secret in case.states() for reference in owner_references(secret)}
    return case.status_and_reason("StateReadable") == "True/StateRead" and owners == {case.uid}


def startable_jobs(case: Case) -> list[Object]:
    return [job for job in case.unfinished_jobs() if case.has_secret(names.per_run_secret(name_of(job)))]


def finish_job(case: Case, job: Object, module: Module) -> None:
    """Finish the Job with the result that the module would produce."""
    op, applies = labels_of(job)[labels.OP], case.jobs("apply")
    flags = {argument.partition("=")[0] for argument in arguments_of(job)}
    unapproved = flags & {"--guard-deletes", "--expect-plan", "--allow-deletes-hash"} == {"--guard-deletes"}
    if op == "plan" or (module is Module.REPLACES and unapproved):
        case.end("succeeded" if op == "plan" else "blocked", plan=PLAN, steps=("init", "validate", "plan"))
    elif (module, op) == (Module.FAILS_ONCE, "apply") and not any(
        j.get("status", {}).get("failed") for j in applies
    ):
        case.end("failed")
    else:
        remediated = any(storage_keys.DRIFT_REMEDIATION in annotations_of(each) for each in applies)
        case.end(drift=DRIFT if (module, op) == (Module.DRIFTS, "drift") and not remediated else None)


def snapshot_with_plans(case: Case) -> dict[str, Any]:
    """Return `snapshot` plus the object's plans, without the fields that differ between attempts."""
    plans = sorted(
        (
            labels_of(plan)["captf.io/plan-phase"],
            plan.get("status", {}).get("phase"),
            plan["spec"]["reason"],
            json.dumps(plan["spec"]["summary"], sort_keys=True),
        )
        for plan in case.harness.reader.list(TERRAFORM_PLAN, TEAM)
    )
    result = snapshot(case)
    # A Lease whose release was interrupted expires. A repeated apply or restore increments the serial again.
    for differing in ("leases", "serial", "jobs"):
        result.pop(differing, None)
    kept = {name: secret for name, secret in result["secrets"].items() if "captf-state-backup-" not in name}
    for name, secret in kept.items():
        if name.startswith("captf-plankey-"):
            del secret["data"]  # random
    # DependenciesReady is no longer updated once a machine is provisioned. DriftJobSucceeded depends on how many
    # periodic refreshes have run.
    for volatile in ("DependenciesReady", "DriftJobSucceeded"):
        result["conditions"].pop(volatile, None)
    status = case.object.get("status") or {}
    return {
        **result,
        "secrets": kept,
        "plans": plans,
        "hash": [annotations_of(item).get("captf.io/inputs-hash") for item in case.states()],
        "pending": status.get("pendingPlanRef"),
        "restored": status.get("lastRestoredSerial"),
    }


def snapshot(case: Case) -> dict[str, Any]:
    """Return what a user sees, without the times, UIDs, versions and attempt numbers that differ between runs.

    After CAPTF's finalizer is removed, the status fields that describe the state and the outputs are left out. They
    depend on which reconciles ran before the removal.
    """
    harness = case.harness
    harness.step()
    obj = case.object
    status = obj.get("status") or {}
    conditions = {item["type"]: (item["status"], item["reason"]) for item in status.get("conditions") or []}
    result = {
        "finalizers": obj["metadata"].get("finalizers"),
        "active": status.get("activeJob"),
        "conditions": {key: conditions.get(key) for key in ("ApplyJobSucceeded", "Deleting")},
    }
    if not case.released:
        result |= {
            "annotations": sorted(annotations_of(obj)),
            "spec": obj["spec"],
            "conditions": conditions,
            "provisioned": status.get("initialization"),
            "serial": status.get("observedStateSerial"),
        }
    return result | {
        "secrets": {
            name_of(item): _describe_secret(case, item) for item in harness.reader.list(SECRET, TEAM)
        },
        "leases": harness.leases(),
        "mirror": mirror_owners(harness),
        "accounts": [name_of(item) for item in harness.reader.list(SERVICE_ACCOUNT, TEAM)],
        "bindings": [name_of(item) for item in harness.reader.list(ROLE_BINDING, TEAM)],
        "jobs": sorted({labels_of(job)[labels.OP] for job in harness.jobs(case.name)}),
    }


def _describe_secret(case: Case, secret: Object) -> Object:
    kept = {
        key: value.replace(uid_of(secret), "<own UID>")
        for key, value in annotations_of(secret).items()
        if key.startswith("captf.io/") and key not in _VOLATILE_ANNOTATIONS
    }
    if verified := kept.get(ledger_keys.VERIFIED_VALUES):
        # The salt is random, and so are the fingerprints of the settings.
        record = json.loads(verified)
        record.pop("applyJob", None)  # An apply that replaces an incomplete Job has another name.
        kept[ledger_keys.VERIFIED_VALUES] = record | {"salt": "", "settings": sorted(record["settings"])}
    if tested := kept.get(ledger_keys.ACCEPTED_ACCESS):  # Each Job has another salt.
        kept[ledger_keys.ACCEPTED_ACCESS] = {
            source: sorted(one) for source, one in json.loads(tested).items()
        }
    owners = sorted((reference.kind, reference.name) for reference in owner_references(secret))
    return {"labels": labels_of(secret), "annotations": kept, "owners": owners, "data": _content(secret)}


_VOLATILE_ANNOTATIONS = {
    storage_keys.EXPIRES_AT,
    storage_keys.RETAINED_AT,
    storage_keys.STATE_BACKUP_TAKEN_AT,
    storage_keys.STATE_BACKUP_SOURCE_JOB,
    ledger_keys.JOB,
}


def _content(secret: Object) -> str:
    """Return a digest of the data. For a state, return its content without the serial, which counts writes."""
    data = secret.get("data") or {}
    if "tfstate" in data and len(data) == 1:
        try:
            document = json.loads(gzip.decompress(base64.b64decode(data["tfstate"])))
        except (OSError, EOFError, ValueError):
            pass
        else:
            return json.dumps(
                {key: document[key] for key in ("outputs", "resources", "lineage")}, sort_keys=True
            )
    return hashlib.sha256(json.dumps(data, sort_keys=True).encode()).hexdigest()
