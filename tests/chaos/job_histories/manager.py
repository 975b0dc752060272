"""What the manager remembers about one object, and the request that it builds for the next Job.

It imitates `verification.requests` and `reconcile.missing_tracking`, which need an API server, and keeps the real
`MissingRecord`. It has no restores and no pauses, and never accepts a new name because the Node has stayed Ready.
"""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

import msgspec
from tests.chaos.cloud import PROVIDER
from tests.chaos.job_histories.jobs import Job, Operation
from tests.chaos.job_histories.platform import START, Platform

from captf_controllers.api.annotations import SKIP_REMEDIATION
from captf_controllers.jobs.verification_report import VerificationReport
from captf_controllers.json_paths import list_at
from captf_controllers.ledger import stored_inputs
from captf_controllers.ledger.missing import MissingRecord
from captf_controllers.observe.exemptions import is_protected
from captf_controllers.runner.plan.missing import History, MissingResource, Stage, encode_history, resource_id
from captf_controllers.runner.plan.not_found_verification import Verification
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_controllers.runner.plan.verification_request import PodCredentials, parse_verification
from captf_controllers.verification.protocol import VerificationRequest
from captf_runtime.objects import Object

_SALT = "salt"


class Settings(NamedTuple):
    """The values of a Job. Each may select another account or region."""

    key: str = "first key"
    environment: str = "first environment"
    variable: str = "first variable"

    @property
    def credentials(self) -> PodCredentials:
        return PodCredentials({"TOKEN": self.key.encode()}, {"TOKEN": self.key}, (), {})


def listed_in(state: Object) -> list[str]:
    """Return the addresses that a state lists as missing."""
    return [*map(str, list_at(state, "outputs", MISSING_OUTPUT, "value", "addresses"))]


class Manager:
    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        self.witnessed = Settings()
        self.missing = MissingRecord("suffix")
        self.accepted: list[stored_inputs.TestedAccess] = []
        #: The start of the newest successful check.
        self.checked = START

    def accept(self, settings: Settings, group: datetime | None = None) -> None:
        """Record that a witness has found its resources. It is in the object's account unless it has a `group`."""
        fingerprint = settings.credentials.fingerprint(_SALT)
        access = stored_inputs.TestedAccess(settings.environment, _SALT, fingerprint, (PROVIDER,), group)
        self.accepted.append(access)

    def noted(self, state: Object) -> set[str]:
        """Return the `resource_id` of each resource in the note of an apply or a destroy."""
        unread = map(str, list_at(state, "outputs", MISSING_OUTPUT, "value", "unread"))
        return {*map(resource_id, (*listed_in(state), *unread)), *self.missing.items}

    def verification(self, op: Operation, settings: Settings, state: Object) -> Verification:
        """Imitate `requests._for_every_job`, and return what the pod reads from that request."""
        module, nodes = self.platform.module, self.platform.nodes
        changed = {
            "jobs": settings.environment != self.witnessed.environment,
            "variables.region": settings.variable != self.witnessed.variable,
        }
        ready = tuple(name for name, node in nodes.items() if node.is_ready or self.missing.has_moved)
        request = VerificationRequest(
            _SALT,
            {},
            credentials=self.witnessed.credentials.fingerprint(_SALT),
            changed=tuple(name for name in changed if changed[name]),
            accepted=tuple(one for one in self.accepted if one.source == settings.environment),
            ready=ready,
            exempt=tuple(name for name in nodes if name not in ready and self._is_protected(name, op)),
            history=encode_history(self._history(state)),
            noted=None if op == "refresh" else tuple(self.noted(state)),
            must_find_any=op == "destroy" and module.kind == "cluster",
        )
        return parse_verification(msgspec.json.decode(msgspec.json.encode(request)), settings.credentials)

    def record(self, job: Job, settings: Settings) -> None:
        """Imitate `results.values_witnessed`, `results.newly_accepted` and `missing_tracking._after_newest_job`."""
        report, now = msgspec.convert(job.report, VerificationReport), self.platform.now
        if job.succeeded and (job.op == "apply" or not report.unaccepted):
            self.witnessed = settings
        if report.witnessed:
            self.accept(settings)
        if job.succeeded and job.op == "refresh":
            self.checked = now
        if self.platform.module.kind != "machine":
            return
        if report.providers is None:
            if report.instance_flags:
                self.missing = self.missing.after_failed_refresh(report.instance_flags, now, now)
        elif report.may_be_from_another_account:
            self.missing = self.missing.after_unaccepted_job(report.instance_flags, now)
        else:
            if report.is_confirmed is False:
                self.missing = self.missing.with_unconfirmed(report.instance_flags)
            self.missing = self.missing.after_job(
                report.instance_flags, now, now, is_conclusive=report.is_conclusive
            )

    def observe(self, state: Object) -> None:
        """Imitate `missing_tracking.record_missing_of_state`, which every reconcile calls."""
        now, missing, listed = self.platform.now, self.missing, listed_in(state)
        if self.platform.module.kind == "pool":
            returned = {resource_id(name): since for name, since in self._returned_members().items()}
            self.missing = missing.with_returns(returned, self.checked) if listed else MissingRecord("suffix")
        elif self.platform.module.kind == "machine":
            (node,) = self.platform.nodes.values()
            missing = missing.including(map(resource_id, listed), self.checked, now)
            has_returned = missing.node_has_returned(node.ready_since)
            returned = dict.fromkeys(missing.items, node.ready_since) if has_returned else {}
            missing = missing.with_returns(returned, self.checked)
            self.missing = missing.with_node(is_ready=node.is_ready, observed_since=START, now=now)

    def _is_protected(self, member: str, op: Operation) -> bool:
        """Imitate `requests._exempt_members`. A destroy follows the deletion of the Machines."""
        module = self.platform.module
        metadata = {"annotations": {SKIP_REMEDIATION: ""} if module.is_exempt else {}}
        machine = {"metadata": metadata, "status": {"nodeRef": {"name": member}}}
        return op != "destroy" and is_protected(machine, has_disks=module.has_data)

    def _returned_members(self) -> dict[str, datetime]:
        nodes = self.platform.nodes.values()
        return {
            one.name: one.ready_since for one in nodes if one.ready_since and one.ready_since > self.checked
        }

    def _history(self, state: Object) -> History:
        """Imitate `JobFacts.history`."""
        if self.platform.module.kind == "machine":
            (node,) = self.platform.nodes.values()
            return self.missing.history(node.ready_since)
        history = {}
        for address in listed_in(state):
            member = self.platform.resources[address].key
            if member in self._returned_members():
                history[resource_id(address)] = MissingResource(Stage.MISSING, accepts_new_name=True)
            elif self.missing.node_was_back(resource_id(member)):
                history[resource_id(address)] = MissingResource(Stage.MISSING, node_was_back=True)
        return history
