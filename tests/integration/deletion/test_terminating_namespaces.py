"""Deletion in a terminating namespace, where no Job, Lease or Secret can be created."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from tests.support.deletion_case import Case, CaseNamedProd
from tests.support.environment import IDENTITY, OPERATOR, RUNNER_IMAGE, TEAM, Harness
from tests.support.owned_objects import object_names, owned_object_names, protected_secrets, requests
from tests.support.paths import REPOSITORY
from tests.support.steps import (
    Scenario,
    Step,
    check,
    delays,
    do,
    given,
    inject,
    reconcile,
    run_steps,
    scenarios,
)

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY, WORKLOAD_KINDS
from captf_controllers.controllers.setup import Caches, workload_controllers
from captf_controllers.jobs.slots import JobSlots
from captf_controllers.metrics import Metrics
from captf_controllers.reconcile.environment import Environment, Options
from captf_controllers.state.reader import StateCache
from captf_runtime.cache import Cache
from captf_runtime.client import Client
from captf_runtime.clock import SYSTEM_CLOCK
from captf_runtime.controller import Request
from captf_runtime.manager import Group
from captf_runtime.objects import JOB, LEASE, NAMESPACE, POD, ROLE_BINDING, SECRET, SERVICE_ACCOUNT, name_of
from captf_runtime.queue import WorkQueue
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually

DOCS = REPOSITORY / "docs"


def creates(harness: Harness) -> list[str]:
    """Return the resource of each create request of the manager."""
    return [entry.resource for entry in requests(harness, verb="create")]


@pytest.mark.acceptance("TN1", "TN6", "TN15")
def test_namespace_deletion_keeps_the_state_the_infrastructure_and_the_identity(case: Case) -> None:
    client = case.harness.client
    case.provision()
    sources = [(SECRET, f"{IDENTITY}-credentials", OPERATOR), (TERRAFORM_CLUSTER_IDENTITY, IDENTITY)]
    before = [client.get(*source) for source in sources]
    run_steps(
        case,
        do.settle,
        do.delete_namespace,
        do.collect_garbage,
        reconcile.requeues(delays.BLOCKED),
        do.wait(seconds=30),
        reconcile.requeues(delays.BLOCKED),
        do.collect_garbage,
    )
    assert case.object["metadata"]["deletionTimestamp"]
    assert len(protected_secrets(case)) == 4, "a state, a backup, two inputs"
    status = client.get(NAMESPACE, TEAM)["status"]
    assert status["phase"] == "Terminating"
    assert case.finalizer in str(status["conditions"])
    run_steps(case, do.abandon, reconcile.abandons, do.collect_garbage)
    assert [client.get(*source) for source in sources] == before


@pytest.mark.acceptance("TN2", "TN3", "TN4", "TN5", "TN7", "DJ15")
@pytest.mark.parametrize(
    ("before", "scenario"),
    [
        (Scenario(given.new_object), Scenario(do.delete, reconcile.releases_without_destroy)),
        (
            Scenario(given.new_object, inject.lost_identity),
            Scenario(do.delete, reconcile.releases_without_destroy),
        ),
        (
            Scenario(
                given.provisioned, inject.lost_mirror, inject.lost_service_account, inject.lost_role_binding
            ),
            Scenario(inject.lost_state, do.abandon, do.delete, reconcile.abandons),
        ),
        (
            Scenario(
                given.provisioned, inject.lost_mirror, inject.lost_service_account, inject.lost_role_binding
            ),
            Scenario(inject.lost_state, do.delete, reconcile.requeues(delays.POLL, "StateLost")),
        ),
        (
            Scenario(given.provisioned, inject.lost_identity, inject.lost_mirror),
            Scenario(
                inject.lost_state,
                do.delete,
                reconcile.requeues(delays.POLL),
                do.wait(delays.POLL),
                reconcile.requeues(delays.POLL),
                do.abandon,
                reconcile.abandons,
            ),
        ),
        (
            Scenario(given.provisioned, inject.lost_identity, inject.lost_mirror),
            Scenario(
                inject.corrupt_state,
                do.delete,
                reconcile.requeues(delays.POLL, "StateCorrupt"),
                do.abandon,
                reconcile.abandons,
            ),
        ),
    ],
)
def test_deletion_that_needs_no_job_creates_nothing(case: Case, before: Scenario, scenario: Scenario) -> None:
    run_steps(case, before, do.delete_namespace)
    case.harness.forget_requests()
    run_steps(case, scenario)
    assert creates(case.harness) == []


@pytest.mark.acceptance("TN2", "TN6", "TN9")
@pytest.mark.parametrize(
    ("broken", "named"),
    [
        (Scenario(inject.lost_mirror), "CredentialsMirrored is False (MirrorFailed)"),
        (
            Scenario(inject.lost_service_account, inject.lost_role_binding),
            "RunnerRBACReady is False (RBACFailed)",
        ),
        (
            Scenario(inject.lost_mirror, inject.lost_service_account, inject.lost_role_binding),
            "CredentialsMirrored is False (MirrorFailed)",
        ),
        (
            Scenario(inject.lost_credentials, inject.lost_service_account, inject.lost_role_binding),
            "IdentityAllowed is False (SecretNotFound)",
        ),
    ],
)
@pytest.mark.parametrize("op", ["destroy", "restore"])
def test_deleting_condition_names_the_missing_credentials(
    case: Case, op: str, broken: Scenario, named: str
) -> None:
    run_steps(
        case,
        given.provisioned
        if op == "destroy"
        else Scenario(given.provisioned, inject.lost_state, do.request_restore),
    )
    for scenario in (Scenario(broken, do.delete_namespace, do.delete), do.wait(delays.BLOCKED)):
        run_steps(
            case,
            scenario,
            reconcile.requeues(delays.BLOCKED),
            check.message_starts_with("Deleting", f"The {op} Job waits for its credentials: {named}"),
        )
        run_steps(case, check.offers_retain("Deleting"), check.offers_abandon("Deleting"))
    assert case.status_and_reason("StateReadable") == (
        "False/StateLost" if op == "restore" else "True/StateRead"
    )


@pytest.mark.acceptance("TN10", "TN11")
@pytest.mark.parametrize(
    ("act", "rejected"), [(do.delete_namespace, "leases"), (do.after_run_lease(do.delete_namespace), "jobs")]
)
def test_rejected_create_fails_the_reconcile_and_releases_the_leases(
    case: Case, act: Step, rejected: str
) -> None:
    run_steps(
        case,
        given.provisioned,
        do.delete,
        act,
        reconcile.raises(),
        check.message_contains("Deleting", "being terminated"),
    )
    assert (creates(case.harness)[-1], case.own_leases()) == (rejected, [])
    run_steps(case, check.offers_retain("Deleting"), check.offers_abandon("Deleting"), reconcile.raises())


@pytest.mark.acceptance("TN10")
def test_rejected_create_is_retried_with_exponential_backoff(
    cluster_case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = cluster_case
    run_steps(case, given.provisioned, do.delete_namespace, do.delete)
    rejected = Rejections()
    with Client.from_config(kubeconfig=case.harness.server.kubeconfig(), observer=rejected) as client:
        errors = _attempt(case, client, rejected, monkeypatch)
    gaps = [later - earlier for earlier, later in pairwise(rejected.times)][: ATTEMPTS - 1]
    assert errors >= ATTEMPTS - 2
    assert rejected.delays[: ATTEMPTS - 1] == pytest.approx([0.005 * 2**k for k in range(ATTEMPTS - 1)])
    # A slow machine only makes gaps longer. The watch event for the first reconcile's write can shorten one gap,
    # which at worst is the longest one.
    assert sum(gaps) >= 0.005 * (2 ** (ATTEMPTS - 2) - 1), gaps


ATTEMPTS = 8


class Rejections:
    """A client observer that records the times of forbidden create requests, and the backoff after each."""

    def __init__(self) -> None:
        self.times: list[float] = []
        self.delays: list[float] = []

    def record_delays(self, queue: WorkQueue[Request], monkeypatch: pytest.MonkeyPatch) -> None:
        """Record the backoff of each rate-limited add to this queue."""
        add = queue.add_rate_limited

        def recording_add(key: Request, **more: Any) -> float:
            delay = add(key, **more)
            self.delays.append(delay)
            return delay

        monkeypatch.setattr(queue, "add_rate_limited", recording_add)

    def request(self, *, method: str, verb: str, host: str, code: str, seconds: float) -> None:
        """Record the time of a forbidden create request."""
        if (method, code) == ("POST", "403"):
            self.times.append(SYSTEM_CLOCK.monotonic())

    def retry(self, *, verb: str, host: str, code: str) -> None:
        """Ignore retries."""


def _attempt(case: Case, client: Client, rejected: Rejections, monkeypatch: pytest.MonkeyPatch) -> int:
    """Run real controllers until `ATTEMPTS` creates were rejected, and return their reconcile error count."""
    with RunningManager(client) as manager:
        metrics = Metrics(manager.manager.metrics.registry)
        env = Environment(
            api=client,
            cache=manager.cache,
            recorder=case.harness.events,  # type: ignore[arg-type]
            metrics=metrics,
            clock=SYSTEM_CLOCK,
            options=Options(runner_image=RUNNER_IMAGE),
            slots=JobSlots(SYSTEM_CLOCK),
            states=StateCache(),
        )
        variables = Cache(client)
        manager.manager.add(variables, group=Group.CACHES)
        caches = Caches(main=manager.cache, variables=variables, namespace="")
        for controller in workload_controllers(env, caches, dict.fromkeys(WORKLOAD_KINDS, 1)):
            rejected.record_delays(controller.queue, monkeypatch)
            manager.manager.add(controller)
        manager.start()
        eventually(lambda: len(rejected.times) >= ATTEMPTS)
        log = case.harness.server.requests.select(verb="create", code=403)
        assert {entry.resource for entry in log} == {"leases"}
        registry = manager.manager.metrics.registry
        errors = registry.get_sample_value(
            "controller_runtime_reconcile_errors_total", {"controller": "terraformcluster"}
        )
    return int(errors or 0)


@pytest.mark.acceptance("TN11")
def test_operation_of_another_object_proceeds_after_a_rejected_create(machine_case: Case) -> None:
    run_steps(machine_case, given.provisioned, do.delete, inject.exceeded_job_quota)
    run_steps(CaseNamedProd(machine_case.harness, "TerraformCluster"), do.change_image, reconcile.raises())
    run_steps(machine_case, inject.clear_api_faults, reconcile.starts("destroy"))


@pytest.mark.acceptance("TN12")
@pytest.mark.parametrize("seen", [False, True])
@scenarios(
    Scenario(inject.lost_mirror, do.delete_namespace, reconcile.requeues(delays.BLOCKED)),
    Scenario(do.delete_namespace, reconcile.raises()),
    Scenario(do.after_run_lease(do.delete_namespace), reconcile.raises()),
    # A quota can reject the request first, with an error that does not mention the namespace.
    Scenario(do.delete_namespace, inject.exceeded_lease_quota, reconcile.raises()),
)
def test_abandon_releases_a_deletion_that_waits_for_credentials_or_a_rejected_create(
    case: Case, scenario: Scenario, seen: bool
) -> None:
    wait = scenario if seen else Scenario(*scenario.steps[:-1])
    run_steps(case, given.provisioned, do.delete, wait, do.abandon, reconcile.abandons, check.cleaned_up)
    (note,) = case.event_messages("InfrastructureAbandoned")
    assert "(the destroy cannot start: it waits for its credentials: " in note
    assert note.endswith("the state backups go with the object")
    assert len(note.encode()) <= 512
    assert case.states() == []


@pytest.mark.acceptance("TN13")
def test_unconfirmed_apply_annotation_of_another_object_is_ignored(case: Case) -> None:
    """A manifest that is copied under a new name still has the annotations of the original object."""
    case.add()
    case.annotate(unconfirmed_apply=names.job_name(case.kind, "another", "apply", 1, "h2:" + "0" * 64, ""))
    case.settle()
    assert case.job("apply")


@pytest.mark.acceptance("TN16")
def test_applied_as_annotation_is_restored_from_the_durable_inputs_secret(case: Case) -> None:
    """Replacing the manifest removed the annotation, and there is no state to show that the object was applied."""
    case.add()
    marked = {"metadata": {"name": case.inputs_secrets[0], "annotations": {"captf.io/applied": "true"}}}
    case.harness.create(SECRET, marked, TEAM)
    run_steps(case, do.settle, reconcile.requeues(delays.POLL, "StateLost"))
    assert case.annotations["captf.io/applied-as"] == case.suffix
    run_steps(case, inject.lost_inputs_secrets, do.delete, reconcile.requeues(delays.POLL, "StateLost"))


@pytest.mark.acceptance("TN14")
def test_namespace_is_deleted_after_its_last_object_is_released(case: Case) -> None:
    run_steps(case, given.running_destroy, do.add_lock_and_plan_key, do.start_job_pod)
    assert {item.partition("/")[0] for item in owned_object_names(case)} == {"Secret", "Lease", "Job", "Pod"}
    run_steps(case, do.delete_namespace, do.collect_garbage)
    _end_pods(case.harness)
    case.harness.step()
    for kind in (LEASE, JOB, POD, SERVICE_ACCOUNT, ROLE_BINDING):
        assert object_names(case.harness, kind) == set(), kind.kind
    run_steps(
        case, reconcile.requeues(delays.BLOCKED), do.abandon, reconcile.abandons, do.remove_all_finalizers
    )
    if case.kind != "TerraformCluster":
        run_steps(CaseNamedProd(case.harness, "TerraformCluster"), do.abandon, do.settle)
    case.harness.step()
    assert not case.harness.exists(NAMESPACE, TEAM, "")


@pytest.mark.acceptance("TN16")
@pytest.mark.parametrize("annotation", ["its own", "0123456789abcdef-m", None])
@scenarios(Scenario(do.delete), Scenario(do.remove_owner_references, do.delete))
def test_moved_object_is_held_by_its_annotation_alone(
    case: Case, annotation: str | None, scenario: Scenario
) -> None:
    case.add()
    case.patch({"metadata": {"finalizers": [case.finalizer]}})
    case.annotate(applied_as=case.suffix if annotation == "its own" else annotation)
    end = (
        Scenario(
            reconcile.requeues(delays.POLL, "StateLost"),
            check.message_contains("StateReadable", "captf.io/applied-as"),
        )
        if annotation == "its own"
        else reconcile.releases_without_destroy
    )
    run_steps(case, do.delete_namespace, scenario, end)


@pytest.mark.acceptance("TN17")
def test_operator_docs_say_to_move_first() -> None:
    pages = {path: path.read_text() for path in DOCS.rglob("*.md")}
    saying = [
        path
        for path, text in pages.items()
        if "clusterctl move" in text and "source namespace" in text and "has taken over" in text
    ]
    assert saying, "no page of docs/ says to delete the source namespace only after the target took over"


def _end_pods(harness: Harness) -> None:
    """Complete the deletion of all pods, as a kubelet would."""
    for pod in harness.client.list(POD, TEAM).items:
        harness.client.raw(
            "DELETE", f"/api/v1/namespaces/{TEAM}/pods/{name_of(pod)}", body={"gracePeriodSeconds": 0}
        )
