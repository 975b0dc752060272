"""Tests of every rule of the webhooks. An expected violation is written as `<cause type> <field path>`.

`tests/integration/project/test_crds.py` tests the rules of the CRDs.
"""

from __future__ import annotations

from typing import Any

import pytest
from tests.support.admission_reviews import (
    ALICE,
    CLUSTER,
    CLUSTER_TEMPLATE,
    DELETING,
    KINDS,
    MACHINE,
    MACHINE_TEMPLATE,
    MANAGER,
    PHASE,
    PLAN,
    POOL,
    POOL_TEMPLATE,
    SHARED,
    by,
    describe,
    each_kind,
    review,
    violations_of,
    workload,
)

from captf_controllers.api import kinds
from captf_controllers.api.canonical import MAX_INPUT_DEPTH
from captf_controllers.webhooks import validators
from captf_controllers.webhooks.identity import check_identity
from captf_runtime.client import Client
from captf_runtime.objects import Kind, Object
from captf_runtime.testing.fake import FakeApiServer


def created(kind: Kind, **more: Any) -> str:
    """Return the violations of a create, with paths relative to the spec of the object or template."""
    place = " spec." if kind in kinds.WORKLOAD_KINDS else " spec.template.spec."
    return violations_of(kind, workload(kind, **more)).replace(place, " ")


CONTAINER = [
    ({"privileged": True}, "privileged"),
    ({"allowPrivilegeEscalation": True}, "allowPrivilegeEscalation"),
    ({"capabilities": {"add": ["NET_ADMIN"]}}, "capabilities.add"),
    ({"readOnlyRootFilesystem": False}, "readOnlyRootFilesystem"),
    ({"procMount": "Unmasked"}, "procMount"),
]
BOTH = [
    ({"runAsNonRoot": False}, "runAsNonRoot"),
    ({"runAsUser": 0}, "runAsUser"),
    ({"seccompProfile": {"type": "Unconfined"}}, "seccompProfile.type"),
    ({"appArmorProfile": {"type": "Unconfined"}}, "appArmorProfile.type"),
    ({"seLinuxOptions": {"type": "spc_t"}}, "seLinuxOptions.type"),
    ({"seLinuxOptions": {"user": "system_u"}}, "seLinuxOptions.user"),
    ({"seLinuxOptions": {"role": "system_r"}}, "seLinuxOptions.role"),
    ({"windowsOptions": {"hostProcess": True}}, "windowsOptions.hostProcess"),
]
POD = [({"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}, "sysctls[0].name")]
RESERVED = ["TF_LOG", "KUBE_TOKEN", "KUBERNETES_X", "HOME", "TMPDIR", "CHECKPOINT_DISABLE"]
POLICIES = [
    *(({"securityContext": bad}, f"Forbidden jobs.securityContext.{path}") for bad, path in CONTAINER + BOTH),
    *(({"podSecurityContext": bad}, f"Forbidden jobs.podSecurityContext.{path}") for bad, path in POD + BOTH),
    *(({"env": [{"name": "HOMEPAGE"}, {"name": name}]}, "Forbidden jobs.env[1].name") for name in RESERVED),
    ({"lockTimeoutSeconds": 60, "activeDeadlineSeconds": 60}, "Invalid jobs.lockTimeoutSeconds"),
    ({"activeDeadlineSeconds": 300}, "Invalid jobs.activeDeadlineSeconds"),
    ({"lockTimeoutSeconds": 3600}, "Invalid jobs.lockTimeoutSeconds"),
    ({"lockTimeoutSeconds": 0, "activeDeadlineSeconds": 1}, ""),
    ({"activeDeadlineSeconds": 301}, ""),
    ({"lockTimeoutSeconds": 3599}, ""),
    ({}, ""),
]


@pytest.mark.parametrize(("jobs", "expected"), POLICIES)
def test_job_policy_is_validated_in_every_kind_and_in_defaults(jobs: Object, expected: str) -> None:
    assert {created(kind, jobs=jobs) for kind in KINDS} == {expected}
    for kind in (CLUSTER, CLUSTER_TEMPLATE):
        assert created(kind, defaults={"jobs": jobs}) == expected.replace(" ", " defaults.")


def test_restricted_security_context_is_accepted() -> None:
    context = {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}}
    context |= {"appArmorProfile": {"type": "RuntimeDefault"}, "seLinuxOptions": {"type": "container_t"}}
    context |= {"windowsOptions": {"hostProcess": False}}
    pod = {**context, "sysctls": [{"name": "net.ipv4.tcp_rmem", "value": "1"}]}
    context |= {"privileged": False, "allowPrivilegeEscalation": False, "capabilities": {"add": []}}
    context |= {"readOnlyRootFilesystem": True, "procMount": "Default"}
    assert not violations_of(CLUSTER, workload(jobs={"securityContext": context, "podSecurityContext": pod}))


ONE, OTHER = {"configMapRef": {"name": "a"}}, {"secretRef": {"name": "b"}}
BAD_NAMES = ("9x", "a.b", "captf_x", "count")
SPECS = [
    ({"source": {"image": ""}}, "Required source.image"),
    *(({"source": {"image": bad}}, "Invalid source.image") for bad in ("a.com/UPPER", "x:", " x", "a" * 64)),
    *(({"source": {"image": good}}, "") for good in ("x@sha256:" + "0" * 64, "localhost:5000/a/b:v1")),
    *(({"variables": {name: "s3cret", "ok": [1, None]}}, f"Invalid variables[{name}]") for name in BAD_NAMES),
    ({"variables": {"count": 1, "9x": 1}}, "Invalid variables[9x], Invalid variables[count]"),
    ({"variables": ["s3cret"]}, "Invalid variables"),
    ({"variables": {f"v{index}": 1 for index in range(257)}}, "TooMany variables"),
    ({"variablesFrom": [ONE, OTHER, ONE | OTHER, {}]}, "Invalid variablesFrom[2], Invalid variablesFrom[3]"),
]


@pytest.mark.parametrize(("given", "expected"), SPECS)
def test_image_and_variables_are_validated_in_every_kind(given: Object, expected: str) -> None:
    assert {created(kind, **given) for kind in KINDS} == {expected}


@pytest.mark.parametrize(
    ("given", "expected", "of"),
    [
        ({"controlPlaneEndpoint": {"host": "a"}}, "Invalid controlPlaneEndpoint", [CLUSTER]),
        ({"providerID": "p"}, "Forbidden providerID", [MACHINE_TEMPLATE]),
        (
            {"imports": [{"id": "i"}]},
            "Forbidden imports",
            [CLUSTER_TEMPLATE, MACHINE_TEMPLATE, POOL_TEMPLATE],
        ),
        (
            {"variables": {"cluster_network": 1}},
            "Invalid variables[cluster_network]",
            [CLUSTER, CLUSTER_TEMPLATE],
        ),
        ({"variables": {"machine_name": 1}}, "Invalid variables[machine_name]", [MACHINE, MACHINE_TEMPLATE]),
        ({"variables": {"replicas": 1}}, "Invalid variables[replicas]", [POOL, POOL_TEMPLATE]),
    ],
)
def test_kind_specific_rules_apply_only_to_their_kinds(given: Object, expected: str, of: list[Kind]) -> None:
    for kind in KINDS:
        assert created(kind, **given) == (expected if kind in of else ""), kind


@pytest.mark.parametrize("kind", [POOL, POOL_TEMPLATE])
def test_rollout_settings_require_machines(kind: Kind) -> None:
    assert created(kind, rolloutStrategy="OnDelete") == "Forbidden rolloutStrategy"
    assert created(kind, rolloutStrategy="OnDelete", machinePoolMachines=True) == ""
    assert created(kind, maxSurge="10%") == "Forbidden maxSurge"
    assert created(kind, maxSurge="10%", machinePoolMachines=True) == ""


@each_kind
def test_stored_violation_is_rejected_only_when_the_spec_changes(kind: Kind) -> None:
    bad = {"source": {"image": "NOT VALID"}, "jobs": {"securityContext": {"privileged": True}}}
    old, same = workload(kind, **bad), workload(kind, **bad) | {"metadata": {"labels": {"a": "b"}}}
    if kind in kinds.WORKLOAD_KINDS:
        changed = workload(deletionPolicy="Retain", **bad)
        assert violations_of(kind, changed, old) == "Invalid spec.source.image"
        assert not violations_of(kind, changed | DELETING, old)
    else:
        same["spec"]["template"]["metadata"] = {"labels": {"a": "b"}}
    assert not violations_of(kind, same, old)


def test_terminating_object_cannot_gain_privileges() -> None:
    def machine(**context: object) -> Object:
        return workload(jobs={"securityContext": {"runAsUser": 0, **context}}) | DELETING

    assert not violations_of(MACHINE, machine(runAsGroup=7), machine())
    gained = violations_of(MACHINE, machine(privileged=True), machine())
    assert gained == "Forbidden spec.jobs.securityContext.privileged"


def test_destroy_image_annotation_must_be_an_image_reference() -> None:
    good, bad = ({"metadata": {"annotations": {"captf.io/destroy-image": text}}} for text in ("m:v2", "m v2"))
    assert not violations_of(MACHINE, good, {})
    assert violations_of(MACHINE, bad, good) == "Invalid metadata.annotations[captf.io/destroy-image]"


def test_use_current_annotation_must_list_fields_that_can_be_corrected() -> None:
    good, bad = ({"metadata": {"annotations": {"captf.io/use-current": text}}} for text in ("jobs", "jobs,x"))
    assert not violations_of(MACHINE, good, {})
    assert violations_of(MACHINE, bad, good) == "Invalid metadata.annotations[captf.io/use-current]"


@each_kind
def test_nesting_of_variables_is_limited(kind: Kind) -> None:
    value: object = 1
    for _ in range(MAX_INPUT_DEPTH):
        value = [value]
    assert not created(kind, variables={"v": value})
    assert created(kind, variables={"v": [value]}) == "Invalid variables"


def test_size_of_template_annotations_is_limited() -> None:
    def check(size: int) -> str:
        template = workload(POOL_TEMPLATE)
        template["spec"]["template"]["metadata"] = {"annotations": {"a": "x" * (size - 1)}}
        return violations_of(POOL_TEMPLATE, template)

    assert (check(256 * 1024), check(256 * 1024 + 1)) == ("", "Invalid spec.template.metadata.annotations")


def test_plan_is_denied_if_the_request_has_no_user() -> None:
    response = review(kinds.TERRAFORM_PLAN, {"spec": PLAN}, user="")
    assert (response.allowed, response.code) == (False, 500)


def test_deletion_is_denied_if_no_time_is_left_for_its_lookups(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validators, "LOOKUP_SECONDS", 1e-9)
    with FakeApiServer() as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        response = review(MACHINE, None, {"metadata": {"name": "x"}}, client=client)
    assert (response.allowed, response.code) == (False, 500)
    assert "timed out" in response.message


FULL, HALF = {"host": "a", "port": 1}, {"host": "a"}


@pytest.mark.parametrize(
    ("kind", "name", "before", "now", "cause"),
    [
        *((CLUSTER, "controlPlaneEndpoint", before, FULL, "") for before in (None, HALF, FULL)),
        (CLUSTER, "controlPlaneEndpoint", FULL, None, "Forbidden"),
        (CLUSTER, "controlPlaneEndpoint", HALF, HALF, ""),
        (CLUSTER, "controlPlaneEndpoint", None, {"port": 1}, "Invalid"),
        *((MACHINE, "variables", {"a": 1}, now, "Forbidden") for now in (None, {"a": 2}, {"a": True})),
        (MACHINE, "variables", {"b": [{"c": 0}]}, {"b": [{"c": False}]}, "Forbidden"),
        (MACHINE, "variables", {"a": 1, "b": [0]}, {"b": [0], "a": 1}, ""),
        (MACHINE, "adoptRetainedState", None, True, ""),
        (MACHINE, "jobs", None, {"failedJobsHistoryLimit": 1}, ""),
        (MACHINE, "imports", [], [{"id": "i"}], ""),
    ],
)
def test_immutable_fields_are_rejected_and_mutable_fields_accepted(
    kind: Kind, name: str, before: Any, now: Any, cause: str
) -> None:
    for user in (ALICE, MANAGER):
        found = violations_of(kind, workload(**{name: now}), workload(**{name: before}), user)
        assert found == (cause and f"{cause} spec.{name}")


def test_imports_of_an_applied_machine_can_only_be_removed() -> None:
    plain, importing = workload(providerID="p"), workload(providerID="p", imports=[{"id": "i"}])
    assert violations_of(MACHINE, importing, plain) == "Forbidden spec.imports"
    assert not violations_of(MACHINE, plain, importing)


@each_kind
def test_new_null_in_variables_warns(kind: Kind) -> None:
    for variables in ({"a": 1, "disk": None}, {"disk": {"key": "s3cret", "size": None}}):
        new = workload(kind, variables=variables)
        (warning,) = review(kind, new).warnings
        assert "spec.variables[disk]: a null counts as unset" in warning
        assert "s3cret" not in warning
        assert not review(kind, new, new).warnings
    assert not review(kind, workload(kind, variables={"zones": [None]})).warnings


def test_template_metadata_is_validated_and_missing_identity_warns() -> None:
    old, new = workload(POOL_TEMPLATE), workload(POOL_TEMPLATE)
    new["spec"]["template"]["metadata"] = {"labels": {"a": "b c", "d e": "f"}, "annotations": {"/x": ""}}
    paths = [f"Invalid spec.template.metadata.{at}" for at in ("labels[a]", "labels[d e]", "annotations[/x]")]
    assert violations_of(POOL_TEMPLATE, new) == violations_of(POOL_TEMPLATE, new, old) == ", ".join(paths)
    warned = [kind for kind in KINDS if review(kind, workload(kind, identityRef=None)).warnings]
    assert warned == [CLUSTER_TEMPLATE]


@pytest.mark.parametrize("kind", kinds.WORKLOAD_KINDS, ids=lambda kind: kind.kind)
@pytest.mark.parametrize(
    ("metadata", "tool"),
    [
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "fleet"}}, "Flux"),
        ({"annotations": {"argocd.argoproj.io/tracking-id": "fleet:x"}}, "Argo CD"),
    ],
)
def test_manual_retain_on_an_object_from_git_warns(kind: Kind, metadata: Object, tool: str) -> None:
    plain, retained = workload(kind), workload(kind, deletionPolicy="Retain")
    old, new = plain | {"metadata": metadata}, retained | {"metadata": metadata}
    (warning,) = review(kind, new, old).warnings
    assert warning.startswith(f"{tool} manages this object")
    assert "in Git" in warning
    assert not review(kind, new, old, "system:serviceaccount:gitops:controller").warnings
    assert not review(kind, new, new).warnings
    assert not review(kind, retained, plain).warnings


def test_manual_retain_for_the_machines_of_a_cluster_from_git_warns() -> None:
    kind, flux = (
        kinds.TERRAFORM_CLUSTER,
        {"metadata": {"labels": {"kustomize.toolkit.fluxcd.io/name": "fleet"}}},
    )
    old, new = workload(kind), workload(kind, defaults={"deletionPolicy": "Retain"})
    (warning,) = review(kind, new | flux, old | flux).warnings
    assert "Set spec.defaults.deletionPolicy: Retain in Git" in warning


BAD_SELECTORS = [
    {"matchExpressions": [{"key": "a", "operator": "In"}]},
    {"matchExpressions": [{"key": "a", "operator": "Exists", "values": ["b"]}]},
    {"matchLabels": {"bad key": "b"}},
    {"matchLabels": {"a": "bad value"}},
]


def test_selector_of_an_identity_is_validated() -> None:
    def allowing(allowed: Object | None) -> str:
        return describe(check_identity({"spec": SHARED | {"allowedNamespaces": allowed}}))

    assert not any(map(allowing, (None, {"selector": {}}, {"selector": {"matchLabels": {"a": "b"}}})))
    for selector in BAD_SELECTORS:
        assert allowing({"selector": selector}) == "Invalid spec.allowedNamespaces.selector"


PHASE_FORBIDDEN, APPROVER_FORBIDDEN = f"Forbidden metadata.labels[{PHASE}]", "Forbidden spec.approvedBy"


def plan(phase: str = "", approver: str = "") -> Object:
    return {"metadata": {"labels": {PHASE: phase} if phase else {}}, "spec": PLAN | by(approver)}


@pytest.mark.parametrize(
    ("user", "old", "new", "expected"),
    [
        *((ALICE, None, plan(phase), "") for phase in ("", "Pending", "Superseded", "Failed")),
        *((ALICE, None, plan(phase, ALICE), "") for phase in ("Pending", "Approved")),
        (ALICE, None, plan("Applied", "bob"), ""),
        (ALICE, None, plan("Pending", "bob"), APPROVER_FORBIDDEN),
        (ALICE, None, plan("Approved"), PHASE_FORBIDDEN),
        *((ALICE, None, plan("Strange", approver), PHASE_FORBIDDEN) for approver in ("", ALICE)),
        (MANAGER, None, plan("Approved"), ""),
        (MANAGER, None, plan("Strange", "bob"), ""),
        (ALICE, plan("Pending"), plan("Pending", ALICE), ""),
        (ALICE, plan("Pending"), plan("Pending", "bob"), APPROVER_FORBIDDEN),
        (ALICE, plan("Superseded"), plan("Superseded", ALICE), "Forbidden spec.approved"),
        *((ALICE, plan("Pending"), plan(phase), PHASE_FORBIDDEN) for phase in ("", "Approved")),
        (MANAGER, plan("Pending"), plan("Superseded"), ""),
        (MANAGER, plan("Approved", ALICE), plan("Applied", ALICE), ""),
    ],
)
def test_plan_approval_and_phase_depend_on_the_requester(
    user: str, old: Object | None, new: Object, expected: str
) -> None:
    assert violations_of(kinds.TERRAFORM_PLAN, new, old, user) == expected
