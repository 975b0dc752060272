"""The `captf-manager` process: its startup, its endpoints and its shutdown."""

from __future__ import annotations

import base64
import os
import re
import socket
import ssl
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
import trustme

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import (
    CLUSTER,
    TERRAFORM_CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE_TEMPLATE,
)
from captf_controllers.api.labels import RETAINED_FROM_UID
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES, LocalEnvironment
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import JOB, LEASE, POD, SECRET, Kind, Object, labels_of, name_of
from captf_runtime.objects import NAMESPACE as KUBERNETES_NAMESPACE
from captf_runtime.testing.real_control_plane import reserved_port
from captf_runtime.testing.waiting import eventually

NAMESPACE = "captf-system"
ANY_PORTS = [f"--{flag}=127.0.0.1:0" for flag in ("health-addr", "diagnostics-address", "profiler-address")]
until = partial(eventually, timeout=120, pause=0.1)

#: A module whose Jobs run until the test run ends.
ENDLESS = "example.com/tests/endless:v1"


@pytest.fixture(scope="module")
def local_env(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalEnvironment]:
    """Start an API server with CAPTF installed. No Job completes in these tests, so Terraform is not needed."""
    endless = tmp_path_factory.mktemp("runtimes") / "endless"
    endless.write_text("#!/bin/sh\nexec sleep 3600\n")
    endless.chmod(0o755)
    with LocalEnvironment(
        runtime=Path("/bin/true"), modules={ENDLESS: MODULES / "cluster"}, runtimes={ENDLESS: endless}
    ) as found:
        yield found


@pytest.fixture(autouse=True)
def no_manager_is_left(local_env: LocalEnvironment) -> Iterator[None]:
    """Stop the manager after each test. The manager of a failed test would otherwise interfere with the next test."""
    yield
    assert local_env.stop_manager() in (None, 0)


@pytest.fixture
def port() -> Iterator[int]:
    """Reserve a port for the webhook server."""
    with reserved_port() as found:
        yield found


def address_of(local_env: LocalEnvironment, component: str) -> str:
    """Return the address of one of the running manager's servers, as reported in its log."""

    def find() -> str:
        assert local_env.manager is not None
        found = re.search(
            rf'listening component="{component}" address="([^"]+)"', local_env.manager.log.read_text()
        )
        local_env.check_manager()
        return found.group(1) if found else ""

    return until(find, f"{component} listens")


def unverified_context(newest: ssl.TLSVersion = ssl.TLSVersion.MAXIMUM_SUPPORTED) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, newest
    return context


def http_get(url: str) -> tuple[int, str]:
    try:
        with urlopen(url, context=unverified_context(), timeout=60) as response:
            return response.status, response.read().decode()
    except HTTPError as error:
        return error.code, error.read().decode()


def holder(local_env: LocalEnvironment) -> str:
    lease = local_env.client.get(LEASE, names.ELECTION_LEASE, NAMESPACE)
    return str(lease["spec"].get("holderIdentity") or "")


def test_replica_serves_probes_webhooks_and_metrics_and_shuts_down_cleanly(
    local_env: LocalEnvironment, tmp_path: Path, port: int
) -> None:
    webhooks = f"--webhook-port={port}", f"--webhook-cert-dir={tmp_path}"
    failed = local_env.start_manager(*webhooks)
    assert failed.process.wait(timeout=180) == 1
    assert f"the webhook server has no usable certificate in {tmp_path}" in failed.log.read_text()
    certificate = trustme.CA().issue_cert("127.0.0.1")
    certificate.private_key_pem.write_to_path(str(tmp_path / "tls.key"))
    certificate.cert_chain_pems[0].write_to_path(str(tmp_path / "tls.crt"))
    local_env.start_manager(
        "--leader-elect",
        f"--leader-elect-namespace={NAMESPACE}",
        *ANY_PORTS,
        *webhooks,
        "--tls-min-version=VersionTLS13",
    )
    health = f"http://{address_of(local_env, 'health')}"
    until(lambda: http_get(f"{health}/readyz")[0] == 200, "the manager is ready")
    assert http_get(f"{health}/healthz") == (200, "ok")
    assert "[+]webhook ok" in http_get(f"{health}/readyz?verbose")[1]
    assert http_get(f"{health}/readyz/webhook")[0] == 200
    assert http_get(f"{health}/metrics")[0] == 404

    assert http_get(f"https://127.0.0.1:{port}/nothing")[0] == 404
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection, pytest.raises(ssl.SSLError):
        unverified_context(ssl.TLSVersion.TLSv1_2).wrap_socket(connection)

    # The insecure endpoint serves only the metrics.
    metrics = f"http://{address_of(local_env, 'metrics')}"
    leads = 'leader_election_master_status{name="controller-leader-election-captf"} 1.0'
    until(lambda: leads in http_get(f"{metrics}/metrics")[1], "the manager is the leader")
    for path in ("/debug/pprof/", "/debug/log-level", "/"):
        assert http_get(metrics + path)[0] == 404
    profiler = f"http://{address_of(local_env, 'profiler')}"
    assert "MainThread" in http_get(f"{profiler}/debug/pprof/goroutine")[1]

    assert holder(local_env)
    assert local_env.stop_manager() == 0
    assert holder(local_env) == "", "the Lease is released for the next leader"


def test_gauge_counts_each_retained_state_once_until_it_is_adopted(local_env: LocalEnvironment) -> None:
    client = local_env.client
    client.create(KUBERNETES_NAMESPACE, manifests.namespace("kept"))
    retained = names.state_labels("TerraformMachine", "m1", "prod") | {RETAINED_FROM_UID: "1234"}
    for name in ("state", "inputs"):
        client.create(SECRET, {"metadata": {"name": name, "labels": retained}}, "kept")
    local_env.start_manager(*ANY_PORTS)
    metrics = f"http://{address_of(local_env, 'metrics')}/metrics"
    series = 'captf_retained_states{kind="TerraformMachine",namespace="kept"}'
    until(lambda: f"{series} 1.0" in http_get(metrics)[1], "the state is counted")

    client.delete(SECRET, "inputs", "kept", propagation_policy="Background")
    client.patch(SECRET, "state", {"metadata": {"labels": {RETAINED_FROM_UID: None}}}, "kept")
    until(lambda: series not in http_get(metrics)[1], "the series is removed")


def ensure_team(
    local_env: LocalEnvironment, namespace: str = manifests.DEFAULT_NAMESPACE, **spec: object
) -> None:
    """Create a namespace with a TerraformCluster and its credentials, unless they exist."""
    client = local_env.client

    def ensure(kind: Kind, obj: Object) -> Object:
        namespace = obj["metadata"].get("namespace", "")
        try:
            return client.create(kind, obj, namespace)
        except AlreadyExists:
            return client.get(kind, name_of(obj), namespace)

    ensure(KUBERNETES_NAMESPACE, manifests.namespace(namespace))
    ensure(SECRET, manifests.secret("cloud-credentials", manifests.SYSTEM_NAMESPACE, {"TOKEN": "x"}))
    ensure(TERRAFORM_CLUSTER_IDENTITY, manifests.identity())
    owner = ensure(CLUSTER, manifests.cluster(namespace=namespace))
    ensure(TERRAFORM_CLUSTER, manifests.terraform_cluster(owner, namespace, **spec))


def endless_job(local_env: LocalEnvironment, team: str) -> Object:
    """Create a cluster with its own namespace and identity, and return its first Job."""
    local_env.client.create(TERRAFORM_CLUSTER_IDENTITY, manifests.identity() | {"metadata": {"name": team}})
    ensure_team(local_env, team, source={"image": ENDLESS}, identityRef={"name": team})
    return until(lambda: local_env.client.list(JOB, team).items, "the apply Job starts")[0]


def status_of(local_env: LocalEnvironment, kind: Kind, name: str) -> Object:
    """Return the status that a manager wrote, or {} if the object has only the CRD's default."""
    status = local_env.client.get(kind, name, manifests.DEFAULT_NAMESPACE if kind.namespaced else "")[
        "status"
    ]
    return {} if status == {"observedGeneration": -1} else status


def test_first_job_has_the_image_of_the_manager_pod_and_no_foreign_job_takes_its_slot(
    local_env: LocalEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A tenant who may create Jobs in one namespace must not stop those of all others."""
    client, tenant = local_env.client, "tenant"
    monkeypatch.setenv("POD_NAME", "manager-0")
    manager = local_env.start_manager("--runner-image=")
    assert manager.process.wait(timeout=180) == 1
    assert f"cannot read the manager's own pod {NAMESPACE}/manager-0" in manager.log.read_text()
    local_env.stop_manager()
    containers = [{"name": "injected", "image": "mesh:v1"}, {"name": "manager", "image": "mirror/captf:v2"}]
    client.create(POD, {"metadata": {"name": "manager-0"}, "spec": {"containers": containers}}, NAMESPACE)

    client.create(KUBERNETES_NAMESPACE, manifests.namespace(tenant))
    pod = {"restartPolicy": "Never", "containers": [{"name": "source", "image": "example.com/idle:v1"}]}
    forged = names.state_labels("TerraformMachine", "m1", manifests.CLUSTER_NAME) | {labels.OP: "apply"}
    spec = {"suspend": True, "template": {"spec": pod}}
    client.create(JOB, {"metadata": {"name": "forged", "labels": forged}, "spec": spec}, tenant)
    one_slot = ("--max-active-jobs=1", "--namespace-max-active-jobs=1")
    local_env.start_manager("--runner-image=", *one_slot, "--diagnostics-address=127.0.0.1:0")
    job = endless_job(local_env, "slots")
    assert labels_of(job)[labels.OP] == "apply"
    assert job["spec"]["template"]["spec"]["initContainers"][0]["image"] == "mirror/captf:v2"
    metrics = f"http://{address_of(local_env, 'metrics')}/metrics"
    active = 'captf_jobs_active{kind="TerraformCluster",op="apply"} 1.0'
    until(lambda: active in http_get(metrics)[1], "the gauge shows the one Job")
    assert 'captf_jobs_active{kind="TerraformMachine"' not in http_get(metrics)[1]


def mirror_value(local_env: LocalEnvironment) -> str:
    """Return the decoded token in the namespace's mirror, or "" if the mirror does not exist."""
    try:
        found = local_env.client.get(
            SECRET, names.credential_mirror(manifests.IDENTITY), manifests.DEFAULT_NAMESPACE
        )
    except NotFound:
        return ""
    return base64.b64decode((found.get("data") or {}).get("TOKEN", "")).decode()


#: Makes every file system read-only for one process tree, verifies that, and runs the command.
READ_ONLY = """
mount --make-rprivate / || exit 77
while read -r _ target _; do mount -o remount,bind,ro "$target" 2>/dev/null; done </proc/self/mounts
for folder in / /tmp /var/tmp "$PWD"; do
    if touch "$folder/captf-probe" 2>/dev/null; then rm "$folder/captf-probe"; exit 77; fi
done
exec "$@"
"""


def test_manager_runs_on_a_read_only_file_system(local_env: LocalEnvironment) -> None:
    """As in the container, the diagnostics certificate is generated in memory and no file is unpacked."""
    if not hasattr(os, "memfd_create"):
        pytest.skip("this Python lacks memfd_create, so the manager needs a writable temporary directory")
    command = ["unshare", "--mount", "sh", "-c", READ_ONLY, "sh"]
    tried = subprocess.run([*command, "true"], capture_output=True, timeout=60, check=False)
    if tried.returncode != 0:
        pytest.skip("this user cannot make file systems read-only for a process")
    local_env.start_manager(*ANY_PORTS, "--insecure-diagnostics=false", wrapper=command)
    health = f"http://{address_of(local_env, 'health')}"
    until(lambda: http_get(f"{health}/healthz")[0] == 200, "the liveness probe succeeds")
    assert http_get(f"https://{address_of(local_env, 'diagnostics')}/metrics")[0] == 401
    ensure_team(local_env)
    until(lambda: mirror_value(local_env) != "", "the manager reconciles")


class TestWatches:
    """These tests share one manager. The class's fixture replaces the one that stops it after each test."""

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def no_manager_is_left(cls, local_env: LocalEnvironment) -> Iterator[None]:
        ensure_team(local_env)
        local_env.start_manager(
            "--terraformmachinetemplate-concurrency=1", "--diagnostics-address=127.0.0.1:0"
        )
        yield
        assert local_env.stop_manager() == 0

    def test_rotated_credentials_are_mirrored_without_a_resync(self, local_env: LocalEnvironment) -> None:
        """The source Secret is watched, so a change arrives long before the resync after ten minutes."""
        client = local_env.client
        until(lambda: mirror_value(local_env) == "x", "the credentials are mirrored")

        def allowed() -> str:
            shown = status_of(local_env, TERRAFORM_CLUSTER, manifests.CLUSTER_NAME).get("conditions", ())
            return "".join(
                f"{one['status']}/{one['reason']}" for one in shown if one["type"] == "IdentityAllowed"
            )

        encoded = {"TOKEN": base64.b64encode(b"rotated").decode()}
        client.patch(SECRET, "cloud-credentials", {"data": encoded}, manifests.SYSTEM_NAMESPACE)
        until(lambda: mirror_value(local_env) == "rotated", "the new key is mirrored")
        source = partial(client.get, SECRET, "cloud-credentials", manifests.SYSTEM_NAMESPACE)
        until(lambda: "finalizers" in source()["metadata"], "the Secret has the finalizer")
        client.delete(
            SECRET, "cloud-credentials", manifests.SYSTEM_NAMESPACE, propagation_policy="Background"
        )
        until(lambda: allowed() == "False/SecretNotFound", "the condition reports the missing Secret")
        client.patch(
            SECRET, "cloud-credentials", {"metadata": {"finalizers": None}}, manifests.SYSTEM_NAMESPACE
        )
        client.create(
            SECRET,
            manifests.secret("cloud-credentials", manifests.SYSTEM_NAMESPACE, {"TOKEN": "third"}),
            manifests.SYSTEM_NAMESPACE,
        )
        until(lambda: mirror_value(local_env) == "third", "the recreated Secret is mirrored")
        until(lambda: allowed() == "True/IdentityAllowed", "the identity is allowed again")
        # After secretRef changes, the new Secret is watched instead of the old one.
        client.create(
            SECRET,
            manifests.secret("other", manifests.SYSTEM_NAMESPACE, {"TOKEN": "other"}),
            manifests.SYSTEM_NAMESPACE,
        )
        named = {"spec": {"secretRef": {"name": "other"}}}
        client.patch(TERRAFORM_CLUSTER_IDENTITY, manifests.IDENTITY, named)
        until(lambda: mirror_value(local_env) == "other", "the other Secret is mirrored")
        other = partial(client.get, SECRET, "other", manifests.SYSTEM_NAMESPACE)
        until(lambda: "finalizers" in other()["metadata"], "the other Secret has the finalizer")
        client.patch(SECRET, "other", {"data": encoded}, manifests.SYSTEM_NAMESPACE)
        until(lambda: mirror_value(local_env) == "rotated", "a change of the other Secret is mirrored")
        client.patch(
            TERRAFORM_CLUSTER_IDENTITY,
            manifests.IDENTITY,
            {"spec": {"secretRef": {"name": "cloud-credentials"}}},
        )
        until(lambda: "finalizers" not in other()["metadata"], "the unused Secret has no finalizer")

    def test_switching_the_identity_deletes_the_old_mirror(self, local_env: LocalEnvironment) -> None:
        client = local_env.client
        until(lambda: mirror_value(local_env) != "", "the credentials are mirrored")
        other = manifests.identity(secret_name="second-credentials")
        other["metadata"]["name"] = "second"
        client.create(
            SECRET,
            manifests.secret("second-credentials", manifests.SYSTEM_NAMESPACE, {"TOKEN": "2"}),
            manifests.SYSTEM_NAMESPACE,
        )
        client.create(TERRAFORM_CLUSTER_IDENTITY, other)
        client.create(
            SECRET,
            manifests.secret("local", manifests.DEFAULT_NAMESPACE, {"TOKEN": "local"}),
            manifests.DEFAULT_NAMESPACE,
        )

        def mirrors() -> list[str]:
            found = client.list(
                SECRET, manifests.DEFAULT_NAMESPACE, label_selector=f"{labels.MIRRORED}=true"
            ).items
            return [name_of(secret) for secret in found]

        def users(identity: str) -> list[str]:
            return status_of(local_env, TERRAFORM_CLUSTER_IDENTITY, identity).get("namespaces", [])

        def switch(**reference: str) -> None:
            patch = {"spec": {"identityRef": {"kind": None, **reference}}}
            client.patch(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME, patch, manifests.DEFAULT_NAMESPACE)

        until(
            lambda: users(manifests.IDENTITY) == [manifests.DEFAULT_NAMESPACE],
            "the identity lists the namespace",
        )
        switch(name="second")
        only_second = [names.credential_mirror("second")]
        until(lambda: mirrors() == only_second, "only the new mirror is there")
        until(
            lambda: users("second") == [manifests.DEFAULT_NAMESPACE], "the new identity lists the namespace"
        )
        until(lambda: users(manifests.IDENTITY) == [], "the old identity lists no namespace")
        switch(name="local", kind="Secret")
        until(lambda: mirrors() == [], "a Secret of the namespace needs no mirror")
        assert (
            client.get(SECRET, "local", manifests.DEFAULT_NAMESPACE)["metadata"].get("ownerReferences")
            is None
        )
        switch(name=manifests.IDENTITY)
        until(
            lambda: mirrors() == [names.credential_mirror(manifests.IDENTITY)],
            "the original mirror exists again",
        )

    def test_the_capacity_of_a_machine_template_is_published(self, local_env: LocalEnvironment) -> None:
        kind, capacity = TERRAFORM_MACHINE_TEMPLATE, {"cpu": "4", "memory": "16Gi"}
        spec = {"capacity": capacity, "template": {"spec": {"source": {"image": manifests.MACHINE_IMAGE}}}}
        local_env.client.create(
            kind, {"metadata": {"name": "workers"}, "spec": spec}, manifests.DEFAULT_NAMESPACE
        )
        status = until(lambda: status_of(local_env, kind, "workers"), "the capacity is published")
        assert (status["capacity"], status["capacitySource"]) == (capacity, {"source": "Spec"})
        metrics = http_get(f"http://{address_of(local_env, 'metrics')}/metrics")[1]
        assert 'max_concurrent_reconciles{controller="terraformmachinetemplate"} 1.0' in metrics
