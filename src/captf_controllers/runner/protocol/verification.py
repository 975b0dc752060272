"""The manager's request and the Job's report about missing resources and credentials."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

#: The file of the per-run Secret with the `VerificationRequest`.
REQUEST_FILE = "verify.json"
#: In `VerificationRequest.tested`, this key stands for each provider that has no entry of its own.
OTHER_PROVIDERS = "*"
#: The only entry of `VerificationRequest.changed` if the earlier settings are lost.
UNKNOWN_SETTINGS = "unknown"
#: The name of the credentials in a list of changed settings for users.
CREDENTIALS = "credentials"


@dataclass(frozen=True, slots=True)
class VerificationRequest:
    """The manager's facts for one Job. The default verifies nothing.

    A *machine* is a TerraformMachine or a pool's member, by its name.
    """

    #: The salt for the hashes of the settings and of the pod's credentials. It never leaves Secrets.
    salt: str = ""
    #: The manager's time when it created the Job.
    now: str = ""
    has_resources: bool = False
    #: Whether the module runs Nodes. A TerraformCluster's module does not.
    has_instances: bool = False
    #: The name of a TerraformMachine, or the start of the names of a pool's members. At most one is set.
    machine: str = ""
    member_prefix: str = ""

    #: The settings that differ from those that last found the resources. If any do, `settings` has the new hashes.
    changed: Sequence[str] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    #: The hash of the identity and the Job environment, and their tested credentials as a salt and a hash, by provider.
    source: str = ""
    tested: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    #: The environment variables whose values come from Secrets and ConfigMaps. They count as credentials.
    variables: Sequence[str] = ()
    #: Whether an apply with untested credentials offers its plan for approval.
    offers_plan: bool = False

    #: The machines whose Node is Ready.
    ready: Sequence[str] = ()
    #: The machines that may be in use, and whose missing resources an apply would create again.
    in_use: Sequence[str] = ()
    #: The `digest` of each entry that the manager has released, and of each that waits for a person.
    released: Sequence[str] = ()
    asked: Sequence[str] = ()
    #: The addresses that a failed refresh has not read, and that the Job's note names.
    noted: Sequence[str] = ()
    #: Whether a user has released everything that a destroy misses.
    allow_missing: bool = False
    #: Whether the state comes from `captf restore`, and no check or apply has succeeded since.
    is_restored: bool = False

    #: Whether the outputs follow from the stored resources. A failed apply stores planned ones.
    outputs_current: bool = False
    #: Whether a check runs the tag, because the pinned digest cannot be pulled.
    is_fallback: bool = False
    #: The value of the `runner.plan.ended_vms.Keep` for an apply.
    keep: str = ""


class StopCause(StrEnum):
    """Why a Job has stopped before it changed a resource."""

    #: It misses a resource that is not released, or the VM of a Ready Node.
    MISSING = "missing"
    #: A resource has another name.
    RENAMED = "renamed"
    #: Its settings are not those that last found the resources.
    SETTINGS = "settings"
    #: Its credentials are not tested.
    CREDENTIALS = "credentials"
    #: Its refresh has failed, and no note names the unread resources yet.
    UNREAD = "unread"


@dataclass(frozen=True)
class VerificationReport:
    """A Job's findings about its credentials and its resources. The missing resources are listed in the state."""

    #: The hash of the pod's credentials, with the request's salt.
    credentials: str = ""
    #: The keys of the request's `tested` that have these credentials.
    matched: tuple[str, ...] = ()
    #: The providers for which the Job has tested its credentials, and those for which it needs a test.
    tested: tuple[str, ...] = ()
    untested: tuple[str, ...] = ()
    #: The providers of which the state has a resource to find. They are known once the Job has read the state.
    providers: tuple[str, ...] = ()
    knows_providers: bool = False

    stop: StopCause | None = None
    #: The resources that the Job has missed or dropped, as text for users.
    not_found: str = ""
    #: Whether the Job has confirmed an entry.
    has_new_miss: bool = False
    #: Whether a destroy has deleted resources that its failed refresh did not read.
    has_unread: bool = False
    #: Whether the Job has found a resource, and has missed none that is unconfirmed.
    has_found_resources: bool = False
    #: Whether the Job has looked for every resource, has had no doubt about a miss, and has stored its list.
    is_complete: bool = False

    @property
    def has_found_all(self) -> bool:
        return not (self.not_found or self.has_unread)
