"""The recipes and runbooks for a control plane, as their pages have them, and access to the etcd of real nodes."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import yaml
from tests.e2e.real_cluster import docker
from tests.e2e.tutorial import example
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_runtime.objects import Object

RUNBOOKS = {
    name: commands
    for page in ("backup.md", "restore.md", "recipes.md")
    for name, commands in runbooks_of(REPOSITORY / "docs" / page).items()
}
CONTROL_PLANE_RECIPES = [
    example("recipes.md", name) for name in ("dns-name", "oidc", "audit-log", "encryption", "prometheus")
]
SNAPSHOT_RECIPE = example("backup.md", "etcd-snapshots")
#: What users of 0.7.0 pasted into their Clusters instead. The runbooks must keep working with it.
PASTED_SNAPSHOT_RECIPE: list[Object] = yaml.safe_load(
    Path(__file__).with_name("pasted_snapshots.yaml").read_text()
)
SNAPSHOT_URL = "https://backup.example.com/tutorial"


def api_server_flag(name: str, value: str) -> list[Object]:
    """Return a recipe that sets one flag."""
    return [
        {
            "name": "clusterConfiguration",
            "value": {"apiServer": {"extraArgs": [{"name": name, "value": value}]}},
        }
    ]


def etcd_members(node: str) -> set[str]:
    """Return the names of the voting members, according to the member on this node."""
    members = _call_etcd(node, "cluster/member/list", {})["members"]
    return {member["name"] for member in members if not member.get("isLearner")}


def stored_value(node: str, key: str) -> bytes:
    (entry,) = _call_etcd(node, "kv/range", {"key": base64.b64encode(key.encode()).decode()})["kvs"]
    return base64.b64decode(entry["value"])


def _call_etcd(node: str, path: str, body: Object) -> Object:
    pki = "/etc/kubernetes/pki/etcd"
    tls = ("--cacert", f"{pki}/ca.crt", "--cert", f"{pki}/peer.crt", "--key", f"{pki}/peer.key")
    url = f"https://127.0.0.1:2379/v3/{path}"
    return json.loads(
        docker("exec", node, "curl", "-fsS", "--max-time", "10", *tls, "--data", json.dumps(body), url)
    )
