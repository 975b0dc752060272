"""Runs a pool with Machines against a simulated cloud whose zones can be full, in virtual time.

The Jobs behave like Terraform and OpenTofu. If a creation fails, the other changes are still made, but the
outputs keep their old values. If only a deletion fails, the outputs are written.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable
from dataclasses import replace
from hashlib import sha256
from typing import Any, Literal

from tests.support import state_secrets
from tests.support.deletion_case import credentials_of
from tests.support.environment import TEAM, Harness, Outcome
from tests.support.pool_machines import NAME, POOL, MemberPool, pool_outputs

from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.kinds import MACHINE
from captf_controllers.capi.node_health import is_node_ready
from captf_controllers.json_paths import at
from captf_controllers.runner.missing.judgement import Judgement, judge, report_after_apply, with_creations
from captf_controllers.runner.missing.states import after_check, after_partial_apply, with_list
from captf_controllers.runner.missing.verification import PodCredentials, Verification
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.summary import NO_CHANGES
from captf_controllers.runner.protocol.result import ResourceError
from captf_controllers.runner.protocol.verification import REQUEST_FILE, VerificationRequest
from captf_runtime.objects import SECRET, Object, annotations_of, format_time, is_deleting, name_of

#: "rejected" leaves no resource, "tainted" leaves one, and "plan" stops the run before any change and names no address.
Failure = Literal["rejected", "tainted", "plan"]
NO_CAPACITY = "the zone has no capacity"
#: A valid key of another cloud account.
WRONG_KEY = "other-account"
#: The value of the variable `os` with which an instance is created, but its Node never joins.
BROKEN_OS = "broken"
_DRAINED = "True/WaitingForInfrastructureDeletion"
PROVIDER = "example/cloud"


def address(member: str) -> str:
    return f'module.role.server.member["{member}"]'


class CloudPool(MemberPool):
    """A `MemberPool` whose module and Cluster API controllers act on every `tick`."""

    def __init__(self, harness: Harness, failure: Failure = "rejected") -> None:
        super().__init__(harness)
        self.failure = failure
        #: Whether each failed creation counts as a request without a response.
        self.loses_responses = False
        self.full_zones: set[str] = set()
        #: The members whose instances cannot be created, and those whose instances cannot be destroyed.
        self.broken: set[str] = set()
        self.protected: set[str] = set()
        #: Whether each apply fails for a resource on which no member and no output depends.
        self.has_broken_record = False
        #: The settings of each running instance by member, in the order of creation.
        self.servers: dict[str, Object] = {}
        #: The variable `os` with which each instance was created.
        self.os: dict[str, str | None] = {}
        self.destroyed: list[str] = []
        self.applies = 0
        #: The members for which the cloud falsely responds "not found".
        self.hidden: set[str] = set()
        #: The members whose Node stays Ready without an instance.
        self.stale_nodes: set[str] = set()
        #: The names of the instances that were restored under another name, by member.
        self.new_names: dict[str, str] = {}
        #: The members whose instance was deleted, and whose ID belongs to another VM now.
        self.reused_ids: set[str] = set()
        self._in_state: set[str] = set()
        self._outputs: Object = {}
        self._verification = Verification()
        self._judgement = Judgement()
        self._state: Object = {"version": 4, "resources": []}
        self._tainted: set[str] = set()

    def start(self, replicas: int, zones: str, *, fields: Object | None = None, **template: Any) -> None:
        """Create the pool, with more `fields` in its spec. Each letter of `zones` is a failure domain."""
        self.harness.cached_setup("a cluster", self.harness.ensure_cluster)
        self.harness.add(POOL, NAME, machinePoolMachines=True, **(fields or {}))
        spec = {"version": "v1.33.0", **template}
        self.change(replicas=replicas, failureDomains=list(zones), template={"spec": spec})
        self.settle()

    def tick(self, seconds: float = 1) -> None:
        """Let the controller, Cluster API and the running Job each take one step, and then let time pass."""
        self.harness.reconcile(POOL, NAME)
        self._run_cluster_api()
        self.harness.advance(1)
        if active := self.harness.get(POOL, NAME)["status"].get("activeJob"):
            job, operation = self.harness.running_job(NAME), active["operation"]
            if observation := self._verify(job, operation):
                self._apply(job) if operation == "apply" else self._refresh(job, observation)
        else:
            self.harness.advance(seconds)

    def run(self, ticks: int, seconds: float = 1) -> None:
        for _ in range(ticks):
            self.tick(seconds)

    def run_until_ready(self, ticks: int = 40, seconds: float = 61) -> None:
        for _ in range(ticks):
            self.tick(seconds)
            if self.condition()[0] == "True/MembersReady" and self.servers.keys() == self.machines().keys():
                return
        raise AssertionError(f"the pool did not converge: {self.condition()}")

    def zones(self) -> str:
        """Return the sorted failure domains of the running instances."""
        return "".join(sorted(one["failure_domain"] for one in self.servers.values()))

    def published(self) -> set[str]:
        """Return the members in `spec.providerIDList`."""
        listed = self.harness.get(POOL, NAME)["spec"].get("providerIDList", ())
        return {one.removeprefix("noop:///") for one in listed}

    def failing(self) -> list[str]:
        return [name for name, one in self.members().items() if "failure" in one.get("status", {})]

    # The module

    def _verify(self, job: Object, operation: str) -> RefreshResult | None:
        """Make the runner's check for missing resources. Return None if it has ended the Job."""
        key = self._read_secret(credentials_of(job))["TOKEN"]
        request = json.loads(self._read_secret(names.per_run_secret(name_of(job)))[REQUEST_FILE])
        credentials = PodCredentials({"TOKEN": key.encode()}, {"TOKEN": key}, (), {})
        self._verification = check = Verification.of(VerificationRequest(**request), credentials)
        visible = (
            set() if key == WRONG_KEY else self._in_state & {*self.servers, *self._tainted} - self.hidden
        )
        visible |= self._in_state & self.reused_ids
        outputs = pool_outputs(
            name for name in self.inputs()["captf_members"] if name in visible - self._tainted
        )
        observation = RefreshResult.of(self._state, self._document(visible, outputs)).with_outputs(NO_CHANGES)
        judgement = judge(check, observation, operation)
        if operation == "apply" and self.inputs()["captf_members"].keys() - visible - judgement.left_out:
            judgement = with_creations(check, judgement, [PROVIDER])
        self._judgement = judgement
        if judgement.must_store:
            assert judgement.spared <= set(map(address, self.reused_ids)), "a Job removed a running instance"
            self._write_state(with_list(self._state, judgement.listed, without=judgement.spared))
            self._in_state = {name for name in self._in_state if address(name) not in judgement.spared}
        if (stop := judgement.stop) is None:
            may_harm = operation == "apply" or self._in_state & self.servers.keys()
            assert key != WRONG_KEY or not may_harm, "a Job acted in another account"
            assert operation != "apply" or self.hidden <= judgement.left_out, (
                "an apply lost a running instance"
            )
            return observation
        plan = {
            "hash": "p2:" + sha256(repr(stop).encode()).hexdigest(),
            **dict.fromkeys(("create", "missing"), len(stop.addresses)),
            "untested": judgement.untested_creations,
            "resources": [f"{one} (missing)" for one in stop.addresses],
            "changed_settings": ", ".join(check.request.changed),
        }
        offered = plan if stop.offers_plan else None
        self._finish(job, "blocked", steps=("init", "plan"), tail=stop.message, plan=offered)
        return None

    def _read_secret(self, name: str) -> dict[str, str]:
        data = self.harness.reader.get(SECRET, name, TEAM)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def _finish(self, job: Object, outcome: Outcome = "succeeded", **result: Any) -> None:
        report = replace(self._judgement.report, not_found=", ".join(self._judgement.missed))
        self.harness.finish_job(job, outcome, verification=report, **result)

    def _apply(self, job: Object) -> None:
        wanted = self.inputs()["captf_members"]
        self.applies += 1
        left_out = self._judgement.left_out
        new = [name for name in wanted if name not in self.servers and name not in left_out]
        failed = [
            name for name in new if name in self.broken or wanted[name]["failure_domain"] in self.full_zones
        ]
        if failed and self.failure == "plan":
            self._finish(job, "failed", tail=NO_CAPACITY, steps=("init", "validate", "plan"))
            return
        stuck = (self.servers.keys() - wanted) & self.protected
        for name in sorted(self.servers.keys() - wanted - stuck):
            del self.servers[name]
            self.destroyed.append(name)
        self.servers |= {name: wanted[name] for name in new if name not in failed}
        self.os |= {name: self.inputs().get("os") for name in new if name not in failed}
        self._rejoin(name for name in new if name not in failed)
        self._tainted = set(failed if self.failure == "tainted" else ())
        self._in_state = {*self.servers, *self._tainted, *left_out}
        if not failed:
            self._outputs = pool_outputs(wanted)
        errors = [ResourceError(address(name), NO_CAPACITY) for name in failed]
        errors += (ResourceError(address(name), "the server is protected") for name in stuck)
        if self.has_broken_record:
            errors.append(ResourceError("module.role.record.pool", "the name is taken"))
        outcome: Any = "failed" if errors else "succeeded"
        tail = errors[0].summary if errors else ""
        report = report_after_apply(self._verification, self._judgement, [PROVIDER] if self._in_state else [])
        self._judgement = replace(self._judgement, report=report)
        self._finish(job, outcome, tail=tail, errors=tuple(errors[:10]), state=self._outputs)
        if failed and self.loses_responses:
            now = format_time(self.harness.clock.now())
            self.harness.record_progress(job, since=now, ended=True, unanswered=failed)
        state = self._document(self._in_state - left_out, self._outputs)
        if left_out:  # A plan with targets keeps the other resources as they are.
            stored = RefreshResult.of(self._state, self._state)
            state["resources"] = stored.put_back(state, list(map(address, left_out)))
        self._write_state(after_partial_apply(state, self._judgement.listed, left_out) or state)

    def _refresh(self, job: Object, observation: RefreshResult) -> None:
        self._outputs = {name: output["value"] for name, output in observation.after["outputs"].items()}
        self._finish(job)
        missing = after_check(observation, self._judgement.listed, has_ready_node=False)
        self._write_state((missing or self._state) if observation.not_found else dict(observation.after))

    def _document(self, members: Iterable[str], outputs: Object) -> Object:
        state = json.loads(state_secrets.document(outputs=outputs))
        for resource in state["resources"]:
            resource["provider"] = 'provider["terraform.io/builtin/terraform"]'
        instances = [
            {"index_key": name, "attributes": {"name": self.new_names.get(name, name)}}
            for name in sorted(members)
        ]
        if instances:
            resource = {"module": "module.role", "mode": "managed", "type": "server", "name": "member"}
            resource["provider"] = f'provider["example.com/{PROVIDER}"]'
            state["resources"].append(resource | {"instances": instances})
        return state

    def _write_state(self, state: Object) -> None:
        self._state = state = state | {"serial": self.harness.serial(POOL, NAME) + 1}
        self.harness.write_state(POOL, NAME, payload=state_secrets.payload(json.dumps(state).encode()))

    # Cluster API

    def _run_cluster_api(self) -> None:
        self.create_machines()
        members = self.members()
        for name, machine in self.machines().items():
            known = {one["type"] for one in machine.get("status", {}).get("conditions", ())}
            provider_id = at(members.get(name), "spec", "providerID")
            if provider_id and provider_id != machine["spec"].get("providerID"):
                self.client.patch(MACHINE, name, {"spec": {"providerID": provider_id}}, TEAM)
            if is_deleting(machine):
                if name not in members:
                    self.remove_machine(name)
                elif "Deleting" not in known:
                    self.finish_drain(name)
                    if name in self.servers:
                        self.set_conditions(name, Deleting=_DRAINED, NodeReady="True/NodeReady")
                elif name not in self.servers and is_node_ready(machine):
                    self.set_conditions(name, Deleting=_DRAINED, NodeReady="Unknown/NodeReadyUnknown")
            elif keys.REMEDIATE_MACHINE in annotations_of(machine):
                if "OwnerRemediated" not in known:
                    self.set_conditions(
                        name, HealthCheckSucceeded="False/Marked", OwnerRemediated="False/Wait"
                    )
            elif name in self.servers and members[name]["spec"].get("providerID") and not known:
                if self.os.get(name) != BROKEN_OS:
                    self.join(name)
            elif name not in {*self.servers, *self.stale_nodes} and is_node_ready(machine):
                self.set_conditions(name, NodeReady="Unknown/NodeReadyUnknown")

    def _rejoin(self, created: Iterable[str]) -> None:
        """Make the dead Node of a member Ready if an apply has created its instance again."""
        machines = self.machines()
        for name in machines.keys() & created:
            conditions = machines[name].get("status", {}).get("conditions", ())
            if [one["type"] for one in conditions] == ["NodeReady"]:
                self.set_conditions(name, NodeReady="True/NodeReady")

    def exempt(self, name: str) -> None:
        """Exempt a Machine from health checks, so that the pool keeps the member even if its VM is lost."""
        self.client.patch(MACHINE, name, {"metadata": {"annotations": {keys.SKIP_REMEDIATION: ""}}}, TEAM)

    def delete_machine(self, name: str) -> None:
        self.client.delete(MACHINE, name, TEAM, propagation_policy="Background")
