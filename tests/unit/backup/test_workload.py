"""A restore uses only the inline fields of a workload cluster's kubeconfig, which a tenant can write."""

from __future__ import annotations

import base64
import json

import pytest

from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.workload import inline_config, is_safe_for_kubectl
from captf_runtime.objects import Object

PROGRAMS_AND_FILES = {
    "exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "./plugin"},
    "auth-provider": {"name": "oidc"},
    "tokenFile": "token",
    "client-certificate": "tls.crt",
    "client-key": "tls.key",
}


def secret_with(text: str) -> Object:
    return {
        "metadata": {"name": "prod-kubeconfig"},
        "data": {"value": base64.b64encode(text.encode()).decode()},
    }


def kubeconfig(user: Object, server: str = "https://192.0.2.10:6443") -> str:
    cluster = {
        "server": server,
        "certificate-authority": "ca.crt",
        "proxy-url": "http://proxy.example.com",
        "insecure-skip-tls-verify": True,
    }
    document = {
        "current-context": "second",
        "contexts": [{"name": "first"}, {"name": "second", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
    }
    return json.dumps(document)


def test_programs_files_and_proxies_are_ignored() -> None:
    config = inline_config(secret_with(kubeconfig(PROGRAMS_AND_FILES | {"token": "inline"})))
    assert config.credentials.authorization() == "Bearer inline"
    assert (config.certificate, config.ca_file, config.ca_data) == (None, None, None)
    assert (config.proxy_url, config.verify) == ("", True)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (kubeconfig(PROGRAMS_AND_FILES), "has no inline credentials"),
        (kubeconfig({"token": "s3cret"}, "http://192.0.2.10"), "has no https server"),
        (kubeconfig({"token": "s3cret\nHeader: x"}), "invalid token"),
        (kubeconfig({"client-key-data": "s3cret"}), "is invalid"),
        ("token: 's3cret", "is invalid"),
        ("[" * 2000, "more than 100 opening brackets"),
        ("- " * 2000, "is invalid"),
        ("a" * (65 << 10), "is larger than 64 KiB"),
    ],
    ids=range(8),
)
def test_unusable_kubeconfig_is_reported_without_its_content(text: str, message: str) -> None:
    with pytest.raises(BackupError, match=message) as raised:
        inline_config(secret_with(text))
    assert "s3cret" not in str(raised.value)


OF_CLUSTER_API = """\
apiVersion: v1
kind: Config
current-context: admin@prod
preferences: {}
clusters:
- name: prod
  cluster:
    server: https://192.0.2.10:6443
    certificate-authority-data: Y2E=
contexts:
- name: admin@prod
  context: {cluster: prod, user: admin}
users:
- name: admin
  user:
    client-certificate-data: Y2VydA==
    client-key-data: a2V5
"""


@pytest.mark.parametrize(
    "text",
    [
        *(f"{OF_CLUSTER_API}    {field}: {json.dumps(value)}" for field, value in PROGRAMS_AND_FILES.items()),
        OF_CLUSTER_API + "    <<: {tokenFile: token}",
        OF_CLUSTER_API + "  User: {tokenFile: token}",
        OF_CLUSTER_API + "- {name: admin, user: {tokenFile: token}}",
        OF_CLUSTER_API + "Users: []",
        OF_CLUSTER_API + "---\nusers: []",
        OF_CLUSTER_API.replace("    server:", "    proxy-url: http://proxy.example.com\n    server:"),
    ],
    ids=range(11),
)
def test_kubeconfig_with_an_ignored_field_is_not_given_to_kubectl(text: str) -> None:
    assert is_safe_for_kubectl(secret_with(OF_CLUSTER_API))
    assert not is_safe_for_kubectl(secret_with(text))
