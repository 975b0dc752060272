"""Manage the ServiceAccount of Jobs and its RoleBinding to the ClusterRole `captf-runner`.

The controller edits the RoleBinding only if it has the managed label. A ServiceAccount other than the default one is
bound only if it opts in with the label `captf.io/runner=true`. All other subjects are removed from the binding.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from tenacity import RetryError, Retrying, retry_if_not_result, stop_after_attempt

from captf_controllers.api import labels, names
from captf_controllers.api.workspace import DEFAULT_SERVICE_ACCOUNT_NAME
from captf_runtime.client import AlreadyExists, Conflict, NotFound, retry_on_conflict
from captf_runtime.client.deletes import delete_as_read
from captf_runtime.client.verbs import Verbs
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import CLUSTER_ROLE, JOB, POD, ROLE_BINDING, SERVICE_ACCOUNT, Object, labels_of

BINDING: Final = "captf-runner"
"""The name of the RoleBinding, of its ClusterRole and of the default ServiceAccount."""

_MANAGED: Final = f"{labels.MANAGED}={labels.TRUE}"
_ROLE: Final = {"apiGroup": CLUSTER_ROLE.group, "kind": CLUSTER_ROLE.kind, "name": BINDING}
_CREATE_TRIES: Final = 5


class ForeignBinding(Exception):
    """A RoleBinding named `captf-runner` exists without the managed label, so the controller must not change it."""


def ensure_runner_access(
    client: Verbs,
    namespace: str,
    account: str,
    *,
    job_running: bool = False,
    clock: Clock = SYSTEM_CLOCK,
) -> str:
    """Bind the ServiceAccount of a Job to the ClusterRole `captf-runner`.

    Return "" on success, or the reason why the ServiceAccount may not be used.

    Args:
        account: the ServiceAccount's name. "" and `captf-runner` select the default account, which is created if it is
            missing. Any other account must already exist and have the opt-in label.
        job_running: whether one of the object's Jobs is running. If so, no ServiceAccount of the namespace is unbound.

    Raises:
        ForeignBinding: the RoleBinding is not managed by CAPTF.
        ApiError: a request failed. Conflicts are retried a few times first.
    """
    account = account or DEFAULT_SERVICE_ACCOUNT_NAME
    if account == DEFAULT_SERVICE_ACCOUNT_NAME:
        _ensure_default_account(client, namespace)
    elif not _opted_in(client, namespace, account):
        if not job_running and account not in accounts_of_runs(client, namespace):
            retry_on_conflict(lambda: _unbind(client, namespace, account), clock=clock)
        return f"ServiceAccount {namespace}/{account} does not exist or lacks the label {labels.RUNNER}=true"
    retry_on_conflict(lambda: _bind(client, namespace, account, job_running), clock=clock)
    return ""


def subjects_after(
    present: Sequence[Any],
    namespace: str,
    account: str,
    may_stay: Callable[[str], bool],
) -> list[Object]:
    """Return the desired subjects of the RoleBinding that gives Jobs their permissions.

    ServiceAccounts of the namespace for which `may_stay` is true are kept, in order and without duplicates. Users,
    groups and ServiceAccounts of other namespaces are removed. `account` is appended unless it is present or empty.
    """
    kept: list[str] = []
    for subject in present:
        name = _account_of(subject, namespace)
        if name and name not in kept and (name == account or may_stay(name)):
            kept.append(name)
    if account and account not in kept:
        kept.append(account)
    return [{"kind": SERVICE_ACCOUNT.kind, "name": name, "namespace": namespace} for name in kept]


def accounts_of_runs(client: Verbs, namespace: str) -> set[str]:
    """Return the ServiceAccounts of the namespace's unfinished managed Jobs and pods.

    Pods are listed too, because the pod of a failed Job may still be writing the state.

    Raises:
        ApiError: a list request failed.
    """
    found: set[str] = set()
    for job in client.list(JOB, namespace, label_selector=_MANAGED):
        if not _is_finished(job):
            found.add(_account_of_pod(((job.get("spec") or {}).get("template")) or {}))
    for pod in client.list(POD, namespace, label_selector=_MANAGED):
        if (pod.get("status") or {}).get("phase") not in ("Succeeded", "Failed"):
            found.add(_account_of_pod(pod))
    found.discard("")
    return found


def _is_finished(job: Object) -> bool:
    return any(
        condition.get("type") in ("Complete", "Failed") and condition.get("status") == "True"
        for condition in (job.get("status") or {}).get("conditions") or ()
    )


def _account_of_pod(pod: Object) -> str:
    return str((pod.get("spec") or {}).get("serviceAccountName") or "")


def _ensure_default_account(client: Verbs, namespace: str) -> None:
    try:
        # An existing ServiceAccount is used unchanged.
        client.get(SERVICE_ACCOUNT, DEFAULT_SERVICE_ACCOUNT_NAME, namespace, metadata_only=True)
    except NotFound:
        metadata = {"name": DEFAULT_SERVICE_ACCOUNT_NAME, "labels": {labels.MANAGED: labels.TRUE}}
        with suppress(AlreadyExists):
            client.create(SERVICE_ACCOUNT, {"metadata": metadata}, namespace)


def _opted_in(client: Verbs, namespace: str, account: str) -> bool:
    if not names.is_valid_object_name(account):
        return False
    try:
        found = client.get(SERVICE_ACCOUNT, account, namespace, metadata_only=True)
    except NotFound:
        return False
    return labels_of(found).get(labels.RUNNER) == labels.TRUE


def _bind(client: Verbs, namespace: str, account: str, job_running: bool) -> None:
    def may_stay(name: str) -> bool:
        if job_running or name == DEFAULT_SERVICE_ACCOUNT_NAME:
            return True
        return _opted_in(client, namespace, name)

    retrying = Retrying(retry=retry_if_not_result(bool), stop=stop_after_attempt(_CREATE_TRIES))
    try:
        retrying(_try_to_bind, client, namespace, account, may_stay)
    except RetryError:
        raise Conflict(
            f"RoleBinding {namespace}/{BINDING} is repeatedly created and deleted by another client"
        ) from None


def _try_to_bind(client: Verbs, namespace: str, account: str, may_stay: Callable[[str], bool]) -> bool:
    """Create or update the RoleBinding. Return False if another client has just created or deleted it."""
    try:
        binding = client.get(ROLE_BINDING, BINDING, namespace)
    except NotFound:
        fresh = _binding(namespace, subjects_after((), namespace, account, may_stay))
        try:
            client.create(ROLE_BINDING, fresh, namespace)
        except AlreadyExists:
            return False
        return True
    _require_managed(binding, namespace)
    present = binding.get("subjects") or []
    wanted = subjects_after(present, namespace, account, may_stay)
    if binding.get("roleRef") != _ROLE:
        try:
            # roleRef is immutable, so the binding must be recreated.
            delete_as_read(client, ROLE_BINDING, binding)
            client.create(ROLE_BINDING, _binding(namespace, wanted), namespace)
        except (NotFound, Conflict, AlreadyExists):
            return False
    elif wanted != [_plain_subject(subject) for subject in present]:
        client.update(ROLE_BINDING, {**binding, "subjects": wanted})
    return True


def _unbind(client: Verbs, namespace: str, account: str) -> None:
    """Remove a ServiceAccount from the managed RoleBinding, and delete the binding if no subject is left."""
    try:
        binding = client.get(ROLE_BINDING, BINDING, namespace)
        if labels_of(binding).get(labels.MANAGED) != labels.TRUE:
            return
        present = binding.get("subjects") or []
        left = [subject for subject in present if _account_of(subject, namespace) != account]
        if len(left) == len(present):
            return
        if left:
            client.update(ROLE_BINDING, {**binding, "subjects": left})
            return
    except NotFound:
        return
    try:
        delete_as_read(client, ROLE_BINDING, binding)
    except (NotFound, Conflict):
        # The binding was modified concurrently. The next reconcile removes the subject.
        return


def _require_managed(binding: Object, namespace: str) -> None:
    if labels_of(binding).get(labels.MANAGED) != labels.TRUE:
        raise ForeignBinding(
            f"RoleBinding {namespace}/{BINDING} exists without the label {labels.MANAGED}=true, so CAPTF does "
            "not modify it: delete it, rename it or add the label"
        )


def _binding(namespace: str, subjects: list[Object]) -> Object:
    return {
        "apiVersion": ROLE_BINDING.api_version,
        "kind": ROLE_BINDING.kind,
        "metadata": {"name": BINDING, "namespace": namespace, "labels": {labels.MANAGED: labels.TRUE}},
        "roleRef": _ROLE,
        "subjects": subjects,
    }


def _account_of(subject: Any, namespace: str) -> str:
    if not isinstance(subject, dict) or subject.get("kind") != SERVICE_ACCOUNT.kind:
        return ""
    # The API group of a ServiceAccount is "". A subject with another group is a different kind.
    if subject.get("apiGroup") or subject.get("namespace") != namespace:
        return ""
    return str(subject.get("name") or "")


def _plain_subject(subject: Any) -> Any:
    if not isinstance(subject, dict):
        return subject
    return {key: value for key, value in subject.items() if not (key == "apiGroup" and value == "")}
