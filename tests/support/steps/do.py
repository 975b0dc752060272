"""Steps that act as a user, a Job or Kubernetes would. Only ``reconcile_once`` and ``settle`` reconcile the object."""

from __future__ import annotations

from tests.support import situations
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, OPERATOR, OUTPUTS, TEAM, secret
from tests.support.owned_objects import (
    add_lock_lease_and_plan_key,
    hold_lease,
    patch_metadata,
    protected_secrets,
    remove,
    split_state,
)
from tests.support.steps import Step, describe, named

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER_IDENTITY
from captf_runtime.objects import JOB, NAMESPACE, SECRET, name_of

#: The name of a Job that does not belong to the object under test.
OTHER_JOB = "other-job"


def delete(case: Case) -> None:
    """Delete the object. A second finalizer keeps it readable after CAPTF removes its own."""
    case.delete()


def delete_without_extra_finalizer(case: Case) -> None:
    case.delete(keep=False)


def remove_all_finalizers(case: Case) -> None:
    case.patch({"metadata": {"finalizers": None}})


def recreate(case: Case) -> None:
    """Create a new object with the same name."""
    case.harness.add(case.kind, case.name, cluster=case.cluster)


def force_delete_terraform_cluster(case: Case) -> None:
    case.harness.patch("TerraformCluster", "prod", {"metadata": {"finalizers": None}})
    case.harness.delete("TerraformCluster", "prod")


def delete_in_foreground(case: Case) -> None:
    case.delete(policy="Foreground")


def delete_namespace(case: Case) -> None:
    remove(case, NAMESPACE, TEAM, "")


def abandon(case: Case) -> None:
    """Set the abandon annotation to the object's UID."""
    case.abandon()


def remove_abandon_annotation(case: Case) -> None:
    case.annotate(abandon_infrastructure=None)


def abandon_with_wrong_value(case: Case) -> None:
    case.abandon("yes")


def set_retain_policy(case: Case) -> None:
    case.spec(deletionPolicy="Retain")


def set_destroy_policy(case: Case) -> None:
    case.spec(deletionPolicy="Destroy")


def set_retain_policy_on_cluster(case: Case) -> None:
    case.harness.patch("TerraformCluster", case.cluster, {"spec": {"deletionPolicy": "Retain"}})


def adopt_retained_state(case: Case) -> None:
    case.spec(adoptRetainedState=True)


def set_default_retain_policy(case: Case) -> None:
    case.spec(defaults={"deletionPolicy": "Retain"})


def require_manual_approval(case: Case) -> None:
    case.spec(applyPolicy="Manual")


def enable_remediation(case: Case) -> None:
    case.spec(drift={"action": "Remediate"})


def withdraw_requests(case: Case) -> None:
    """Remove the restore and the abandon annotation."""
    case.annotate(restore_state=None, abandon_infrastructure=None)


def request_restore(case: Case) -> None:
    """Request a restore of the backup with serial 1."""
    case.restore(1)


def confirm_no_resources(case: Case) -> None:
    """Confirm that the latest Job created no resources."""
    case.annotate(confirm_no_resources=case.created_jobs()[-1])


def confirm_for_another_job(case: Case) -> None:
    case.annotate(confirm_no_resources="another-job")


def pause(case: Case) -> None:
    case.patch({"metadata": {"annotations": {keys.PAUSED: ""}}})


def unpause(case: Case) -> None:
    case.patch({"metadata": {"annotations": {keys.PAUSED: None}}})


def pause_cluster(case: Case) -> None:
    case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)


def unpause_cluster(case: Case) -> None:
    case.harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": False}}, TEAM)


def remove_block_move_annotation(case: Case) -> None:
    case.patch({"metadata": {"annotations": {keys.BLOCK_MOVE: None}}})


def remove_applied_as_annotation(case: Case) -> None:
    case.annotate(applied_as=None)


def remove_restore_annotation(case: Case) -> None:
    case.annotate(restore_state=None)


def delete_and_orphan_dependents(case: Case) -> None:
    case.delete(policy="Orphan")


def delete_owners(case: Case) -> None:
    """Delete the object's owner and its Cluster, and run the garbage collector."""
    situations.delete_owners(case)


def delete_owner(case: Case) -> None:
    case.remove_owner()


def delete_cluster(case: Case) -> None:
    remove(case, CLUSTER, case.cluster)


def mark_externally_managed(case: Case) -> None:
    case.patch({"metadata": {"annotations": {keys.MANAGED_BY: "somebody"}}})


def unmark_externally_managed(case: Case) -> None:
    case.patch({"metadata": {"annotations": {keys.MANAGED_BY: None}}})


def remove_owner_references(case: Case) -> None:
    case.patch({"metadata": {"ownerReferences": None}})


def remove_cluster_label(case: Case) -> None:
    case.patch({"metadata": {"labels": {labels.CLUSTER_NAME: None}}})


def add_machine(case: Case) -> None:
    case.harness.add("TerraformMachine", "m9", cluster=case.cluster)


def add_machine_to_other_cluster(case: Case) -> None:
    case.harness.ensure_cluster("prod")
    case.harness.add("TerraformMachine", "m9", cluster="prod")


def change_image(case: Case) -> None:
    case.spec(source={"image": "example.com/modules/x:v2"})


def change_variables(case: Case) -> None:
    case.spec(variables={"size": 2})


def revert_variables(case: Case) -> None:
    case.spec(variables=None)


def change_cluster_exports(case: Case) -> None:
    outputs = OUTPUTS["TerraformCluster"] | {"exports": {"network_id": "net-2"}}
    case.harness.write_state("TerraformCluster", case.cluster, outputs=outputs)


def succeed_job(case: Case) -> None:
    case.end()


def fail_job(case: Case) -> None:
    case.end("failed")


def fail_job_in_validation(case: Case) -> None:
    """Fail the running Job before it can have changed a resource."""
    case.end("failed", steps=("init", "validate"))


def fail_job_in_init(case: Case) -> None:
    case.end("failed", steps=("init",))


def crash_job_in_init(case: Case) -> None:
    """End the running Job without a result before it can have changed a resource."""
    case.end("no-result", steps=("init",))


def exceed_job_deadline(case: Case) -> None:
    case.end("deadline")


def fail_job_on_image_layout(case: Case) -> None:
    case.end("image-layout")


def fail_job_on_image_pull(case: Case) -> None:
    case.end("pull-failed")


def evict_job(case: Case) -> None:
    case.end("interrupted")


def delete_running_apply_job(case: Case) -> None:
    """Delete the apply Job after its pod has started, and let 61 seconds pass."""
    case.lose_apply()


def delete_running_job(case: Case) -> None:
    remove(case, JOB, name_of(case.job()))
    case.harness.step()


def delete_all_jobs(case: Case) -> None:
    for job in case.jobs():
        remove(case, JOB, name_of(job))
    case.harness.step()


def block_job_on_destructive_plan(case: Case) -> None:
    case.end("blocked")


def restart_manager(case: Case) -> None:
    case.harness.restart()


def crash_job(case: Case) -> None:
    """Start the pod of the running Job, and end the Job without a result."""
    case.harness.start_pod(case.job())
    case.end("no-result")


def start_job_pod(case: Case) -> None:
    case.harness.start_pod(case.job())


def start_other_job(case: Case) -> None:
    """Start a Job that is not the object's own and holds its run lease."""
    case.harness.add_job(OTHER_JOB)
    case.harness.hold_run_lease(case.kind, case.name, OTHER_JOB)


def delete_other_job(case: Case) -> None:
    remove(case, JOB, OTHER_JOB)


def collect_garbage(case: Case) -> None:
    case.harness.step()


def reconcile_once(case: Case) -> None:
    """Reconcile the object without checking the result."""
    case.reconcile()


def settle(case: Case) -> None:
    """Reconcile the object until it stops changing, without checking the results."""
    case.settle()


def split_state_into_chunks(case: Case) -> None:
    split_state(case)


def write_state_with_serial_5(case: Case) -> None:
    case.harness.write_state(case.kind, case.name, outputs=OUTPUTS[case.kind], serial=5)


def add_lock_and_plan_key(case: Case) -> None:
    add_lock_lease_and_plan_key(case)


def delete_state_backups_and_inputs(case: Case) -> None:
    case.remove_secrets(protected_secrets(case).values())


def write_state(case: Case) -> None:
    """Write a state with one resource."""
    case.harness.write_state(case.kind, case.name, resources=1, cluster=case.cluster)


def write_empty_state(case: Case) -> None:
    case.harness.write_state(case.kind, case.name, resources=0, cluster=case.cluster)


def lock_state(case: Case) -> None:
    """Take the state lock, as a user who runs Terraform manually does."""
    situations.lock(case)


def label_state_as_retained(case: Case) -> None:
    """Label the state as retained from another object."""
    patch_metadata(case, case.states(), labels={labels.RETAINED_FROM_UID: "another"})


def disallow_namespace(case: Case) -> None:
    """Remove the namespace from the identity's allowed namespaces."""
    situations.disallow_namespace(case.harness)


def allow_namespace(case: Case) -> None:
    case.harness.client.patch(
        TERRAFORM_CLUSTER_IDENTITY, IDENTITY, {"spec": {"allowedNamespaces": {"list": [TEAM]}}}
    )


def recreate_credentials(case: Case) -> None:
    case.harness.create(SECRET, secret(f"{IDENTITY}-credentials", {"TOKEN": "t"}), OPERATOR)


def hold_run_lease(case: Case) -> None:
    """Create the run lease for a Job that does not exist yet. The Lease must not exist."""
    case.harness.hold_run_lease(case.kind, case.name, "another-job")


def hold_run_lease_for_missing_job(case: Case) -> None:
    hold_lease(case, names.run_lease(case.suffix), "captf-gone")


def start_machine_operation(case: Case) -> None:
    case.harness.hold_run_lease("TerraformMachine", "m9", "captf-m9", cluster=case.cluster)


def start_cluster_operation(case: Case) -> None:
    case.harness.add_job(OTHER_JOB)
    case.harness.hold_write_lease("prod", OTHER_JOB)


def fill_job_slots(case: Case) -> None:
    case.harness.restart(max_active_jobs=1)
    case.harness.take_slot(OTHER_JOB)


def free_job_slot(case: Case) -> None:
    case.harness.env.slots.job_deleted(TEAM, OTHER_JOB)


def disable_cluster_operation_gate(case: Case) -> None:
    case.harness.restart(cluster_operation_gate=False)


def wait_for_drift_check(case: Case) -> None:
    """Advance the virtual clock beyond the default drift interval."""
    case.advance(2400)


def wait(seconds: float) -> Step:
    """Return a step that advances the virtual clock."""
    return named(f"wait({seconds:g})", lambda case: case.advance(seconds))


def request_restore_of(serial: object) -> Step:
    """Return a step that sets the restore annotation to any value."""
    return named(f"request_restore_of({serial})", lambda case: case.restore(serial))


def after_first_write(step: Step) -> Step:
    """Return a step that makes ``step`` run during the next reconcile, right after its first write."""

    def register(case: Case) -> None:
        case.harness.write_watch.watch(lambda write: write == 1 and step(case))

    return named(f"after_first_write({describe(step)})", register)


def after_run_lease(step: Step) -> Step:
    """Return a step that makes ``step`` run during the next reconcile, once that holds its leases."""

    def register(case: Case) -> None:
        def on_write(_: int) -> None:
            # A TerraformCluster also acquires the write lease of its cluster.
            if len(case.own_leases()) == (2 if case.kind == "TerraformCluster" else 1):
                case.harness.write_watch.watch(None)
                step(case)

        case.harness.write_watch.watch(on_write)

    return named(f"after_run_lease({describe(step)})", register)
