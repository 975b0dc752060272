"""Runs the Jobs of one object with real Terraform, and plays the manager's part of the rule for missing resources."""

from __future__ import annotations

import json
import shutil
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from tests.support.fake_runtime import RunnerResult
from tests.system.module_image import ModuleImage

from captf_controllers.missing.release import Facts, decide
from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.states import list_in
from captf_controllers.runner.missing.verification import read_verification
from captf_controllers.runner.plan.refresh_result import addresses_in
from captf_controllers.runner.protocol.verification import OTHER_PROVIDERS, REQUEST_FILE, VerificationRequest
from captf_runtime.objects import format_time

START = datetime(2027, 1, 2, 3, 4, 5, tzinfo=UTC)
MACHINE = "web"
_SALT = "s"
_NO_STATE = {"version": 4, "resources": []}


class ManagedImage(ModuleImage):
    """An image whose Jobs get a `VerificationRequest`, in which the real table has released the listed entries.

    Attributes:
        now: the manager's clock.
        node_down_since: when the Nodes that a request does not list as `ready` were last alive.
        tested: the cluster's tested credentials. Those of the first Job count as tested, as in a new cluster.
        request: fields of every request.
    """

    def __init__(self, directory: Path, role: str = "cluster", runtime: Path | None = None) -> None:
        super().__init__(directory, role, runtime)
        self.now = self.node_down_since = START
        self.tested: dict[str, tuple[str, str]] = {}
        self.request: dict[str, Any] = {"has_instances": role != "cluster"}
        if role == "machine":
            self.request["machine"] = MACHINE

    def copy_state_of(self, original: ManagedImage) -> None:
        shutil.copy(original.state_file, self.state_file)
        self.tested = dict(original.tested)

    def wait(self, minutes: int) -> None:
        self.now += timedelta(minutes=minutes)

    def state(self) -> dict[str, Any]:
        return json.loads(self.state_file.read_bytes()) if self.state_file.exists() else _NO_STATE

    def listed(self) -> MissingList:
        return list_in(self.state())

    def missing(self) -> list[str]:
        """Return the address of each entry in the state."""
        return [entry.address for entry in self.listed().entries]

    def job(self, op: str, *flags: str, **fields: Any) -> RunnerResult:
        """Run a Job whose request has these fields, and store the credentials that it has tested."""
        self.write_request(op, **fields)
        lineage = [self.existing_state()] if self.state_file.exists() else []
        ran = self.run(op, *lineage, *flags)
        if report := ran.result["verification"]:
            self.tested |= dict.fromkeys(report["tested"], (_SALT, report["credentials"]))
        return ran

    def write_request(self, op: str, **fields: Any) -> None:
        if not self.tested:
            self._write(VerificationRequest(salt=_SALT))
            credentials = read_verification(self.config, self.config, self.environ).credentials
            self.tested = {OTHER_PROVIDERS: (_SALT, credentials)}
        fields = {"has_resources": bool(addresses_in(self.state())), **self.request, **fields}
        listed = self.listed() if op not in ("refresh", "drift") else MissingList()
        verdicts = {one.digest: decide(one, self._facts(one, op, fields), self.now) for one in listed.entries}
        usual = {
            "salt": _SALT,
            "now": format_time(self.now),
            "tested": self.tested,
            "offers_plan": True,
            "released": [digest for digest, verdict in verdicts.items() if verdict.is_released],
            "asked": [digest for digest, verdict in verdicts.items() if verdict.needs_person],
            "noted": listed.unread if op == "destroy" else (),
        }
        self._write(VerificationRequest(**usual | fields))

    def _facts(self, entry: Entry, op: str, fields: dict[str, Any]) -> Facts:
        alive_until = self.now if entry.machine in fields.get("ready", ()) else self.node_down_since
        return Facts(
            is_allowed=fields.get("allow_missing", False),
            is_in_use=entry.machine in fields.get("in_use", ()),
            is_destroyed_with_cluster=op == "destroy" and self.role == "cluster",
            alive_until=alive_until if entry.machine else None,
        )

    def _write(self, request: VerificationRequest) -> None:
        (self.config / REQUEST_FILE).write_text(json.dumps(asdict(request)))
