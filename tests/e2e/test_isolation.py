"""By default, a module has no token and reaches no other state, in a namespace with a LimitRange and a tight quota."""

from __future__ import annotations

import json

import pytest
from tests.e2e.cluster import Cluster, Report, is_true, status
from tests.e2e.images import Images
from tests.e2e.slow_apply import until_creating
from tests.e2e.small_cluster import manifests

from captf_controllers.api import names
from captf_runtime.objects import name_of

pytestmark = pytest.mark.restricted

OTHER_STATE = names.state_secret("0123456789abcdef-c")
#: Runs in the module's container. It lists the tokens that it finds, and requests each path from the pod's sidecar.
PROBE = r"""
echo "tokens:$(find /var/run/secrets /captf /tmp /proc/[0-9]*/root/var/run/secrets -name token 2>/dev/null)."
port=$(grep -oP '"port": \K\d+' "$CAPTF_SIDECAR")
login=$(printf "runner:%s" "$(grep -oP '"password": "\K\w+' "$CAPTF_SIDECAR")" | base64)
for path; do
  exec 3<>"/dev/tcp/127.0.0.1/$port"
  printf 'GET %s HTTP/1.0\r\nAuthorization: Basic %s\r\n\r\n' "$path" "$login" >&3
  head -n 1 <&3 | cut -d ' ' -f 2
done
"""


def test_isolated_module_reaches_only_its_own_state(
    management: Cluster, images: Images, namespace: str, report: Report
) -> None:
    items = [obj for obj in manifests(images, ()) if name_of(obj) != "worker"]
    (spec,) = (obj["spec"] for obj in items if obj["kind"] == "TerraformCluster")
    spec |= {"variables": {"sleep_seconds": 30}}
    # The quota has room for exactly one Job with the default resources.
    quota = {"hard": {"requests.cpu": "250m", "requests.memory": "512Mi", "limits.memory": "2Gi"}}
    limits = {"limits": [{"type": "Container", "min": {"cpu": "50m"}}]}
    first = [
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "one-job"}, "spec": quota},
        {"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "minimum"}, "spec": limits},
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": OTHER_STATE},
            "stringData": {"tfstate": "-"},
        },
    ]
    objects = json.dumps({"apiVersion": "v1", "kind": "List", "items": [*first, *items]})
    management.kubectl("apply", "--namespace", namespace, "--filename=-", stdin=objects)
    until_creating(management, namespace, "site")

    report("look for a token and for another state from the module's container")
    job = status(management.get("terraformcluster", namespace, "site"))["activeJob"]["name"]
    paths = ("/state", f"/state/{OTHER_STATE}", f"/api/v1/namespaces/{namespace}/secrets/{OTHER_STATE}")
    inside = ("exec", f"job/{job}", "--namespace", namespace, "--container=source", "--")
    found = management.kubectl(*inside, "bash", "-c", PROBE, "probe", *paths)
    assert found.split() == ["tokens:.", "200", "400", "400"]

    management.until(
        "the cluster is Ready",
        lambda: is_true(management.get("terraformcluster", namespace, "site"), "Ready"),
    )
    management.kubectl("delete", "cluster", "site", "--namespace", namespace, "--wait=false")
    management.until(
        "the TerraformCluster is deleted", lambda: not management.list("terraformcluster", namespace)
    )
