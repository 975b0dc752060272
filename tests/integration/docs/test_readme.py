"""The manager's command and the controller in the README run as printed."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY

from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.localenv.environment import load_crds
from captf_runtime import Client
from captf_runtime.objects import CONFIG_MAP
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.waiting import eventually

README = (REPOSITORY / "README.md").read_text().replace("\\\n", "")
#: The default addresses have fixed ports on every interface.
LOCAL_PORTS = ["--health-addr=127.0.0.1:0", "--diagnostics-address=127.0.0.1:0"]


@contextmanager
def running(command, kubeconfig):
    with subprocess.Popen(command, env={**os.environ, "KUBECONFIG": str(kubeconfig)}) as process:
        try:
            yield
        finally:
            process.terminate()
    assert process.returncode == 0


@pytest.mark.real_apiserver
def test_manager_runs_with_the_printed_flags():
    (line,) = re.findall(r"(?m)^\.venv/bin/(captf-manager .*)", README)
    program, *flags = shlex.split(line)
    command = [Path(sys.executable).with_name(program), *flags, *LOCAL_PORTS]
    cluster = {
        "metadata": {"name": "readme"},
        "spec": {"source": {"image": "example.com/cluster:v1"}, "identityRef": {"name": "demo"}},
    }
    with (
        ApiServer(crds=load_crds()) as server,
        Client.from_config(kubeconfig=server.kubeconfig()) as client,
        running(command, server.kubeconfig()),
    ):
        client.create(TERRAFORM_CLUSTER, cluster, "default")
        eventually(
            lambda: client.get(TERRAFORM_CLUSTER, "readme", "default")["status"].get("conditions"),
            timeout=180,
        )


def test_controller_keeps_a_config_map_for_each_website(client, start_operator):
    (program,) = re.findall(r"(?s)```python\n(.*?)```", README)
    example = {"__name__": __name__}
    exec(program, example)
    start_operator(example["operator"])

    example["WEBSITE"].create(client, "readme", "default", spec=example["Spec"](html="Hello"))

    (child,) = eventually(
        lambda: client.list(CONFIG_MAP, "default", field_selector="metadata.name=readme").items
    )
    assert child["data"] == {"index.html": "Hello"}
