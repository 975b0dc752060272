"""Causes refine the reason of a condition. They are stored in `status.conditionFacts` and select the advice."""

from typing import Final

# StateReadable
DAMAGED: Final = "Damaged"
TOO_LARGE: Final = "TooLarge"
TOO_MANY_OUTPUTS: Final = "TooManyOutputs"
OUTDATED: Final = "Outdated"
#: An annotation is the only evidence that the object has applied.
ANNOTATION_ONLY: Final = "AnnotationOnly"
#: The state is not the one that `captf state destroy` has shown.
NOT_CONFIRMED: Final = "NotConfirmed"

# DestructivePlanBlocked
#: The plan deletes, replaces or forgets VMs that may be in use.
ENDS_VMS: Final = "EndsVMs"
#: The plan creates resources with credentials that may select another account.
UNTESTED_CREDENTIALS: Final = "UntestedCredentials"

# OutputsValid and Deleting
#: Another machine of the cluster has the same instance.
SHARED_INSTANCE: Final = "SharedInstance"

# MemberNotReady
#: A member does not work or cannot be removed, and only a user can change that.
NOT_REPLACED: Final = "NotReplaced"

# Missing resources and untested credentials. `missing.explanation` chooses among these.
#: Other objects are testing new credentials for a Job.
AWAITING_TEST: Final = "AwaitingCredentialTest"
#: A missing resource counts as deleted after a wait of some minutes.
AWAITING_RELEASE: Final = "AwaitingRelease"
#: A MachineHealthCheck replaces a machine that misses resources, and whose Node is down.
AWAITING_REPLACEMENT: Final = "AwaitingReplacement"
#: An apply would create a missing resource again for a Machine that may be in use.
MAY_BE_IN_USE: Final = "MayBeInUse"
#: The Job may have looked in another account or region.
RESOURCES_MISSING: Final = "ResourcesMissing"
#: A missing VM may run on another host.
MOVED: Final = "Moved"
#: A resource has another name, and nothing shows whether it is still the object's own.
RENAMED: Final = "Renamed"
#: The causes for which the table of `missing.release` says Wait, those for which it says Ask, and both.
ENDS_BY_ITSELF: Final = frozenset({AWAITING_TEST, AWAITING_RELEASE, AWAITING_REPLACEMENT})
ASKS_PERSON: Final = frozenset({MAY_BE_IN_USE, RESOURCES_MISSING, MOVED, RENAMED})
OF_MISSING: Final = ENDS_BY_ITSELF | ASKS_PERSON

# A failed destroy
#: The module fails before a VM is refreshed, so the state may not list the volumes that are attached to it.
NOT_REFRESHED: Final = "NotRefreshed"
WOULD_FORGET: Final = "WouldForget"
PREVENT_DESTROY: Final = "PreventDestroy"
PROTECTED: Final = "DeletionProtection"
INIT_FAILED: Final = "InitFailed"
#: The failed Job was deleted before the status reported it.
UNKNOWN_FAILURE: Final = "UnknownFailure"

# Deleting, in addition to the reasons of blockers and side effects
#: Kubernetes rejects the Job, or an object that it needs.
NAMESPACE_TERMINATING: Final = "NamespaceTerminating"
NO_CREDENTIALS: Final = "WaitingForCredentials"
#: Retain would lose the state with the terminating namespace.
AWAITING_RESCUE: Final = "AwaitingRescue"
#: The destroy would delete a resource that a user wanted to remove from the state.
STALE_EDIT: Final = "StaleEdit"
#: A pool's member may have a VM that the state does not list.
UNANSWERED_CREATION: Final = "UnansweredCreation"
NOT_STARTED: Final = "NotStarted"
STEP_REJECTED: Final = "StepRefused"

# WaitingForDrain
#: The drain of a pool's member has lasted so long that it needs a person.
DRAIN_BLOCKED: Final = "DrainBlocked"

# Only `captf why` observes this, so it is never stored
#: The machine belongs to a control plane that cannot replace it.
IRREPLACEABLE: Final = "Irreplaceable"

#: Takes the place of a reason in `captf top` and in the alert, because only the Machine has a condition for it.
NODE_UNHEALTHY: Final = "NodeUnhealthy"
#: Takes the place of a reason in the alert, because the state has no object that could have a condition.
STATE_ORPHANED: Final = "StateOrphaned"
