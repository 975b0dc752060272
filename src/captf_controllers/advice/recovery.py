"""The actions that a user can take to unblock an object, as templates. `catalog` assigns them to situations."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from functools import partial
from string import Template
from typing import Final, TypeAlias

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.commands import kubectl
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.stranded import out_of_service_command
from captf_controllers.status.rejections import REJECTION_ADVICE
from captf_controllers.text import printable

#: What is known about an object, by placeholder. A value that costs a request is a function without arguments.
#: Do not quote a value: a string becomes one argument of a command, and a tuple several.
Context: TypeAlias = Mapping[str, object]

#: The names that an option and a context may use. An option whose name has no value is not offered, so a misspelled
#: name would hide it.
PLACEHOLDERS: Final = frozenset(
    {
        # The object and its owners
        "kind", "namespace", "name", "uid", "cluster_label", "terraform_cluster", "owner_kind", "owner_resource",
        "owner_name", "paused_cluster", "paused_itself", "restore_unfinished", "can_replace",
        # Jobs
        "job", "operation", "logged_job", "saved_job", "pod_started", "pod_pending", "in_backoff", "lease",
        "lease_holder", "stranded_node", "plan", "can_check", "can_remediate", "failed_addresses",
        "network_may_be_in_use",
        # A plan that ends VMs
        "is_pool", "in_etcd", "is_provisioned", "tainted_vms", "affected_member",
        # Rejected requests
        "rejected", "own_webhook_failed",
        # Deletion
        "deleting", "abandonable", "namespace_terminating", "retain_loses_state", "rescue_namespace", "in_use",
        "delete_unowned", "destroy_follows",
        # The state
        "serial", "backups", "no_backup", "request", "override", "can_edit", "lock_holder", "unlock", "retained_by",
        "has_resources", "can_preview", "moved_providers", "can_disown",
        # Credentials and variables
        "identity", "no_identity", "local_secret", "source_secret", "account", "fix_sources", "use_exports",
        "drop_exports", "ignored_fields", "use_current",
    }
)  # fmt: skip
#: The placeholders for whole commands, one on each line. CAPTF builds them from valid object names.
_COMMANDS: Final = frozenset({"delete_unowned", "fix_sources", "override", "unlock"})
#: The placeholders for a part of a sentence. No command may use them.
_PHRASES: Final = frozenset({"backups", "ignored_fields", "lock_holder", "no_backup"})
_UNKNOWN_SERIAL: Final = "<serial>"


def _as_text(name: str, value: object) -> str:
    """Return a value that is safe to print and to paste into a shell, or "" if a program would read it as a flag.

    A tenant writes many of the values, and an administrator runs the commands.
    """
    if name in _COMMANDS:
        return printable(str(value), keep="\n")
    if name in _PHRASES or (name, value) == ("serial", _UNKNOWN_SERIAL):
        text = str(value)
    elif isinstance(value, tuple):
        text = shlex.join(value)
    else:
        text = "" if str(value).startswith("-") else shlex.quote(str(value))
    return printable(text, keep="")


def _check_placeholders(used: Iterable[str]) -> None:
    if unknown := sorted(set(used) - PLACEHOLDERS):
        raise ValueError(f"unknown placeholder {', '.join(unknown)}: correct it, or add it to PLACEHOLDERS")


class RecoveryOption(msgspec.Struct, frozen=True):
    """An action that a user can take for one object.

    Attributes:
        purpose: what the action achieves, as a verb phrase such as "restore a state backup".
        commands: the shell commands to run, in order. Empty if no single command performs the action.
        setting: the field or annotation that a condition names for this option, or "" if it names none.
        interactive: a `captf` command with the same effect that lists the resources and asks first, or "". A person
            gets it in place of `commands`, which stay usable without a terminal.
        in_text: the form for the text of `captf why`, if `purpose` quotes a command that a person must complete.
            That command gets its own line in the text, but is not in `commands`, because a script cannot run it.
    """

    purpose: str
    commands: tuple[str, ...] = ()
    setting: str = ""
    interactive: str = ""
    in_text: RecoveryOption | None = None


class Option:
    """A `RecoveryOption` with `$placeholders`. It is offered only if the context has a value for each of them.

    Args:
        destroying: the purpose for a terminating object, if the action lets its destroy start. It says so.
        interactive: see `RecoveryOption`. It is omitted for a user who may not read the state.
        in_text: see `RecoveryOption`.
        when: the names of other values that must be true, separated by spaces.
        unless: the name of a value that must be false or unknown.
        safe: the action cannot destroy a resource or lose track of one, whatever the cause of the problem is.
    """

    def __init__(
        self,
        purpose: str,
        *commands: str,
        destroying: str = "",
        interactive: str = "",
        in_text: Option | None = None,
        setting: str = "",
        when: str = "",
        unless: str = "",
        safe: bool = False,
    ) -> None:
        texts = (purpose, destroying or purpose, "\n".join(commands), setting, interactive)
        self._texts = [Template(text) for text in texts]
        self._printed = [name for text in self._texts for name in text.get_identifiers()]
        self.needs = [*when.split(), *self._printed]
        self.in_text = in_text
        self.unless = unless
        self.safe = safe
        _check_placeholders([*self.needs, *filter(None, [unless])])

    def render(self, context: Context) -> RecoveryOption | None:
        """Return the option with its placeholders filled in, or None if it does not apply."""

        def value(name: str) -> object:
            found = context.get(name)
            return found() if callable(found) else found

        if value(self.unless) or not all(map(value, self.needs)):
            return None
        values = {name: _as_text(name, value(name)) for name in self._printed}
        if not all(values.values()):
            return None
        purpose, destroying, commands, setting, interactive = (
            text.substitute(values) for text in self._texts
        )
        return RecoveryOption(
            destroying if value("destroy_follows") else purpose,
            tuple(commands.splitlines()),
            setting,
            interactive if value("can_preview") else "",
            self.in_text.render(context) if self.in_text else None,
        )


def context_of(owner: Owner, **values: object) -> Context:
    """Return the placeholders that name an object, together with further values."""
    _check_placeholders(values)
    return {
        "kind": owner.kind.lower(),
        "namespace": owner.namespace,
        "name": owner.name,
        "uid": owner.uid,
        "rescue_namespace": f"{owner.namespace[:56]}-rescue",  # A namespace name has at most 63 characters.
        "serial": _UNKNOWN_SERIAL,
        "backups": "captf state backups lists the serials",
        **values,
    }


def adoption(*after_retain: str, when: str = "") -> Option:
    """Return the steps that replace a terminating object with a new one and keep its infrastructure."""
    steps = (
        "Save its manifest (kubectl get $kind -n $namespace $name -o yaml > $name.yaml)",
        "Retain it with the command below",
        *after_retain,
        "Create the object again from the manifest, without metadata.ownerReferences and with "
        "spec.adoptRetainedState: true",
    )
    numbered = "\n".join(f"{number}. {step}." for number, step in enumerate(steps, start=1))
    return Option(
        "Kubernetes cannot undo a deletion, but a new object can adopt the infrastructure and its state:\n"
        f"{numbered}\nDo not remove the finalizer by hand: that deletes the state.",
        when=when,
    )


def retry_phrase(owner: Owner) -> str:
    """Return the instruction to retry a failed Job, for a message."""
    option = RETRY.render(context_of(owner, in_backoff=True))
    assert option is not None
    return f"{option.purpose} ({option.commands[0]})"


def _annotate(change: str) -> str:
    return kubectl(
        "annotate", "$kind", "$namespace", "$name", change + (" --overwrite" if "=" in change else "")
    )


def _patch(patch: object, kind: str = "$kind", name: str = "$name") -> str:
    return kubectl(
        "patch", kind, "$namespace", name, f"--type merge -p '{msgspec.json.encode(patch).decode()}'"
    )


def _set(
    purpose: str, annotation: str, hint: str, *, destroying: str = "", interactive: str = "", when: str = ""
) -> Option:
    """Return an option that sets an annotation, which the condition names too."""
    return Option(
        purpose,
        _annotate(annotation),
        destroying=destroying,
        interactive=interactive,
        setting=f"{annotation} {hint}",
        when=when,
    )


_safe = partial(Option, safe=True)
_TARGET = "$kind $name -n $namespace"
_EVERYTHING = "every resource in the state"

# Failed and running Jobs

RETRY = _safe(
    "retry now, after you have fixed the cause",
    f"captf retry {_TARGET}",
    destroying=f"retry now and destroy {_EVERYTHING}, after you have fixed the cause",
    when="in_backoff",
)
_OWN_COMPONENTS = "-A -l cluster.x-k8s.io/provider=infrastructure-terraform"
END_REJECTION = (
    _safe(
        "check that CAPTF's webhook has a ready pod, and that cert-manager has renewed its certificate",
        f"kubectl get pods {_OWN_COMPONENTS}",
        f"kubectl describe certificates.cert-manager.io {_OWN_COMPONENTS}",
        when="own_webhook_failed",
    ),
    _safe(
        REJECTION_ADVICE,
        destroying=f"{REJECTION_ADVICE}, which lets the deletion destroy {_EVERYTHING}",
        when="rejected",
        unless="own_webhook_failed",
    ),
)
LOGS = (
    _safe(
        "read the logs of $operation Job $logged_job", "kubectl logs -n $namespace job/$logged_job -c source"
    ),
    _safe(
        "read the end of the log of failed Job $saved_job",
        f"captf logs {_TARGET} --failed",
        unless="logged_job",
    ),
)
_SAME_PLACE = (
    "a plain retry uses the value of the last apply again; list only fields whose new value selects the same account "
    "and region"
)
USE_CURRENT = Option(
    f"retry with the new value of $ignored_fields ({_SAME_PLACE})",
    kubectl("annotate", "$kind", "$namespace", "$name", "$use_current --overwrite"),
    destroying=f"retry with the new value of $ignored_fields and destroy {_EVERYTHING} ({_SAME_PLACE})",
)
USE_CURRENT_EXPORTS = Option(
    "use the cluster's changed exports, if the same host or account has a new address",
    kubectl("annotate", "$kind", "$namespace", "$name", "$use_exports --overwrite"),
    destroying="destroy with the cluster's changed exports, if the same host or account has a new address",
)
USE_APPLIED_EXPORTS = Option(
    "use the applied exports again, if the current ones select another host or account",
    kubectl("annotate", "$kind", "$namespace", "$name", "$drop_exports"),
    destroying="destroy with the applied exports again, if the current ones select another host or account",
)
FOLLOW_LOGS = _safe(
    "follow the Job's logs", "kubectl logs -n $namespace job/$job -c source --follow", when="pod_started"
)
DESCRIBE_POD = _safe(
    "see why the Job's pod is not running",
    "kubectl describe pods -n $namespace -l job-name=$job",
    when="pod_pending",
)
_INTERRUPTED = "although an interrupted apply or state upload can leave resources untracked"
STOP_JOB = Option(
    f"stop the Job, {_INTERRUPTED}",
    "kubectl delete job -n $namespace $job",
    destroying=f"stop the Job and let the next destroy start, {_INTERRUPTED}",
    unless="pod_pending",
)
STRANDED_NODE = (
    _safe("check whether the Node still responds", "kubectl describe node $stranded_node"),
    Option(
        "let Kubernetes remove the pod, only if that Node is certainly powered off (remove the taint if it returns)",
        out_of_service_command("$stranded_node"),
        destroying="let Kubernetes remove the pod and the destroy start, only if that Node is certainly powered off "
        "(remove the taint if it returns)",
    ),
)
SHOW_LEASE = _safe(
    "check whether the Job that holds the lease is still running",
    "kubectl get lease -n $namespace $lease -o yaml",
    "kubectl get pods -n $namespace -l job-name=$lease_holder",
)
_READ_PLAN = (
    _safe("list the plans in the namespace", "kubectl get terraformplans -n $namespace", unless="plan"),
    _safe("read the plan", "captf plan show $plan -n $namespace"),
)
_APPROVE_PLAN = "captf plan approve $plan -n $namespace"
APPROVE = (*_READ_PLAN, Option("review and approve the plan", _APPROVE_PLAN))
APPROVE_UNTESTED = (
    _safe(
        "check whether other objects find their resources, and correct the credentials if they do not",
        "captf top -n $namespace",
    ),
    *_READ_PLAN,
    Option(
        "approve the plan, if you have checked the account and the region of the credentials", _APPROVE_PLAN
    ),
)
KEEP_VMS = (
    Option(
        "keep the VM, if it runs although its creation has failed",
        f"captf state untaint {_TARGET} $tainted_vms",
    ),
    _safe(
        "list the backups, and restore one from after the machine's successful apply",
        f"captf state backups {_TARGET}",
        when="is_provisioned",
    ),
    _safe(
        "keep the resources: undo the change, or correct the module and name its new image in spec.source.image. "
        "A resource whose address has changed needs a moved block",
        when="is_pool",
    ),
    Option(
        "drain the affected members, one at a time. This erases their disks, including data disks. They are replaced "
        "only after the last one is drained, so the other Nodes need room for all their pods",
        "kubectl delete machine.cluster.x-k8s.io -n $namespace $affected_member --wait=false",
    ),
)
END_VMS = (
    *_READ_PLAN,
    Option(
        "approve the plan, which deletes or replaces the listed resources, erases their data and drains no Node",
        _APPROVE_PLAN,
        unless="in_etcd",
    ),
    Option(
        'approve the plan, only if etcd does not list the VM: see "Remove an etcd member" in the manual. The approval '
        "deletes or replaces the VM, erases its disks, drains no Node and removes no member",
        _APPROVE_PLAN,
        when="in_etcd",
    ),
)
REFRESH = _safe("read the health again now", f"captf refresh {_TARGET} --wait", when="can_check")
CHECK_DRIFT = _safe(
    "check again now, after you have repaired the drift", f"captf drift {_TARGET} --wait", when="can_check"
)
REMEDIATE = Option(
    "correct this drift and all future drift with an apply",
    _patch({"spec": {"drift": {"action": "Remediate"}}}),
    when="can_remediate",
)

# Finish a destroy

_DESTROY_IMAGE = _annotate(f"{keys.DESTROY_IMAGE}=IMAGE")
_OTHER_IMAGE = "destroy with another module image"
OTHER_IMAGE = Option(
    f"{_OTHER_IMAGE} ({_DESTROY_IMAGE})",
    in_text=Option(f"{_OTHER_IMAGE}. Replace IMAGE with its reference", _DESTROY_IMAGE),
    when="deleting",
)
_UNGUARDED_IMAGE = "destroy everything with a module image that has no prevent_destroy"
UNGUARDED_IMAGE = Option(
    f"{_UNGUARDED_IMAGE} ({_DESTROY_IMAGE})",
    in_text=Option(f"{_UNGUARDED_IMAGE}. Replace IMAGE with its reference", _DESTROY_IMAGE),
)
_GIVE_UP = "leave only the resources that cannot be destroyed running and untracked, and destroy the rest"
_REMOVE = f"captf state rm {_TARGET}"
_PULL = f"captf state pull {_TARGET} > $name.tfstate"
_LIST_AND_REMOVE = (f"captf state list {_TARGET}", f"{_REMOVE} ADDRESS")
_FIND_ADDRESS = "Replace ADDRESS with an address from the list"
DELETE_LOAD_BALANCERS = Option(
    f"retry and destroy {_EVERYTHING}, after you have deleted on your platform the load balancers, network interfaces "
    "and volumes that Kubernetes created for this cluster (a likely cause: a Service of the type LoadBalancer is not "
    "in the state, and its load balancer keeps the network in use)",
    f"captf retry {_TARGET}",
    when="network_may_be_in_use",
)
GIVE_UP_RESOURCES = (
    Option(_GIVE_UP, f"{_REMOVE} $failed_addresses", when="can_edit"),
    Option(
        f"{_GIVE_UP} ({_REMOVE} ADDRESS; see captf state list)",
        in_text=Option(f"{_GIVE_UP}. {_FIND_ADDRESS}", *_LIST_AND_REMOVE),
        when="can_edit",
        unless="failed_addresses",
    ),
)
_SAME_PROVIDER = "if the image has the same provider under another address"
REPLACE_PROVIDER = Option(
    f"change the provider in the state and apply again, {_SAME_PROVIDER}",
    f"captf state replace-provider {_TARGET} $moved_providers",
    destroying=f"change the provider in the state and then destroy every resource in it, {_SAME_PROVIDER}",
    unless="namespace_terminating",
)
DROP_EDIT = Option(
    "destroy all resources, also those that the edit removes", _annotate(f"{keys.STATE_EDIT}-")
)
UNPROTECT = (
    Option(
        f"retry and destroy {_EVERYTHING}, after you have turned the protection off on your platform (a "
        "changed variable needs an apply, and none runs during a deletion)",
        f"captf retry {_TARGET}",
    ),
    Option(
        "turn the protection off in the state and then destroy every resource in it, if the protection is only a "
        "setting of the Terraform provider",
        _PULL,
        "$${EDITOR:-vi} $name.tfstate",
        f"captf state push {_TARGET} -f $name.tfstate && rm $name.tfstate",
        when="can_edit",
    ),
)
_ALLOW_MISSING = f"{keys.DESTROY_INFRASTRUCTURE}=$uid{keys.ALLOW_MISSING}"
_DESTROY_REMAINING = "destroy the remaining resources, including any disks"
ALLOW_MISSING = _set(
    f"{_DESTROY_REMAINING}, if you have checked that the missing resources no longer exist",
    _ALLOW_MISSING,
    "(if they are deleted)",
)
SKIP_REFRESH = _set(
    "destroy the VM and its disks without a refresh, if you have checked that the VM is yours and have detached "
    "every volume that must survive",
    _ALLOW_MISSING,
    "(detach other volumes first)",
)
ALLOW_FORGET = Option(
    "continue the destroy and leave the resources that the module forgets running and untracked",
    _annotate(f"{keys.ALLOW_FORGET}=true"),
)
_DESTROY = "destroy the infrastructure, if no running cluster uses it"
DESTROY_UNUSED = _set(_DESTROY, f"{keys.DESTROY_INFRASTRUCTURE}=$uid", "(if unused)")
#: For infrastructure that is probably in use. Only `captf why` shows this option.
DESTROY_ANYWAY = Option(_DESTROY, _annotate(f"{keys.DESTROY_INFRASTRUCTURE}=$uid"))
# The command stays valid when it is repeated after an interrupted rescue.
_RESCUE = (
    "kubectl create namespace $rescue_namespace --dry-run=client -o yaml | kubectl apply -f - "
    "&& captf rescue $namespace --to $rescue_namespace"
)
RESCUE = Option("destroy the infrastructure of all objects in this namespace from another namespace", _RESCUE)
_IN_CLUSTER = f"-n $namespace -l {labels.CLUSTER_NAME}=$cluster_label"
LIST_DEPENDENTS = (
    _safe(
        "list the remaining machines and pools",
        f"kubectl get terraformmachines,terraformmachinepools {_IN_CLUSTER}",
    ),
    _safe(
        "list the Machines and MachinePools that own them",
        f"kubectl get machines.cluster.x-k8s.io,machinepools.cluster.x-k8s.io {_IN_CLUSTER}",
    ),
)
DELETE_UNOWNED = Option(
    "delete the objects that have no owner, and destroy their infrastructure",
    "$delete_unowned",
    unless="in_use",
)

# A VM that has moved to another host

_DELETE_OWNER = "kubectl delete $owner_resource -n $namespace $owner_name --wait=false"
MOVE_BACK = _safe(
    "keep the machine and check it again, after you have moved the VM back to its first host",
    f"captf refresh {_TARGET} --wait",
    when="can_check",
)
REMOVE_MOVED = Option(
    "remove the machine instead, take three steps. 1. Run the command below, which drains the Node. 2. Repeat captf "
    "why until it offers allow-missing. The drain has then ended, and nothing is destroyed. Only then delete the VM "
    "on its new host. 3. Run the command with allow-missing, which destroys the machine's disks. Start with",
    _DELETE_OWNER,
    in_text=Option(
        "remove the machine instead, in three steps. First run the command below, which drains the Node. Then repeat "
        "captf why until it offers allow-missing. The drain has then ended, and nothing is destroyed. Only then "
        "delete the VM on its new host. Finally, run the command with allow-missing, which destroys the machine's "
        "disks. Start with",
        _DELETE_OWNER,
    ),
    when="can_replace",
    unless="deleting",
)
DESTROY_MOVED = (
    Option(
        f"destroy the VM and {_EVERYTHING}, after you have moved the VM back to its first host",
        f"captf retry {_TARGET}",
        when="in_backoff",
    ),
    Option(
        f"{_DESTROY_REMAINING}, after you have deleted the VM and any copies of its disks on its new host, or have "
        "checked that it no longer exists (otherwise the VM keeps running untracked, and can lose disks that it "
        "still uses)",
        _annotate(_ALLOW_MISSING),
        setting=f"{_ALLOW_MISSING} (if the VM is deleted)",
    ),
)

# A resource that has another name

_NAME_IS_BACK = "after you have restored its name"
_DISOWN = "remove the resource from the state and leave it running, if it is someone else's"
_AFTER_DISOWNING = "its Machine may then be replaced, which destroys its disks"
KEEP_RENAMED = Option(
    f"keep the resource and retry, {_NAME_IS_BACK}",
    f"captf retry {_TARGET}",
    destroying=f"destroy the resource and {_EVERYTHING}, {_NAME_IS_BACK}",
    when="in_backoff",
)
DISOWN_RENAMED = (
    Option(
        f"{_DISOWN} ({_AFTER_DISOWNING})",
        f"{_REMOVE} $failed_addresses",
        destroying=f"{_DISOWN}, and {_DESTROY_REMAINING}",
        when="can_disown",
    ),
    Option(
        f"{_DISOWN} ({_REMOVE} ADDRESS; {_AFTER_DISOWNING})",
        destroying=f"{_DISOWN} ({_REMOVE} ADDRESS), and {_DESTROY_REMAINING}",
        in_text=Option(
            f"{_DISOWN} ({_AFTER_DISOWNING}). {_FIND_ADDRESS}",
            *_LIST_AND_REMOVE,
            destroying=f"{_DISOWN}, and {_DESTROY_REMAINING}. {_FIND_ADDRESS}",
        ),
        when="can_disown",
        unless="failed_addresses",
    ),
)
_AFTER_REMOVING = (
    "Its destroy stops too, and captf why then prints a command with allow-missing, which spares that resource and "
    "destroys the machine's disks. Start with"
)
REMOVE_RENAMED = Option(
    f"remove the machine instead, delete its Machine. {_AFTER_REMOVING}",
    _DELETE_OWNER,
    in_text=Option(f"remove the machine instead, by deleting its Machine. {_AFTER_REMOVING}", _DELETE_OWNER),
    when="can_replace",
    unless="deleting",
)
SPARE_RENAMED = _set(
    f"leave each resource with another name running, and {_DESTROY_REMAINING}",
    _ALLOW_MISSING,
    "(if it is someone else's)",
)

# Finish a deletion without a destroy

_RETAIN = "spec.deletionPolicy: Retain"
_SET_RETAIN = _patch({"spec": {"deletionPolicy": "Retain"}})
RETAIN = (
    _safe(
        f"skip the destroy, leave the infrastructure running, and keep the state for a later object with {_RETAIN}",
        _SET_RETAIN,
        interactive=f"captf retain {_TARGET}",
        setting=_RETAIN,
        when="deleting",
        unless="namespace_terminating",
    ),
    Option(
        "skip the destroy and leave the Secrets in the terminating namespace, which deletes them",
        _SET_RETAIN,
        interactive=f"captf retain {_TARGET}",
        setting=_RETAIN,
        when="deleting namespace_terminating",
        unless="retain_loses_state",
    ),
    _safe(
        f"keep the infrastructure and retain its state in another namespace with {_RETAIN}",
        f"{_RESCUE} --retain",
        setting=f"{_RETAIN} with captf rescue --retain",
        when="retain_loses_state",
    ),
)
GIVE_UP_SHARED_INSTANCE = Option(
    "leave the instance to the other machine, and let Cluster API replace this one (its other resources, such as "
    "disks, keep running, and captf state retained lists them)",
    _SET_RETAIN,
    _DELETE_OWNER,
)
#: Retain waits for the machines of a cluster. An externally managed object is retained without that wait.
RELEASE = Option(
    "keep the cluster running, and retain the state for a new object",
    _annotate(f"{keys.MANAGED_BY}=captf"),
    when="in_use",
)
REINSTALL = "When the CRD is gone, install the provider again"
INCLUDE_IN_MOVE = Option(
    "include the object and its state in another clusterctl move, if its cluster was moved",
    _patch({"metadata": {"ownerReferences": None, "labels": {labels.MOVE_HIERARCHY: ""}}}),
)
_ABANDON = "abandon the infrastructure, leave it running and untracked, and delete its state and backups"
_ABANDON_UID = f"{keys.ABANDON_INFRASTRUCTURE}=$uid"
_ASK_ABANDON = f"captf abandon {_TARGET}"
#: The hint also keeps the period of the sentence away from the UID, which users copy.
ABANDON = _set(_ABANDON, _ABANDON_UID, "(UID)", interactive=_ASK_ABANDON, when="abandonable")
ABANDON_ANYWAY = Option(_ABANDON, _annotate(_ABANDON_UID), interactive=_ASK_ABANDON, when="abandonable")
#: Also changes the policy, because Retain takes precedence over abandon.
ABANDON_RETAINED = Option(
    "delete the state and leave the infrastructure running and untracked",
    _patch(
        {
            "metadata": {"annotations": {keys.ABANDON_INFRASTRUCTURE: "$uid"}},
            "spec": {"deletionPolicy": "Destroy"},
        }
    ),
    when="abandonable",
)

# The state

#: For each option that asks the user to compare the state with the provider.
LIST_RESOURCES = _safe(
    "list the name and ID of each resource that the state tracks",
    f"captf state list {_TARGET} -o wide",
    when="has_resources",
)
LIST_RETAINED = _safe("list the resources in the retained state", "captf state retained -n $namespace")
_SIZES = (
    '.resources | map([(tojson | length), ([.module, (.mode | select(. == "data")), .type, .name] | join("."))]) '
    "| sort | reverse | .[:10][] | @tsv"
)
#: `captf state list` cannot read a state that is too large.
LIST_LARGEST = _safe(
    "see which resources take the most space in the state", f"captf state pull {_TARGET} | jq -r '{_SIZES}'"
)
RESTORE = (
    _set(
        "restore backup $serial of the state ($backups)",
        f"{keys.RESTORE_STATE}=$serial",
        "(status.stateBackups)",
        destroying="restore backup $serial of the state and then destroy every resource in it, including any disks "
        "($backups)",
        interactive=f"captf state restore {_TARGET} --serial $serial",
    ),
    Option(
        "restore the state only from your own copy, because $no_backup",
        destroying="restore the state only from your own copy, because $no_backup; the destroy then deletes every "
        "resource in that copy",
    ),
)
CANCEL_RESTORE = _safe(
    "cancel the restore request",
    _annotate("$request-"),
    destroying="cancel the restore request, and destroy every resource in the current state once it is readable",
)
DELETE_HELD = Option(
    "delete the object; the deletion is then held until you run captf retain or captf abandon",
    when="no_backup",
    unless="deleting",
)
_SHRINK = f"save the state ({_PULL}) and stop tracking its largest resources ({_REMOVE} ADDRESS)"
_NO_BACKUP = "do not replace it with a backup, which may list fewer resources"
_HOW_TO_SHRINK = (
    "Do not replace the state with a backup, which may list fewer resources. Replace ADDRESS with the address of "
    "a large resource"
)
SHRINK = Option(
    f"{_SHRINK}; {_NO_BACKUP}",
    destroying=f"{_SHRINK}, and then destroy the rest; {_NO_BACKUP}",
    in_text=Option(
        f"save the state and stop tracking its largest resources. {_HOW_TO_SHRINK}",
        _PULL,
        f"{_REMOVE} ADDRESS",
        destroying=f"save the state, stop tracking its largest resources, and then destroy the rest. {_HOW_TO_SHRINK}",
    ),
)
_REMOVE_OUTPUTS = "remove the outputs that the module does not declare from the state"
REMOVE_OUTPUTS = Option(
    f"{_REMOVE_OUTPUTS}; {_NO_BACKUP}",
    _PULL,
    "$${EDITOR:-vi} $name.tfstate",
    f"captf state push {_TARGET} -f $name.tfstate && rm $name.tfstate",
    destroying=f"{_REMOVE_OUTPUTS}, and then destroy every resource in it; {_NO_BACKUP}",
)
START_FRESH = Option(
    "start fresh with a first apply, only if none of the infrastructure exists",
    "$override",
    unless="deleting",
)
ACCEPT_STATE = Option(
    "accept this state, only if it lists all resources that exist", "$override", unless="deleting"
)
DESTROY_CHANGED_STATE = Option(
    f"destroy {_EVERYTHING}, after you have checked that none is in use", "$override", when="deleting"
)
CONFIRM = _set(
    "confirm that Job $job left no untracked resources, after you have checked on your platform",
    f"{keys.CONFIRM_NO_RESOURCES}=$job",
    "(check your platform)",
    destroying=f"confirm that Job $job left no untracked resources and then destroy {_EVERYTHING}, after you have "
    "checked on your platform",
)
UNLOCK = Option(
    "release the lock, once you are sure that $lock_holder is no longer running",
    "$unlock",
    destroying=f"release the lock and destroy {_EVERYTHING}, once you are sure that $lock_holder is no longer running",
)
ADOPT = Option(
    "manage that infrastructure with this object",
    _patch({"spec": {"adoptRetainedState": True}}),
    destroying="adopt that infrastructure and then destroy it",
    setting="spec.adoptRetainedState: true",
)
DELETE_RETAINED = Option(
    f"delete the retained state and leave that infrastructure unmanaged (remove the finalizer {STATE_PROTECTION} "
    "from any Secret that remains)",
    f"kubectl delete secrets -n $namespace -l {labels.RETAINED_FROM_UID}=$retained_by",
)

# Owners, credentials and variables

WHY_CLUSTER = _safe(
    "see what TerraformCluster $terraform_cluster waits for",
    "captf why terraformcluster $terraform_cluster -n $namespace",
)
SHOW_OWNER = _safe(
    "list the $owner_kind objects that may own it", "kubectl get $owner_resource -n $namespace"
)
SHOW_CLAIMS = _safe(
    "list the claims and their addresses",
    "kubectl get ipaddressclaims,ipaddresses.ipam.cluster.x-k8s.io -n $namespace",
)
SHOW_IDENTITY = (
    _safe("check the Secret in spec.identityRef", "kubectl get secret -n $namespace $local_secret"),
    _safe("list the existing identities", "kubectl get terraformclusteridentities", when="no_identity"),
    _safe(
        "inspect the identity that the object uses",
        "kubectl get terraformclusteridentity $identity -o yaml",
        unless="no_identity",
    ),
)
_COPY = "copy the Secret if the object was moved here, because clusterctl move does not move it"
_GET_SECRET = "get secret $source_secret -o yaml"
_COPY_SECRET = (
    f"{_COPY} (run kubectl {_GET_SECRET} on the source cluster, and kubectl create -f - on this one)"
)
_NAME_SOURCE = "Replace SOURCE with the kubeconfig file of the source cluster"
COPY_SECRET = Option(
    _COPY_SECRET,
    destroying=f"{_COPY_SECRET}; the destroy then starts",
    in_text=Option(
        f"{_COPY}. {_NAME_SOURCE}",
        f"kubectl --kubeconfig SOURCE {_GET_SECRET} | kubectl create -f -",
        destroying=f"{_COPY}. The destroy then starts. {_NAME_SOURCE}",
    ),
)
FIX_SOURCES = Option("find or label the sources that the modules of this namespace may read", "$fix_sources")
OPT_IN_ACCOUNT = Option(
    "allow Jobs to run as ServiceAccount $account",
    kubectl("label", "serviceaccount", "$namespace", "$account", f"{labels.RUNNER}=true --overwrite"),
    destroying="allow the destroy to run as ServiceAccount $account",
)
_UNPAUSE_CLUSTER: Final = _patch({"spec": {"paused": False}}, "clusters.cluster.x-k8s.io", "$paused_cluster")
UNPAUSE = (
    Option(
        "repeat captf restore with the same file, which prints why it has left the Cluster paused, or resumes it",
        destroying="repeat captf restore with the same file, which prints why it has left the Cluster paused, or "
        "resumes it and lets the destroy start",
        when="restore_unfinished",
    ),
    Option(
        "unpause the whole Cluster, only if you accept the risks that captf restore has printed",
        _UNPAUSE_CLUSTER,
        destroying="unpause the whole Cluster and destroy this object's infrastructure, only if you accept the risks "
        "that captf restore has printed",
        when="restore_unfinished",
    ),
    Option(
        "unpause the whole Cluster, unless it was moved or restored to another management cluster",
        _UNPAUSE_CLUSTER,
        destroying="unpause the whole Cluster and destroy this object's infrastructure, unless the Cluster was moved "
        "or restored to another management cluster",
        unless="restore_unfinished",
    ),
    Option(
        "unpause this object",
        _annotate(f"{keys.PAUSED}-"),
        destroying="unpause this object and destroy its infrastructure",
        when="paused_itself",
    ),
)
MANAGE_AGAIN = Option(
    "let CAPTF apply the module, which creates every resource that is not in the state",
    _annotate(f"{keys.MANAGED_BY}-"),
)
LIST_FINALIZERS = _safe(
    "list the remaining finalizers",
    "kubectl get $kind -n $namespace $name -o jsonpath='{.metadata.finalizers}'",
)
FIND_MANAGER = _safe(
    "check whether a manager is running",
    "kubectl get pods -A -l app.kubernetes.io/name=cluster-api-provider-terraform",
    f"kubectl get leases -A --field-selector metadata.name={names.ELECTION_LEASE}",
)
