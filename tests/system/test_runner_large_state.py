"""Real OpenTofu with a state that does not fit into one Secret."""

from __future__ import annotations

import base64
import random
from datetime import UTC, datetime
from pathlib import Path

import pytest
from hack.sidecar_api import api_access
from tests.system.module_image import ModuleImage

from captf_controllers.api import names
from captf_controllers.api.owner import Owner
from captf_controllers.state.backups import take_backup
from captf_controllers.state.parsing import assemble
from captf_controllers.state.reader import fetch_state, read_addresses, read_state
from captf_runtime.client import Client
from captf_runtime.objects import LEASE, NAMESPACE, SECRET
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.programs import require

OWNER = Owner("TerraformCluster", "team-a", "demo", "0000-1111")
NAMESPACE_NAME, SUFFIX = OWNER.namespace, OWNER.suffix
BACKEND = [f"--state-suffix={SUFFIX}", f"--namespace={NAMESPACE_NAME}"]


@pytest.mark.slow
@pytest.mark.long
def test_opentofu_applies_restores_and_destroys_a_state_above_one_mebibyte(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    with ApiServer(tls=True) as server, Client.from_config(kubeconfig=server.kubeconfig()) as client:
        client.create(NAMESPACE, {"metadata": {"name": NAMESPACE_NAME}})
        image = ModuleImage(tmp_path, runtime=require("tofu"))
        image.api_access = api_access(server, tmp_path)
        request.addfinalizer(image.stop_sidecar)
        (tmp_path / "ballast").write_bytes(base64.b64encode(random.Random(0).randbytes(600_000)))
        (image.module / "ballast.tf").write_text(
            f'resource "terraform_data" "ballast" {{\n  input = sensitive(file("{tmp_path}/ballast"))\n}}\n'
        )

        def resources() -> set[str]:
            assert not client.get(LEASE, names.state_lock_lease(SUFFIX), NAMESPACE_NAME)["spec"].get(
                "holderIdentity"
            )
            return {address.split(".")[-1] for address in read_addresses(client, NAMESPACE_NAME, SUFFIX)}

        outgrown = image.run("apply", *BACKEND)
        assert outgrown.exit == 0, outgrown.log[-3000:]
        first = resources()
        assert "ballast" in first
        backup = assemble(names.state_secret(SUFFIX), fetch_state(client, NAMESPACE_NAME, SUFFIX)).chunks
        assert len(backup) == 2
        taken = take_backup(
            client,
            OWNER,
            keep=1,
            cluster_name="demo",
            source_job="",
            pending_restore=None,
            now=datetime.now(UTC),
        ).taken
        copies = [client.get(SECRET, name, NAMESPACE_NAME)["data"]["tfstate"] for name in taken.chunks]
        assert list(map(base64.b64decode, copies)) == list(backup)
        on_state = [*BACKEND, f"--state-lineage={read_state(client, NAMESPACE_NAME, SUFFIX).state.lineage}"]

        image.configure(extra_resources=1)
        continued = image.run("apply", *on_state)
        assert (continued.exit, continued.result["changes"]["add"]) == (0, 1), continued.log[-3000:]
        assert resources() == first | {"extra[0]"}

        destroyed = image.run("destroy", *on_state)
        assert (destroyed.exit, resources()) == (0, set()), destroyed.log[-3000:]
        assert len(fetch_state(client, NAMESPACE_NAME, SUFFIX)) == 1

        restored = image.run("restore", *BACKEND, image.backup(*backup), "--restore-resources=2")
        assert (restored.exit, resources()) == (0, first), restored.log[-3000:]
