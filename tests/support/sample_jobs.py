"""The requests for Jobs of each operation, from which the golden Jobs are built."""

from __future__ import annotations

import msgspec

from captf_controllers.api.workspace import JobPolicy
from captf_controllers.jobs.podspec import Approval, Guard, JobRequest, JobTarget, Restore
from captf_controllers.jobs.policy import merge_policies

CLUSTER = JobTarget("TerraformCluster", "team-a", "prod", "0a1b2c3d-0000-4000-8000-000000000001", "prod")
MACHINE = JobTarget("TerraformMachine", "team-a", "web-0", "0a1b2c3d-0000-4000-8000-000000000002", "prod")
POOL = JobTarget("TerraformMachinePool", "team-a", "workers", "0a1b2c3d-0000-4000-8000-000000000003", "prod")

POLICY = {
    "activeDeadlineSeconds": 1800,
    "lockTimeoutSeconds": 120,
    "serviceAccountName": "deployer",
    "imagePullSecrets": [{"name": "regcred"}],
    "resources": {"limits": {"memory": "4Gi"}},
    "env": [
        {"name": "HTTPS_PROXY", "value": "http://proxy:3128"},
        {"name": "TF_LOG", "value": "TRACE"},
        {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "extra", "key": "token"}}},
    ],
    "securityContext": {"runAsUser": 1000, "capabilities": {"drop": ["NET_RAW"]}},
    "podSecurityContext": {"fsGroup": 2000, "supplementalGroups": [3000]},
}


def merged(**fields):
    return merge_policies(msgspec.convert(fields, JobPolicy))


def request(target=MACHINE, op="apply", **more):
    fields = {
        "attempt": 1,
        "inputs_hash": "h2:" + "0" * 64,
        "tick": "",
        "policy": merged(),
        "image": "registry.example/module:1.2.0",
        "runner_image": "registry.example/captf:0.1.0",
        "credentials_secret": "captf-creds-aws",
        "service_account": "captf-runner",
        **more,
    }
    if op == "restore" and "restore" not in more:
        fields["restore"] = Restore(7, ("captf-state-backup-x-m-7", "captf-state-backup-x-m-7-part-1"), 12)
    return JobRequest(target=target, op=op, **fields)


CASES = {
    "machine-apply": request(state_lock_version="none"),
    "cluster-apply-guarded": request(
        CLUSTER,
        guard=Guard("h2:" + "0" * 64),
        force_unlock="6f1c",
        after_failed_apply=True,
        state_lock_version="4711",
    ),
    "cluster-apply-approved": request(
        CLUSTER,
        attempt=2,
        guard=Guard("h2:" + "0" * 64),
        approval=Approval("p2:ab", "prod-0123456789"),
        drift_remediation=True,
        tick="remediate/2026-09-25T12:00:00Z",
    ),
    "cluster-plan": request(CLUSTER, "plan"),
    "pool-apply-exports": request(
        POOL,
        guard=Guard("h2:app", approval_hash="h2:app", allow_deletes_hash="h2:app"),
        after_interrupted_apply="captf-mp-workers-apply-a1-000000",
    ),
    "pool-apply-held": request(POOL, held_cluster_outputs=True),
    "machine-destroy": request(
        op="destroy",
        image="registry.example/module@sha256:" + "a" * 64,
        image_fallbacks=("registry.example/module:1.2.0",),
        state_lineage="6e1f0c5a-1f0b-4f0a-8f8e-2f6f0a1b9c3d",
    ),
    "machine-refresh": request(op="refresh", tick="2026-09-25T12:00:00Z"),
    "cluster-drift": request(CLUSTER, "drift", tick="2026-09-25T12:00:00Z", runner_events=False),
    "machine-restore": request(op="restore", tick="restore/captf-state-backup-x-m-7"),
    "machine-apply-full-policy": request(
        policy=merged(**POLICY), service_account="deployer", image_pull_policy="Always"
    ),
}
