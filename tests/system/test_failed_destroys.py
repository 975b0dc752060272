"""With the manager and real Terraform, the printed advice finishes each destroy that cannot finish by itself.

Each resource is a file in the tenant's cloud.
"""

from __future__ import annotations

import base64
import gzip
import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.support.runbooks import RUNBOOKS
from tests.system.installation import Installation
from tests.system.places import write_mirror
from tests.system.shell_user import User, image
from tests.system.tenant import Tenant, Workload

from captf_controllers.api import names
from captf_controllers.localenv.environment import MODULES, LocalEnvironment, find_runtime
from captf_controllers.state.parsing import MAX_STATE_BYTES
from captf_runtime.objects import SECRET
from captf_runtime.testing.programs import require

pytestmark = pytest.mark.long

HEAD = 'variable "cloud" { type = string }\n'
PROVIDER = 'terraform {\n required_providers {\n cloud = { source = "example.com/test/cloud" }\n }\n}\n'


def scripted(
    name: str, *, create: str = ":", destroy: str = ":", more: str = "", protected: str = "false"
) -> str:
    """Return a resource that needs no provider. A command that fails stops its creation or its destroy."""
    return f"""
    resource "terraform_data" "{name}" {{
      input = {{ file = "${{var.cloud}}/{name}", deletion_protection = {protected} }}
      {more}
      provisioner "local-exec" {{ command = "{create} && : > ${{self.input.file}}" }}
      provisioner "local-exec" {{
        when    = destroy
        command = "{destroy} && rm -f ${{self.input.file}}"
      }}
    }}
    """


def readable(name: str, more: str = "") -> str:
    """Return a resource that its provider reads."""
    head = f'{PROVIDER}resource "local_file" "{name}"'
    return f'{head} {{\nprovider = cloud\ncontent = "x"\nfilename = "${{var.cloud}}/{name}"\n{more}\n}}\n'


NETWORK = scripted("network")
IN_NETWORK = "depends_on = [terraform_data.network]"
PROTECTION = "if ${self.input.deletion_protection}; then echo deletion_protection is on; exit 1; fi"
LOOKUP = 'data "local_file" "lookup" {\nprovider = cloud\nfilename = "${path.module}/main.tf"\n}\n'
SOURCES = {
    "plain": NETWORK,
    "addon": NETWORK + readable("addon"),
    "machine": scripted("vm") + scripted("dns", destroy="false", more="depends_on = [terraform_data.vm]"),
    "protected": NETWORK
    + scripted("database", destroy=PROTECTION, more=IN_NETWORK, protected="var.protect")
    + 'variable "protect" { default = true }\n',
    "locked": scripted(
        "database", destroy="if [ -e ${self.input.file}.lock ]; then echo It is protected; exit 1; fi"
    ),
    "guarded": NETWORK + LOOKUP + readable("addon", "lifecycle { prevent_destroy = true }"),
    "upgrade": NETWORK
    + readable("record")
    + scripted("gateway", create="false", more="depends_on = [local_file.record]"),
    "expiring": scripted("network", destroy="[ $DEMO_TOKEN = renewed-key ]"),
}


@pytest.fixture(scope="module")
def local_env(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalEnvironment]:
    folder, modules = tmp_path_factory.mktemp("images"), {}
    for name, source in SOURCES.items():
        modules[image(name)] = shutil.copytree(
            MODULES / ("machine" if name == "machine" else "cluster"), folder / name
        )
        (folder / name / "more.tf").write_text(HEAD + source)
    write_mirror(folder / "mirror")
    (folder / "empty").mkdir()
    providers = {
        image(name): folder / ("mirror" if PROVIDER in source else "empty")
        for name, source in SOURCES.items()
    }
    with Installation(runtime=find_runtime(), modules=modules, providers=providers) as local_env:
        yield local_env


def fail_destroy(workload: Workload) -> str:
    workload.delete()
    return workload.wait_condition("ApplyJobSucceeded", "False/DestroyFailed", containing="Next attempt")


def unreadable_addon_is_given_up(user: User) -> None:
    cluster = user.cluster("addon")
    (user.cloud / "addon").unlink()
    (user.cloud / "addon").mkdir()
    fail_destroy(cluster)
    user.run(cluster, user.advice(cluster, "destroy the rest"))
    assert user.left_after(cluster) == ["addon"]
    assert cluster.wait_event("ResourcesForgotten").endswith("untracked: module.role.local_file.addon")


def renewed_key_ends_the_backoff(user: User) -> None:
    cluster = user.cluster("expiring")
    # With a history of one Job, a new key only shortens the backoff.
    cluster.patch({"spec": {"jobs": {"failedJobsHistoryLimit": 2}}})
    fail_destroy(cluster)
    user.run(cluster, user.advice(cluster, "after you have fixed the cause"))
    user.tenant.wait(
        lambda: [job.is_recorded for job in cluster.jobs("destroy")] == [True, True], "two failures"
    )
    user.renew_key()
    assert user.left_after(cluster) == []


def machine_comes_and_goes_while_a_taint_waits(user: User) -> None:
    cluster = user.cluster("plain")
    user.tenant.captf("state", "taint", "tfc", cluster.name, "module.role.terraform_data.network", "--yes")
    cluster.wait_condition("ApplyJobSucceeded", "False/DestructivePlanBlocked")
    machine = user.tenant.machine("m1", **user.spec("machine"))
    machine.wait_ready()
    fail_destroy(machine)
    user.run(machine, RUNBOOKS["give-up"], address=user.advice(machine, "destroy the rest").split()[-1])
    assert user.left_after(machine) == ["dns", "network"]
    (user.cloud / "network").write_text("old")
    user.tenant.captf("plan", "approve", "tfc", cluster.name, "--yes")
    cluster.wait_applied()
    assert (user.cloud / "network").read_text() == ""


def protection_is_turned_off_as_advised(user: User) -> None:
    cluster = user.cluster("protected")
    fail_destroy(cluster)
    cluster.set_variables(protect=False)
    assert "keeps its value in the state" in cluster.wait_event("DestroyInputsMismatch")
    cluster.wait_condition("ApplyJobSucceeded", "False/DestroyFailed", containing="-destroy-a2")
    editor = r"sed -i.old -E s/(protection.:.?)true/\1false/g"
    user.run(cluster, user.advice(cluster, "off in the state"), EDITOR=editor)
    assert user.left_after(cluster) == []


def protection_is_turned_off_with_the_runbook(user: User) -> None:
    cluster = user.cluster("protected")
    fail_destroy(cluster)
    user.run(cluster, RUNBOOKS["unprotect"])
    assert user.left_after(cluster) == []


def protection_is_turned_off_in_the_cloud(user: User) -> None:
    cluster = user.cluster("locked")
    (user.cloud / "database.lock").touch()
    fail_destroy(cluster)
    (user.cloud / "database.lock").unlink()
    user.run(cluster, user.advice(cluster, "off on your platform"))
    assert user.left_after(cluster) == []


def prevent_destroy_needs_another_image(user: User) -> None:
    require("kubectl")
    cluster = user.cluster("guarded")
    user.renew_key()
    assert "allow-missing" not in fail_destroy(cluster) + user.tenant.captf("why", "tfc", cluster.name)
    user.run(cluster, user.advice(cluster, "no prevent_destroy").replace("IMAGE", image("addon")))
    assert user.left_after(cluster) == []


def upgrade_that_added_a_provider_needs_no_user(user: User) -> None:
    cluster = user.cluster("plain")
    cluster.patch({"spec": {"source": {"image": image("upgrade")}}})
    cluster.wait_condition("ApplyJobSucceeded", "False/ApplyFailed")
    assert (user.cloud / "record").exists()
    cluster.delete()
    assert user.left_after(cluster) == []


def oversized_state_is_made_smaller(user: User) -> None:
    cluster, tenant = user.cluster("plain"), user.tenant
    state = json.loads(tenant.captf("state", "pull", "tfc", cluster.name))
    instance = {"schema_version": 0, "attributes": {"id": "x" * MAX_STATE_BYTES}}
    state["resources"].append(state["resources"][0] | {"name": "large", "instances": [instance]})
    data = base64.b64encode(gzip.compress(json.dumps(state).encode())).decode()
    tenant.client.patch(
        SECRET, names.state_secret(cluster.suffix), {"data": {"tfstate": data}}, tenant.namespace
    )
    cluster.wait_condition("StateReadable", "False/StateCorrupt")
    cluster.delete()
    user.run(cluster, user.advice(cluster, "largest").replace("ADDRESS", "module.role.terraform_data.large"))
    assert user.left_after(cluster) == []


SCENARIOS = [
    unreadable_addon_is_given_up,
    renewed_key_ends_the_backoff,
    machine_comes_and_goes_while_a_taint_waits,
    protection_is_turned_off_as_advised,
    protection_is_turned_off_with_the_runbook,
    protection_is_turned_off_in_the_cloud,
    prevent_destroy_needs_another_image,
    upgrade_that_added_a_provider_needs_no_user,
    oversized_state_is_made_smaller,
]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_destroy_finishes(tenant: Tenant, tmp_path: Path, scenario: Callable[[User], None]) -> None:
    scenario(User(tenant, tmp_path))


def test_only_resource_of_a_provider_is_given_up_after_a_key_rotation(tenant: Tenant, tmp_path: Path) -> None:
    user = User(tenant, tmp_path)
    cluster = user.cluster("addon")
    (user.cloud / "addon").unlink()
    (user.cloud / "addon").mkdir()
    fail_destroy(cluster)
    advice = user.advice(cluster, "destroy the rest")
    cluster.annotate("cluster.x-k8s.io/paused", "")
    cluster.wait_condition("Paused", "True/Paused")
    user.renew_key()
    user.run(cluster, advice)
    cluster.annotate("cluster.x-k8s.io/paused", None)
    assert user.left_after(cluster) == ["addon"]
