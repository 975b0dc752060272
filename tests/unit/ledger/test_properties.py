"""Properties of the ledger over random histories of applies, with crashes and lost copies.

The real loader, transitions and writer run on Secrets in memory. As in a reconcile, Secrets are written at once and the
object's annotations at the end.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, combinations, count
from typing import Any, Literal, NamedTuple

from hypothesis import given
from hypothesis import strategies as st

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import IdentityRef
from captf_controllers.contract.rendering import Files
from captf_controllers.ledger import storage, transitions
from captf_controllers.ledger.access import Access, JobEnvironment
from captf_controllers.ledger.model import EverApplied, Ledger
from captf_controllers.ledger.unfinished import Progress, encode_progress
from captf_controllers.ledger.values import JobValues, Situation, SpecValues, choose_values
from captf_controllers.missing.settings import compare_settings
from captf_controllers.observe.holds import missing_state
from captf_controllers.state.parsing import State
from captf_runtime.client import Conflict, NotFound
from captf_runtime.objects import Kind, Object
from captf_runtime.testing.fake.objects import merge

OWNER = Owner("TerraformCluster", "team-a", "prod", "uid")
DURABLE = names.durable_inputs_secret(OWNER.kind, OWNER.name)
APPLIED = names.applied_inputs_secret(OWNER.kind, OWNER.name)
COPIES = ("status", "annotations", DURABLE, APPLIED)
BEGAN = "2026-09-25T12:00:00Z"

Transition = Callable[[Ledger], Ledger]


class Apply(NamedTuple):
    """One apply Job. `region` stands for all of its values. A blocked apply stops before it changes anything."""

    region: str
    outcome: Literal["succeeded", "failed", "interrupted", "blocked"]


histories = st.lists(
    st.builds(
        Apply, st.sampled_from("abc"), st.sampled_from(["succeeded", "failed", "interrupted", "blocked"])
    ),
    min_size=1,
    max_size=4,
)


def spec_for(region: str) -> SpecValues:
    access = Access(IdentityRef(name=region), JobEnvironment(region))
    return SpecValues(image=region, access=access, files=Files(region.encode(), b"{}"), inputs_hash=region)


def regions_in(values: JobValues) -> set[str]:
    access = values.access
    return {values.files.main.decode(), access.identity.name, access.environment.service_account_name}


class ManagerCrashed(Exception):
    pass


@dataclass
class Server:
    """The stored copies of one object. The manager crashes after its write with the number `crash_after`."""

    crash_after: int = 0
    writes: int = 0
    secrets: dict[str, Object] = field(default_factory=dict)
    obj: Object = field(default_factory=lambda: {"metadata": {"annotations": {}}})
    state: State | None = None

    def get(self, kind: Kind, name: str, namespace: str) -> Object:
        if name not in self.secrets:
            raise NotFound(name)
        return self.secrets[name]

    def create(self, kind: Kind, secret: Object, namespace: str) -> Object:
        assert secret["metadata"]["name"] not in self.secrets
        return self._put(secret)

    def patch(self, kind: Kind, name: str, patch: Object, namespace: str) -> Object:
        secret = self.get(kind, name, namespace)
        if patch["metadata"].get("resourceVersion") not in (None, secret["metadata"]["resourceVersion"]):
            raise Conflict(name)
        return self._put(merge(copy.deepcopy(secret), patch))

    def _put(self, secret: Object) -> Object:
        secret["metadata"]["resourceVersion"] = str(int(secret["metadata"].get("resourceVersion", 0)) + 1)
        self.secrets[secret["metadata"]["name"]] = secret
        self._count_write()
        return secret

    def _count_write(self) -> None:
        self.writes += 1
        if self.writes == self.crash_after:
            raise ManagerCrashed

    def load(self, owner: Owner = OWNER) -> Ledger:
        return storage.load(self, storage.from_object(owner, self.obj, state_checked=True))

    def reconcile(self, *steps: Transition) -> None:
        """Store the transitions in order. After a crash, a new manager repeats all of them."""
        with suppress(ManagerCrashed):
            return self._reconcile_once(steps)
        return self._reconcile_once(steps)

    def _reconcile_once(self, steps: Sequence[Transition]) -> None:
        ledger, annotations = self.load(), {}
        for step in steps:
            ledger = storage.store(self, ledger, step(ledger), annotations.update)
        if annotations:
            self.obj = merge(self.obj, {"metadata": {"annotations": annotations}})
            self._count_write()
        assert ledger == self.load(), "the writer returns what a new read would"

    def without(self, lost: Sequence[str]) -> Server:
        """Return the copies that are left after a move or a restore, for an object that is being deleted."""
        obj = merge(copy.deepcopy(self.obj), {"metadata": {"deletionTimestamp": BEGAN}})
        if "status" in lost:
            obj.pop("status", None)
        if "annotations" in lost:
            obj["metadata"]["annotations"] = {}
        return replace(
            self, obj=obj, secrets={name: one for name, one in self.secrets.items() if name not in lost}
        )

    def destroy_values(self, region: str) -> JobValues | None:
        situation = Situation(obj=self.obj, state_hash=self.state.inputs_hash if self.state else "")
        return choose_values("destroy", self.load(), spec_for(region), situation)


def job_name(number: int) -> str:
    return names.job_name(OWNER.kind, OWNER.name, "apply", number, "hash")


def run_apply(server: Server, job: str, apply: Apply) -> None:
    """Start an apply, play its runner, and record its outcome with the transitions that the controller uses."""
    values = choose_values("apply", server.load(), spec_for(apply.region), Situation(obj=server.obj))
    inputs, followed = values.run_inputs(job), server.load().unfinished.unconfirmed_job
    server.reconcile(lambda ledger: transitions.apply_announced(ledger, job))
    server.reconcile(
        lambda ledger: transitions.apply_started(ledger, inputs, makes_state=server.state is None)
    )
    steps: list[Transition] = []
    if apply.outcome != "blocked":
        progress = Progress(job, BEGAN, ended=apply.outcome != "interrupted")
        server.secrets[DURABLE]["metadata"]["annotations"][ledger_keys.APPLY_PROGRESS] = encode_progress(
            progress
        )
        before = server.state or State(0, "lineage", "", {}, 1, (), 1, "")
        inputs_hash = apply.region if apply.outcome == "succeeded" else before.inputs_hash
        server.state = replace(before, serial=before.serial + 1, inputs_hash=inputs_hash)
    if apply.outcome == "succeeded":
        steps.append(lambda ledger: transitions.inputs_applied(ledger, job, inputs, f"{apply.region}@digest"))
        steps.append(lambda ledger: transitions.apply_succeeded(ledger, job, followed=followed))
    elif apply.outcome != "blocked":
        steps.append(lambda ledger: transitions.resources_changed(ledger, job))
    if apply.outcome == "interrupted":
        steps.append(lambda ledger: transitions.outcome_unknown(ledger, job))
    server.reconcile(*steps, lambda ledger: transitions.state_accepted(ledger, server.state, refreshed=False))
    if apply.outcome == "succeeded":
        server.obj["status"] = {"initialization": {"provisioned": True}}


def run_history(history: Sequence[Apply], crash_after: int = 0) -> Server:
    server = Server(crash_after)
    for number, apply in zip(count(1), history):
        run_apply(server, job_name(number), apply)
    return server


def subsets(items: Sequence[str]) -> Iterator[tuple[str, ...]]:
    return chain.from_iterable(combinations(items, size) for size in range(len(items) + 1))


def stored_copies(server: Server) -> Any:
    return server.obj, {
        name: (one["metadata"]["annotations"], one["data"]) for name, one in server.secrets.items()
    }


def regions_that_ran(history: Sequence[Apply]) -> list[str]:
    return [apply.region for apply in history if apply.outcome != "blocked"]


@given(histories)
def test_crash_after_any_write_ends_with_the_same_copies(history: list[Apply]) -> None:
    expected = run_history(history)
    for crash_after in range(1, expected.writes + 1):
        crashed = run_history(history, crash_after)
        assert stored_copies(crashed) == stored_copies(expected), f"crash after write {crash_after}"
        assert crashed.writes == expected.writes, "a repeated transition writes nothing twice"


@given(histories)
def test_destroy_uses_the_values_that_last_changed_resources(history: list[Apply]) -> None:
    if ran := regions_that_ran(history):
        assert regions_in(run_history(history).without(()).destroy_values("edited")) == {ran[-1]}


@given(histories, st.sampled_from("abc"))
def test_crash_inside_one_store_never_loses_the_values_of_a_successful_apply(
    history: list[Apply], region: str
) -> None:
    """The writer stores the applied inputs before the durable inputs stop showing that they changed resources."""
    server, job = run_history([*history, Apply(region, "failed")]), job_name(len(history) + 1)
    old = server.load()
    new = transitions.apply_succeeded(transitions.inputs_applied(old, job, old.durable, ""), job)
    server.crash_after = server.writes + 1
    with suppress(ManagerCrashed):
        storage.store(server, old, new, {}.update)
    assert server.writes == server.crash_after
    assert regions_in(server.without(()).destroy_values("edited")) == {region}


@given(histories)
def test_any_remaining_copy_shows_that_the_object_has_applied(history: list[Apply]) -> None:
    server, succeeded = run_history(history), any(apply.outcome == "succeeded" for apply in history)
    for lost in subsets(COPIES):
        ledger = server.without(lost).load()
        if succeeded and set(COPIES) - {"annotations", *lost}:
            assert ledger.ever_applied is EverApplied.SUCCEEDED, lost
        elif regions_that_ran(history) and "annotations" not in lost:
            assert ledger.ever_applied is EverApplied.ANNOTATED, lost
        else:
            assert ledger.ever_applied is EverApplied.NO, lost
        if ledger.ever_applied:
            assert missing_state(ledger, "state", has_backups=False) is not None, lost


@given(histories)
def test_destroy_with_lost_copies_never_uses_values_that_were_only_attempted(history: list[Apply]) -> None:
    """Only the loss of the applied inputs lets a destroy fall back to the spec, which the Job must then verify."""
    history = [Apply("a", "succeeded"), *history, Apply("blocked", "blocked")]
    server = run_history(history)
    for lost in subsets(COPIES):
        remaining = server.without(lost)
        values = remaining.destroy_values("spec")
        if values.stored is not None:
            assert regions_in(values) <= set(regions_that_ran(history)), lost
        else:
            assert (APPLIED in lost, regions_in(values), bool(values.warning)) == (True, {"spec"}, True), lost
            assert compare_settings(remaining.load(), values.run_inputs(""), "salt").changed, lost


@given(histories)
def test_unknown_outcome_survives_the_loss_of_either_copy_until_it_is_confirmed(history: list[Apply]) -> None:
    server = run_history([*history, Apply("a", "interrupted")])
    job = server.load().unfinished.unknown_job
    server.reconcile(lambda ledger: transitions.state_held(ledger, job))
    for lost in subsets(COPIES):
        expected = "" if {DURABLE, "annotations"} <= set(lost) else job
        assert server.without(lost).load().unfinished.unknown_job == expected, lost
    assert job
    server.reconcile(lambda ledger: transitions.outcome_confirmed(ledger, job))
    assert not server.load().unfinished.unknown_job


@given(histories)
def test_manifest_that_is_copied_to_another_name_starts_fresh(history: list[Apply]) -> None:
    server = run_history(history)
    server.reconcile(lambda ledger: transitions.state_held(ledger, job_name(1)))
    server.reconcile(lambda ledger: transitions.apply_announced(ledger, job_name(2)))
    ledger = server.without(["status"]).load(Owner(OWNER.kind, OWNER.namespace, "copy", "another-uid"))
    assert (ledger.ever_applied, bool(ledger.unfinished), ledger.observed_state) == (
        EverApplied.NO,
        False,
        None,
    )


def test_unknown_outcome_moves_to_the_object_if_the_secret_is_deleted_meanwhile() -> None:
    server, annotations = run_history([Apply("a", "blocked")]), {}
    old = server.load()
    del server.secrets[DURABLE]
    stored = storage.store(server, old, transitions.outcome_unknown(old, job_name(1)), annotations.update)
    assert (stored.durable, annotations) == (None, {ledger_keys.UNCONFIRMED_APPLY: job_name(1)})
