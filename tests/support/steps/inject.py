"""Steps that cause a fault: a lost or damaged object, a stale cache, or an API error.

An API error lasts until ``clear_api_faults``, unless its step says otherwise.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace

from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, TEAM
from tests.support.owned_objects import (
    MIRROR,
    RUNNER,
    corrupt_state_payload,
    lose_state,
    patch_metadata,
    remove,
)

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_runtime.objects import JOB, LEASE, ROLE_BINDING, SECRET, SERVICE_ACCOUNT, Kind, Object, name_of
from captf_runtime.testing.faults import Action, Match, conflict, forbidden, internal_error

_VIEW_ROLE = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}


def job_missing_from_cache(case: Case) -> None:
    case.harness.cache.hidden.add(name_of(case.job()))


def stale_cached_object(case: Case) -> None:
    """Make the cache return the current version of the object from now on."""
    shown, fresh = case.object, case.harness.cache.get

    def get(kind: Kind, name: str, namespace: str = "") -> Object:
        return (
            deepcopy(shown) if (kind.kind, name) == (case.kind, case.name) else fresh(kind, name, namespace)
        )

    vars(case.harness.cache)["get"] = get


def refresh_cache(case: Case) -> None:
    """Undo ``job_missing_from_cache`` and ``stale_cached_object``."""
    case.harness.cache.hidden.clear()
    vars(case.harness.cache).pop("get", None)


def lost_active_job_status(case: Case) -> None:
    case.patch({"status": {"activeJob": None}}, subresource="status")


def lost_run_lease(case: Case) -> None:
    remove(case, LEASE, names.run_lease(case.suffix))


def job_without_owner(case: Case) -> None:
    _patch_latest_job(case, ownerReferences=None)


def job_without_owner_label(case: Case) -> None:
    _patch_latest_job(case, labels={labels.OWNER_NAME: None})


def conflict_on_patch(case: Case) -> None:
    """Reject the next patch of the object with a conflict."""
    _add_fault(case, conflict(), "patch", times=1)


def conflict_on_mirror(case: Case) -> None:
    """Reject the next write to the credential mirror with a conflict."""
    _add_fault(case, conflict(), "patch,delete", "secrets", MIRROR, times=1)


def failing_object_patches(case: Case) -> None:
    """Fail patches of the object, but not those of its status."""
    _add_fault(case, internal_error(), "patch")


def failing_object_and_status_patches(case: Case) -> None:
    case.harness.server.faults.add(Match(verb="patch", name=case.name), internal_error())


def forbidden_secret_lists(case: Case) -> None:
    _add_fault(case, forbidden(), "list", "secrets")


def failing_secret_reads(case: Case) -> None:
    _add_fault(case, internal_error(), "get", "secrets")


def failing_namespace_reads(case: Case) -> None:
    _add_fault(case, internal_error(), "get", "namespaces")


def failing_identity_reads(case: Case) -> None:
    _add_fault(case, internal_error(), "get", "terraformclusteridentities")


def exceeded_job_quota(case: Case) -> None:
    _add_fault(case, forbidden("exceeded quota"), "create", "jobs")


def exceeded_lease_quota(case: Case) -> None:
    _add_fault(case, forbidden("exceeded quota"), "create", "leases")


def exceeded_secret_quota(case: Case) -> None:
    _add_fault(case, forbidden("exceeded quota"), "create", "secrets")


def clear_api_faults(case: Case) -> None:
    case.harness.server.faults.clear()


def lost_state(case: Case) -> None:
    lose_state(case)


def corrupt_state(case: Case) -> None:
    corrupt_state_payload(case)


def lost_inputs_secrets(case: Case) -> None:
    case.remove_inputs()


def lost_per_run_secret(case: Case) -> None:
    case.remove_secret(names.per_run_secret(name_of(case.job())))


def incomplete_backup(case: Case) -> None:
    patch_metadata(case, case.backups(), annotations={storage_keys.STATE_BACKUP_CHUNKS: "2"})


def no_usable_inputs(case: Case) -> None:
    case.remove_inputs()
    # The other kinds render their spec instead, unless it cannot be resolved.
    if case.kind != "TerraformMachine":
        case.spec(variablesFrom=[{"secretRef": {"name": "missing"}}])


def lost_identity(case: Case) -> None:
    remove(case, TERRAFORM_CLUSTER_IDENTITY, IDENTITY, "")


def lost_credentials(case: Case) -> None:
    case.harness.lose_credentials()


def lost_mirror(case: Case) -> None:
    remove(case, SECRET, MIRROR)


def foreign_secret_as_mirror(case: Case) -> None:
    """Replace the credential mirror with a Secret that CAPTF does not manage."""
    _replace_object(case, SECRET, MIRROR)


def lost_service_account(case: Case) -> None:
    remove(case, SERVICE_ACCOUNT, RUNNER)


def lost_role_binding(case: Case) -> None:
    remove(case, ROLE_BINDING, RUNNER)


def foreign_role_binding(case: Case) -> None:
    """Replace the runner's RoleBinding with one that CAPTF does not manage."""
    _replace_object(case, ROLE_BINDING, RUNNER, roleRef=_VIEW_ROLE)


def lost_all_secrets(case: Case) -> None:
    case.remove_secrets(case.harness.client.list(SECRET, TEAM).items)


def lost_backups(case: Case) -> None:
    case.remove_secrets(case.backups())


def no_version_lookups(case: Case) -> None:
    case.harness.cache.lookup_versions = lambda read: None


def _add_fault(
    case: Case, action: Action, verb: str, resource: str = "", name: str = "", times: int | None = None
) -> None:
    """Make the API server fail matching requests. The resource defaults to that of the object under test."""
    match = Match(verb=verb, resource=resource or f"{case.kind.lower()}s", subresource="")
    case.harness.server.faults.add(replace(match, name=name) if name else match, action, times=times)


def _replace_object(case: Case, kind: Kind, name: str, **content: object) -> None:
    remove(case, kind, name)
    case.harness.create(kind, {"metadata": {"name": name}, **content}, TEAM)


def _patch_latest_job(case: Case, **metadata: object) -> None:
    case.harness.client.patch(JOB, case.created_jobs()[-1], {"metadata": metadata}, TEAM)
