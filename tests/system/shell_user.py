"""A user who runs the commands that CAPTF advises, for objects in the cloud of `tests.system.cloud`."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

from tests.support.forked import captf_command
from tests.system.tenant import TIMEOUT, Tenant, Workload

from captf_controllers.localenv import manifests
from captf_runtime.objects import SECRET


def image(name: str) -> str:
    return f"example.com/tests/{name}:v1"


class User:
    """Creates objects in a cloud of files, and follows advice in a shell."""

    def __init__(self, tenant: Tenant, folder: Path) -> None:
        self.tenant = tenant
        self.cloud = folder / "resources"
        self.cloud.mkdir()
        tenant.ensure(SECRET, manifests.secret("key", tenant.namespace, {"DEMO_TOKEN": "first-key"}))

    def spec(self, name: str) -> dict[str, Any]:
        """Return a spec whose first backoff is ten minutes, so that a test fails unless a step ends the backoff."""
        return {
            "image": image(name),
            "variables": {"cloud": str(self.cloud)},
            "jobs": {"failedJobsHistoryLimit": 1},
        }

    def cluster(self, name: str) -> Workload:
        return self.tenant.ready_cluster(identityRef={"kind": "Secret", "name": "key"}, **self.spec(name))

    def renew_key(self) -> None:
        self.tenant.client.patch(
            SECRET, "key", {"stringData": {"DEMO_TOKEN": "renewed-key"}}, self.tenant.namespace
        )

    def advice(self, workload: Workload, words: str) -> str:
        """Return the commands of the option with these words, or its text if the user must complete the command."""
        finding = json.loads(self.tenant.captf("why", workload.kind.kind, workload.name, "-o", "json"))[
            "findings"
        ][0]
        (option,) = [one for one in finding["exits"] if words in one["purpose"]]
        return "\n".join(option["commands"] or re.findall(r"\(((?:captf|kubectl) [^;)]+)", option["purpose"]))

    def run(self, workload: Workload, script: str, **variables: str) -> None:
        script = re.sub(r"captf state (rm|push)", r"\g<0> --yes", script)
        variables |= {"kind": workload.kind.kind, "name": workload.name, "namespace": self.tenant.namespace}
        variables |= {"KUBECONFIG": str(self.tenant.local_env.kubeconfig), "HOME": str(self.cloud.parent)}
        command = [
            "bash",
            "-euo",
            "pipefail",
            "-c",
            f'captf() {{ {shlex.join(captf_command())} "$@"; }}\n{script}',
        ]
        subprocess.run(
            command, cwd=self.cloud.parent, env=os.environ | variables, timeout=TIMEOUT, check=True
        )

    def left_after(self, workload: Workload) -> list[str]:
        workload.wait_deleted()
        return sorted(path.name for path in self.cloud.iterdir())
