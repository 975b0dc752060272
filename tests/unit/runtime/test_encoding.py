"""Kubeconfigs, the files that they refer to, and states are read as Windows tools write them."""

from __future__ import annotations

import codecs
import json
from pathlib import Path

import pytest

from captf_controllers.state.pushed import InvalidStateFileError, rewrite
from captf_runtime.client import ConfigError
from captf_runtime.client.config import from_kubeconfig

KUBECONFIG = """\
# größer
current-context: dev
clusters: [{name: dev, cluster: {server: "https://example.test", certificate-authority: ca.pem}}]
contexts: [{name: dev, context: {cluster: dev, user: me, namespace: team-a}}]
users: [{name: me, user: {tokenFile: token}}]
"""


def saved(text: str, encoding: str) -> bytes:
    mark = codecs.BOM_UTF16_BE if encoding == "utf-16-be" else b""
    return mark + text.replace("\n", "\r\n").encode(encoding)


def write_files(directory: Path, **encodings: str) -> str:
    """Write a kubeconfig and its files, by default as UTF-8 with a byte order mark. Return the value of KUBECONFIG."""
    for name, text in {"empty": "\n", "config": KUBECONFIG, "ca.pem": "CA", "token": "made-up\n"}.items():
        (directory / name).write_bytes(saved(text, encodings.get(Path(name).stem, "utf-8-sig")))
    return f"{directory}/empty:{directory}/config"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_kubeconfig_is_read_in_the_encodings_that_kubectl_accepts(tmp_path: Path, encoding: str) -> None:
    config = from_kubeconfig(write_files(tmp_path, empty=encoding, config=encoding))
    assert (config.server, config.namespace, config.ca_data) == ("https://example.test", "team-a", "CA")
    assert config.credentials.authorization() == "Bearer made-up"


@pytest.mark.parametrize("content", [KUBECONFIG.encode("utf-16")[:-1], KUBECONFIG.encode("latin-1")])
def test_undecodable_kubeconfig_is_a_config_error(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "config").write_bytes(content)
    with pytest.raises(ConfigError, match="is not UTF-8"):
        from_kubeconfig(str(tmp_path / "config"))


def test_pushed_state_may_have_a_byte_order_mark_but_is_not_utf16() -> None:
    resource = {"mode": "managed", "type": "a", "name": "größer", "provider": "p", "instances": [{}]}
    state = {
        "version": 4,
        "terraform_version": "1.11.4",
        "serial": 1,
        "lineage": "a",
        "resources": [resource],
    }
    text = json.dumps(state, ensure_ascii=False) + "\n"
    expected = rewrite(text.encode(), "", serial=2, guarded=True)
    assert rewrite(saved(text, "utf-8-sig"), "", serial=2, guarded=True) == expected
    with pytest.raises(InvalidStateFileError, match="not UTF-8"):
        rewrite(saved(text, "utf-16"), "", serial=2, guarded=True)
