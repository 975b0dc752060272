"""The sweep deletes CAPTF's ServiceAccount, RoleBinding, Leases and copies from namespaces that no longer need them.

The sweep reads from the API server and ignores the watch filter, because the objects of another manager need these
resources too. It runs for one namespace when a TerraformCluster or its last object is deleted, and periodically for
all namespaces, which also cleans up after `clusterctl move`, deletes the per-run Secrets of deleted Jobs, and removes
the drain label from finished pods.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Final

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
    WORKLOAD_KINDS,
)
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import DEFAULT_SERVICE_ACCOUNT_NAME
from captf_controllers.identity.copies import delete_unused_copies
from captf_controllers.jobs.drain_label import finished_pods_with_drain_label, remove_drain_label
from captf_controllers.json_paths import at
from captf_controllers.ledger.access import JobEnvironment
from captf_controllers.ledger.per_run import delete_orphaned_per_run
from captf_controllers.ledger.storage import inputs_in_secret
from captf_controllers.rbac.runner_access import BINDING, accounts_of_runs, subjects_after
from captf_runtime.client import ApiError, Conflict, NotFound, Reader
from captf_runtime.client.deletes import delete_as_read
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    LEASE,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)

logger = get_logger(__name__)

_SWEPT: Final = (SERVICE_ACCOUNT, ROLE_BINDING, LEASE)
_MANAGED: Final = f"{labels.MANAGED}={labels.TRUE}"
_PER_RUN_PREFIX: Final = names.per_run_secret("")


def sweep_all(client: Verbs, namespace: str = "") -> None:
    """Delete CAPTF's unused ServiceAccounts, RoleBindings, Leases and copies in one namespace, or in all that have any.

    A failure in one namespace does not stop the sweep of the others.

    Raises:
        ApiError: the namespaces could not be listed.
        ExceptionGroup: the sweep of one or more namespaces failed.
    """
    selectors = [(kind, _MANAGED) for kind in _SWEPT]
    selectors += [(SECRET, labels.REFERENCE_COPY), (SECRET, labels.LOCAL_CREDENTIALS)]
    # Use paginated lists, because every Terraform object has a Lease.
    pages = chain.from_iterable(
        client.pages(kind, label_selector=by, metadata_only=True) for kind, by in selectors
    )
    namespaces = {namespace} if namespace else {namespace_of(obj) for page in pages for obj in page}
    errors: list[Exception] = []
    for name in sorted(namespaces):
        try:
            sweep_namespace(client, name, check_copies=True)
        except (ApiError, ExceptionGroup) as error:
            errors.append(error)
    for secret in _per_run_secrets_without_owner(client, namespace):
        try:
            delete_orphaned_per_run(
                client, namespace_of(secret), name_of(secret).removeprefix(_PER_RUN_PREFIX)
            )
        except ApiError as error:
            errors.append(error)
    for pod in finished_pods_with_drain_label(client, namespace):
        try:
            remove_drain_label(client, namespace_of(pod), name_of(pod))
        except ApiError as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("namespaces that could not be swept", errors)


def _per_run_secrets_without_owner(client: Verbs, namespace: str) -> list[Object]:
    """Return the Secrets that no reconcile has deleted, for example because the Job's object was removed by force."""
    selector = ",".join(f"{key}={value}" for key, value in labels.TRANSIENT.items())
    return [
        secret
        for page in client.pages(SECRET, namespace, label_selector=selector, metadata_only=True)
        for secret in page
        if name_of(secret).startswith(_PER_RUN_PREFIX) and not owner_references(secret)
    ]


def sweep_namespace(client: Verbs, namespace: str, *, check_copies: bool = False) -> list[str]:
    """Delete CAPTF's ServiceAccount, RoleBinding and Leases from a namespace that no longer needs them.

    Return the deleted resources as `<kind>/<name>`.

    If the namespace still has Terraform objects, only unused ServiceAccounts are removed from the RoleBinding.
    Otherwise the copies of referenced Secrets and ConfigMaps are deleted too.

    Args:
        check_copies: whether to delete the unused copies of a namespace that still has objects. This may read all of
            its objects.

    Raises:
        ApiError: a read failed. Nothing was deleted after it.
        ExceptionGroup: one or more deletions failed.
    """
    if _has_objects(client, namespace):
        _prune(client, namespace)
        if check_copies:
            delete_unused_copies(client, namespace)
        return []
    delete_unused_copies(client, namespace)
    found = [
        (kind, obj)
        for kind in _SWEPT
        for obj in client.list(kind, namespace, label_selector=_MANAGED, metadata_only=True)
    ]
    if not found or _has_objects(client, namespace):
        # An object may have been created since the first check.
        return []
    deleted, errors = [], []
    for kind, obj in found:
        try:
            with suppress(NotFound, Conflict):
                delete_as_read(client, kind, obj, namespace)
                deleted.append(f"{kind.kind}/{name_of(obj)}")
        except ApiError as error:
            errors.append(error)
    if deleted:
        logger.warning(
            "deleted CAPTF resources that the namespace no longer needs", namespace=namespace, deleted=deleted
        )
    if errors:
        raise ExceptionGroup(f"sweep of namespace {namespace}", errors)
    return deleted


def may_need_sweep(reader: Reader, deleted: Owner, cached: Callable[[Kind], Iterator[Object]]) -> bool:
    """Return False if other objects use every ServiceAccount that is bound in a deleted object's namespace.

    A stale cache only delays the sweep: it also runs when the cache shows the last deletion, and periodically.

    Args:
        cached: yields the namespace's objects of a kind. Usually the TerraformClusters or the first machine suffice.
    """
    namespace = deleted.namespace
    try:
        subjects = reader.get(ROLE_BINDING, BINDING, namespace).get("subjects") or []
    except NotFound:
        return True
    clusters = [one for one in cached(TERRAFORM_CLUSTER) if uid_of(one) != deleted.uid]
    used = accounts_in_use(clusters, (), ())
    members = chain(cached(TERRAFORM_MACHINE), cached(TERRAFORM_MACHINE_POOL))
    while not used or len(subjects_after(subjects, namespace, "", used.__contains__)) < len(subjects):
        if (member := next(members, None)) is None:
            return True
        if uid_of(member) != deleted.uid:
            used |= accounts_in_use(clusters, [member], ())
    return False


def accounts_in_use(
    clusters: Iterable[Object], machines_and_pools: Iterable[Object], running: Iterable[str]
) -> set[str]:
    """Return the ServiceAccounts that the namespace's Terraform objects use for their Jobs.

    `running` holds the accounts of unfinished Jobs, which are included too.

    If a machine or pool inherits its account and its TerraformCluster is unknown, the built-in account and every
    cluster's default count as used. A delay in resolving the cluster must not remove a binding.
    """
    clusters = list(clusters)
    used = set(running)
    for cluster in clusters:
        used.add(_account(cluster) or DEFAULT_SERVICE_ACCOUNT_NAME)
    by_label: dict[str, list[Object]] = {}
    for cluster in clusters:
        by_label.setdefault(labels_of(cluster).get(labels.CLUSTER_NAME, ""), []).append(cluster)
    for obj in machines_and_pools:
        own = _account(obj)
        if own:
            used.add(own)
            continue
        label = labels_of(obj).get(labels.CLUSTER_NAME, "")
        # While one TerraformCluster replaces another for the same Cluster, the machine may belong to either.
        candidates = by_label.get(label, ()) if label else ()
        for cluster in candidates:
            used.add(_account(cluster, "defaults") or _account(cluster) or DEFAULT_SERVICE_ACCOUNT_NAME)
        if not candidates:
            used.add(DEFAULT_SERVICE_ACCOUNT_NAME)
            used.update(filter(None, (_account(cluster, "defaults") for cluster in clusters)))
    return used


def _has_objects(client: Verbs, namespace: str) -> bool:
    return any(
        len(next(client.pages(kind, namespace, limit=1, metadata_only=True))) for kind in WORKLOAD_KINDS
    )


def _prune(client: Verbs, namespace: str) -> None:
    # Read the binding before the objects. If an account is bound afterwards, the update below fails with a conflict.
    try:
        binding = client.get(ROLE_BINDING, BINDING, namespace)
    except NotFound:
        return
    if labels_of(binding).get(labels.MANAGED) != labels.TRUE:
        return
    present = binding.get("subjects") or []
    clusters = client.list(TERRAFORM_CLUSTER, namespace)
    of_clusters = accounts_in_use(clusters, (), ())
    if len(subjects_after(present, namespace, "", lambda name: name in of_clusters)) == len(present):
        return  # the usual case, which avoids listing all machines, pools, Jobs and pods
    members = [*client.list(TERRAFORM_MACHINE, namespace), *client.list(TERRAFORM_MACHINE_POOL, namespace)]
    used = accounts_in_use(clusters, members, accounts_of_runs(client, namespace))
    used.update(_applied_accounts(client, namespace, {uid_of(obj) for obj in (*clusters, *members)}))
    left = subjects_after(present, namespace, "", lambda name: name in used)
    if len(left) == len(present):
        return
    with suppress(NotFound, Conflict):  # modified concurrently; the next sweep retries
        if left:
            client.update(ROLE_BINDING, {**binding, "subjects": left})
        else:
            delete_as_read(client, ROLE_BINDING, binding)


def _applied_accounts(client: Verbs, namespace: str, owners: set[str]) -> Iterator[str]:
    """Yield the ServiceAccounts that the objects with these UIDs were applied with, which their destroys run as."""
    selector = f"{_MANAGED},{labels.OWNER_KIND}"
    for secret in client.list(SECRET, namespace, label_selector=selector, metadata_only=True):
        if any(owner.uid in owners for owner in owner_references(secret)):
            environments = map(JobEnvironment.of, inputs_in_secret(client, secret))
            yield from (one.service_account_name for one in environments if one is not None)


def _account(obj: Object, *level: str) -> str:
    return str(at(obj, "spec", *level, "jobs", "serviceAccountName") or "")
