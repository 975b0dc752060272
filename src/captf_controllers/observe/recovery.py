"""The actions that a user can take to unblock an object. Conditions and ``captf why`` offer the same options."""

from __future__ import annotations

from collections.abc import Sequence
from json import dumps
from typing import Literal

import msgspec
from msgspec.structs import replace

from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons
from captf_controllers.api.commands import kubectl
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.labels import MOVE_HIERARCHY, RETAINED_FROM_UID
from captf_controllers.ledger.marks import ACCEPT_STATE
from captf_controllers.observe.evidence import Dependent, Evidence, Facts, Subject
from captf_controllers.observe.holds import Hold
from captf_controllers.observe.side_effects import SideEffect

#: The placeholder in a restore command for the serial of the backup, which the user has to choose.
SERIAL = "<serial>"
_RETAIN = "spec.deletionPolicy: Retain"

OptionName = Literal[
    "", "retain", "abandon", "restore", "confirm", "destroy", "move", "rescue", "rescue-retain", "discard", "shrink",
    "retry", "adopt",
]  # fmt: skip


class RecoveryOption(msgspec.Struct, frozen=True):
    """An action that a user can take to unblock an object or to investigate it.

    Attributes:
        purpose: what the action achieves, as a verb phrase such as "restore a state backup".
        commands: the shell commands to run, in order. Empty if no single command performs the action.
        name: identifies the options of this module to code. Options that only ``captf why`` offers have no name.
        setting: the field or annotation that a condition names for this option, or "" if it names none.
    """

    purpose: str
    commands: tuple[str, ...] = ()
    name: OptionName = ""
    setting: str = ""

    @property
    def phrase(self) -> str:
        """The option as an instruction for a condition message, with its commands in parentheses."""
        return f"{self.purpose} ({' && '.join(self.commands)})" if self.commands else self.purpose


def retain(subject: Subject) -> RecoveryOption:
    """Return the option that removes the finalizer without a destroy and keeps the state for adoption."""
    command = subject.command("patch", """--type merge -p '{"spec":{"deletionPolicy":"Retain"}}'""")
    purpose = "skip the destroy and keep the state for a later object with spec.deletionPolicy: Retain"
    return RecoveryOption(purpose, (command,), "retain", _RETAIN)


def abandon(subject: Subject) -> RecoveryOption:
    """Return the option that removes the finalizer without a destroy and deletes the state."""
    command = subject.command("annotate", f"{keys.ABANDON_INFRASTRUCTURE}={subject.uid} --overwrite")
    return RecoveryOption(
        "abandon the infrastructure and leave it running and untracked",
        (command,),
        "abandon",
        f"{keys.ABANDON_INFRASTRUCTURE}={subject.uid}",
    )


def restore(subject: Subject, serial: str = SERIAL) -> RecoveryOption:
    """Return the option that restores the state from the backup with the given serial."""
    command = subject.command("annotate", f"{keys.RESTORE_STATE}={serial} --overwrite")
    return RecoveryOption(
        "restore a backup that is listed in status.stateBackups",
        (command,),
        "restore",
        f"{keys.RESTORE_STATE}={serial} (status.stateBackups)",
    )


def retry(subject: Subject) -> RecoveryOption:
    """Return the option that runs a failed Job again without waiting for its backoff."""
    command = f"captf retry {subject.kind.lower()} {subject.name} -n {subject.namespace}"
    return RecoveryOption("retry now, after you have fixed the cause", (command,), "retry")


def shrink() -> RecoveryOption:
    """Return the recovery option that tells a user to shrink a state that is too large to read. It has no command."""
    purpose = (
        "save the state with terraform state pull and make it smaller with terraform state rm (see "
        "docs/state-storage.md); do not replace it with a backup, which may list fewer resources"
    )
    return RecoveryOption(purpose, name="shrink")


def confirm(subject: Subject, job: str) -> RecoveryOption:
    """Return the option that confirms that an apply Job with an unknown outcome left no untracked resources."""
    command = subject.command("annotate", f"{keys.CONFIRM_NO_RESOURCES}={job} --overwrite")
    purpose = (
        f"confirm that Job {job} left no untracked resources, after you have checked at the cloud provider"
    )
    return RecoveryOption(
        purpose, (command,), "confirm", f"{keys.CONFIRM_NO_RESOURCES}={job} (check the cloud first)"
    )


def include_in_move(subject: Subject) -> RecoveryOption:
    """Return the option that makes the next `clusterctl move` include a left-behind object and its Secrets."""
    change = {"ownerReferences": None, "labels": {MOVE_HIERARCHY: ""}}
    command = subject.command(
        "patch", f"--type merge -p '{dumps({'metadata': change}, separators=(',', ':'))}'"
    )
    purpose = "include the object and its state in another clusterctl move, if its cluster was moved"
    return RecoveryOption(purpose, (command,), "move")


def release(subject: Subject) -> RecoveryOption:
    """Return the option that retains the state of a TerraformCluster whose machines keep running.

    Retain waits for the machines. An externally managed object is retained without that wait.
    """
    command = subject.command("annotate", f"{keys.MANAGED_BY}=captf --overwrite")
    return RecoveryOption("keep the cluster running, and retain the state for a new object", (command,))


def delete_unowned(subject: Subject, dependents: Sequence[Dependent]) -> RecoveryOption:
    """Return the option that deletes the machines and pools of a cluster that have no Machine or MachinePool."""
    commands = (
        kubectl("delete", one.kind.lower(), subject.namespace, one.name, "--wait=false") for one in dependents
    )
    return RecoveryOption("delete the objects that have no owner, with their infrastructure", tuple(commands))


def destroy(subject: Subject) -> RecoveryOption:
    """Return the option that destroys the infrastructure although the deletion looks like a side effect."""
    command = subject.command("annotate", f"{keys.DESTROY_INFRASTRUCTURE}={subject.uid} --overwrite")
    return RecoveryOption(
        "destroy the infrastructure, if no running cluster uses it",
        (command,),
        "destroy",
        f"{keys.DESTROY_INFRASTRUCTURE}={subject.uid} (if unused)",
    )


def destroy_despite_missing(subject: Subject) -> RecoveryOption:
    """Return the option that runs a destroy although it cannot find some resources of the state."""
    purpose = "continue the destroy, if you have checked that the missing resources no longer exist"
    setting = f"{keys.DESTROY_INFRASTRUCTURE}={subject.uid}{keys.ALLOW_MISSING}"
    command = subject.command("annotate", f"{setting} --overwrite")
    return RecoveryOption(purpose, (command,), "destroy", f"{setting} (if they are deleted)")


def rescue(subject: Subject) -> RecoveryOption:
    """Return the option that runs the destroy in another namespace, because no Job can start in a terminating one."""
    purpose = "destroy the infrastructure of all objects in this namespace from another namespace"
    return RecoveryOption(purpose, (_rescue_command(subject),), "rescue")


def rescue_and_retain(subject: Subject) -> RecoveryOption:
    """Return the option that retains the state in another namespace, because a terminating one deletes it."""
    purpose = (
        "keep the infrastructure and retain its state in another namespace with spec.deletionPolicy: Retain"
    )
    return RecoveryOption(
        purpose,
        (f"{_rescue_command(subject)} --retain",),
        "rescue-retain",
        f"{_RETAIN} with captf rescue --retain",
    )


def _rescue_command(subject: Subject) -> str:
    other = f"{subject.namespace[:56]}-rescue"  # A namespace name has at most 63 characters.
    # The command stays valid when it is repeated after an interrupted rescue.
    create = f"kubectl create namespace {other} --dry-run=client -o yaml | kubectl apply -f -"
    return f"{create} && captf rescue {subject.namespace} --to {other}"


def discard(subject: Subject) -> RecoveryOption:
    """Return the recovery option that abandons the infrastructure of an object whose deletion policy is Retain.

    To abandon is to delete the state without a destroy. The command also changes the policy, because Retain takes
    precedence over abandon.
    """
    patch = {
        "metadata": {"annotations": {keys.ABANDON_INFRASTRUCTURE: subject.uid}},
        "spec": {"deletionPolicy": "Destroy"},
    }
    command = subject.command("patch", f"--type merge -p '{dumps(patch, separators=(',', ':'))}'")
    purpose = "delete the state and leave the infrastructure running and untracked"
    return RecoveryOption(purpose, (command,), "discard")


def summarize(options: Sequence[RecoveryOption]) -> str:
    """Return the sentence of a condition message that names the settings of the options, or "" if there are none."""
    *others, last = [option.setting for option in options if option.setting] or [""]
    return last and f"Recovery options: set {' or '.join(filter(None, (', '.join(others), last)))}."


def keep_state(facts: Facts) -> RecoveryOption:
    """Return the recovery option that finishes a deletion without a destroy and keeps the Terraform state.

    It sets `deletionPolicy: Retain`. In a terminating namespace it also moves the object with `captf rescue`.
    """
    return rescue_and_retain(facts.subject) if facts.retain_loses_state else retain(facts.subject)


def without_destroy(facts: Facts, *, abandonable: bool = True) -> tuple[RecoveryOption, ...]:
    """Return the options that finish the deletion without a destroy."""
    return (abandon(facts.subject), keep_state(facts)) if abandonable else (keep_state(facts),)


def for_hold(facts: Facts, hold: Hold) -> tuple[RecoveryOption, ...]:
    """Return the recovery options for a deletion that waits because the state is lost, unreadable or incomplete.

    An apply with an unknown outcome has no backup to restore.
    """
    if hold.too_large:
        return (shrink(), keep_state(facts), abandon(facts.subject))
    first = confirm(facts.subject, hold.job) if hold.job else restore(facts.subject)
    return (first, *without_destroy(facts))


def for_side_effect(facts: Facts, side_effect: SideEffect) -> tuple[RecoveryOption, ...]:
    """Return the options for a deletion that a move, a restore or an uninstall caused, the safest option first."""
    # The infrastructure is probably in use, so the condition names few of the options that give it up.
    # An abandon does not skip the wait for a cluster's machines and pools.
    untracked = () if facts.dependents else (replace(abandon(facts.subject), setting=""),)
    if side_effect.reason == reasons.LEFT_BEHIND:
        return (include_in_move(facts.subject), keep_state(facts), destroy(facts.subject), *untracked)
    return (keep_state(facts), replace(destroy(facts.subject), setting=""), *untracked)


def for_live_hold(evidence: Evidence, hold: Hold) -> tuple[RecoveryOption, ...]:
    """Return the options of an object that is not being deleted and whose state is lost, unreadable or incomplete."""
    if hold.job or hold.too_large:
        return (confirm(evidence.owner, hold.job) if hold.job else shrink(),)
    if not hold.annotation:
        return (restore(evidence.owner),)
    purpose = "start fresh with a first apply, only if none of the infrastructure exists"
    if hold.annotation == ACCEPT_STATE:
        purpose = "accept this state, only if it lists all resources that exist"
    return restore(evidence.owner), RecoveryOption(purpose, (evidence.override_command(hold),))


def for_retained_state(subject: Subject, retaining_uid: str) -> tuple[RecoveryOption, ...]:
    """Return the options of a new object that finds the state of an earlier one. Its UID is "" if it is unknown."""
    command = subject.command("patch", """--type merge -p '{"spec":{"adoptRetainedState":true}}'""")
    purpose = "manage that infrastructure with this object"
    adopt = RecoveryOption(purpose, (command,), "adopt", "spec.adoptRetainedState: true")
    if not retaining_uid:
        return (adopt,)
    command = f"kubectl delete secrets -n {subject.namespace} -l {RETAINED_FROM_UID}={retaining_uid}"
    purpose = (
        f"delete the retained state and leave that infrastructure unmanaged (remove the finalizer {STATE_PROTECTION} "
        "from any Secret that remains)"
    )
    return adopt, RecoveryOption(purpose, (command,))
