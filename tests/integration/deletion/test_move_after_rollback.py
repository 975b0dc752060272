"""After a rollback, v0.10.0 removes the block-move annotation that this version leaves on every idle object."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from hack.compat.releases import check_out

#: Runs with the source and the test environment of the release.
SCENARIO = """
from tests.support.environment import TEAM, Harness
from captf_controllers.api.annotations import BLOCK_MOVE
from captf_controllers.api.kinds import CLUSTER

OBJECTS = ("TerraformCluster", "prod"), ("TerraformMachine", "m1"), ("TerraformMachinePool", "p1")
with Harness() as harness:
    for kind, name in OBJECTS:
        harness.provisioned(kind, name)
    for paused in (True, False):
        harness.client.patch(CLUSTER, "prod", {"spec": {"paused": paused}}, TEAM)
        for kind, name in OBJECTS:
            harness.patch(kind, name, {"metadata": {"annotations": {BLOCK_MOVE: ""}}})
            harness.settle(kind, name)
            obj = harness.get(kind, name)
            print(BLOCK_MOVE in obj["metadata"]["annotations"] and "activeJob" not in obj["status"])
"""


def test_previous_release_unblocks_idle_objects(tmp_path: Path) -> None:
    release = check_out("v0.10.0", tmp_path / "release")
    environment = os.environ | {"PYTHONPATH": str(release / "src")}
    output = subprocess.check_output(
        [sys.executable, "-B", "-c", SCENARIO], cwd=release, env=environment, text=True
    )
    assert output.split() == ["False"] * 6
