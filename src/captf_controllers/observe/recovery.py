"""The actions that a user can take to unblock an object. Conditions and ``captf why`` offer the same options."""

from __future__ import annotations

from json import dumps
from typing import Literal

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons
from captf_controllers.api.labels import MOVE_HIERARCHY
from captf_controllers.observe.evidence import Facts, Subject
from captf_controllers.observe.holds import Hold
from captf_controllers.observe.side_effects import SideEffect

#: The placeholder in a restore command for the serial of the backup, which the user has to choose.
SERIAL = "<serial>"

OptionName = Literal[
    "", "retain", "abandon", "restore", "confirm", "destroy", "move", "rescue", "rescue-retain", "discard", "shrink",
    "retry",
]  # fmt: skip


class RecoveryOption(msgspec.Struct, frozen=True):
    """An action that a user can take to unblock an object or to investigate it.

    Attributes:
        purpose: what the action achieves, as a verb phrase such as "restore a state backup".
        commands: the shell commands to run, in order. Empty if no single command performs the action.
        name: identifies the options of this module to code. Options that only ``captf why`` offers have no name.
    """

    purpose: str
    commands: tuple[str, ...] = ()
    name: OptionName = ""

    @property
    def phrase(self) -> str:
        """The option as an instruction for a condition message, with its commands in parentheses."""
        return f"{self.purpose} ({' && '.join(self.commands)})" if self.commands else self.purpose


def retain(subject: Subject) -> RecoveryOption:
    """Return the option that removes the finalizer without a destroy and keeps the state for adoption."""
    command = subject.command("patch", """--type merge -p '{"spec":{"deletionPolicy":"Retain"}}'""")
    purpose = "skip the destroy and keep the state for a later object with spec.deletionPolicy: Retain"
    return RecoveryOption(purpose, (command,), "retain")


def abandon(subject: Subject) -> RecoveryOption:
    """Return the option that removes the finalizer without a destroy and deletes the state."""
    command = subject.command("annotate", f"{keys.ABANDON_INFRASTRUCTURE}={subject.uid} --overwrite")
    return RecoveryOption(
        "abandon the infrastructure and leave it running and untracked", (command,), "abandon"
    )


def restore(subject: Subject, serial: str = SERIAL) -> RecoveryOption:
    """Return the option that restores the state from the backup with the given serial."""
    command = subject.command("annotate", f"{keys.RESTORE_STATE}={serial} --overwrite")
    return RecoveryOption("restore a backup that is listed in status.stateBackups", (command,), "restore")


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
    return RecoveryOption(purpose, (command,), "confirm")


def include_in_move(subject: Subject) -> RecoveryOption:
    """Return the option that makes the next `clusterctl move` include a left-behind object and its Secrets."""
    change = {"ownerReferences": None, "labels": {MOVE_HIERARCHY: ""}}
    command = subject.command(
        "patch", f"--type merge -p '{dumps({'metadata': change}, separators=(',', ':'))}'"
    )
    purpose = "include the object and its state in another clusterctl move, if its cluster was moved"
    return RecoveryOption(purpose, (command,), "move")


def destroy(subject: Subject) -> RecoveryOption:
    """Return the option that destroys the infrastructure although the deletion looks like a side effect."""
    command = subject.command("annotate", f"{keys.DESTROY_INFRASTRUCTURE}={subject.uid} --overwrite")
    return RecoveryOption("destroy the infrastructure, if no running cluster uses it", (command,), "destroy")


def rescue(subject: Subject) -> RecoveryOption:
    """Return the option that runs the destroy in another namespace, because no Job can start in a terminating one."""
    purpose = "destroy the infrastructure of all objects in this namespace from another namespace"
    return RecoveryOption(purpose, (_rescue_command(subject),), "rescue")


def rescue_and_retain(subject: Subject) -> RecoveryOption:
    """Return the option that retains the state in another namespace, because a terminating one deletes it."""
    purpose = (
        "keep the infrastructure and retain its state in another namespace with spec.deletionPolicy: Retain"
    )
    return RecoveryOption(purpose, (f"{_rescue_command(subject)} --retain",), "rescue-retain")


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


def describe(*options: RecoveryOption) -> str:
    """Format options as the last sentence of a condition message, without the final period."""
    return "Recovery options: " + "; ".join(option.phrase for option in options)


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
    moved = (include_in_move(facts.subject),) if side_effect.reason == reasons.LEFT_BEHIND else ()
    # An abandon does not skip the wait for a cluster's machines and pools.
    untracked = () if facts.dependents else (abandon(facts.subject),)
    return (*moved, keep_state(facts), destroy(facts.subject), *untracked)
