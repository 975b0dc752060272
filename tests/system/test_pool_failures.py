"""Pool members that cannot be created or destroyed, with real Terraform and two resources for each member."""

from __future__ import annotations

import re
import shlex

import pytest
from tests.system.pool_members import create_pool, drain, members
from tests.system.tenant import Tenant

from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE as MEMBER
from captf_controllers.localenv.status import condition
from captf_runtime.objects import name_of

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_pool_publishes_the_members_that_can_be_created_and_reports_the_others(tenant: Tenant) -> None:
    tenant.cloud.reject("create", 2, "the zone has no capacity")
    pool = create_pool(tenant)
    pool.wait_condition("MembersReady", "False/MemberCreationFailed", containing="the zone has no capacity")
    assert condition(pool.object, "Ready")["status"] == "False"

    listed = tenant.client.list(MEMBER, tenant.namespace)
    working, failed = sorted(listed, key=lambda member: member["spec"]["failureDomain"])
    assert pool.object["spec"]["providerIDList"] == [working["spec"]["providerID"]]
    assert (tenant.cloud.servers(), tenant.cloud.calls("destroy")) == ([name_of(working)], [])
    assert "providerID" not in failed["spec"], "Terraform keeps the failed server in the state as tainted"
    assert condition(failed, "Ready")["reason"] == "ApplyFailed"
    assert "the zone has no capacity" in condition(failed, "Ready")["message"]


@pytest.mark.long
def test_member_that_cannot_be_destroyed_stops_no_other_and_is_never_created_again(tenant: Tenant) -> None:
    cloud = tenant.cloud
    pool = create_pool(tenant)
    pool.wait_ready()
    protected, other = members(tenant)
    cloud.reject("destroy", 1, "the server is protected")
    pool.annotate("cluster.x-k8s.io/paused", "")  # The next apply has all changes.
    pool.wait_condition("Paused", "True/Paused")
    drain(tenant, protected)
    drain(tenant, other)
    pool.annotate("cluster.x-k8s.io/paused", None)
    tenant.wait(lambda: other not in members(tenant) and len(members(tenant)) == 3, "both are replaced")
    assert cloud.servers() == sorted(members(tenant))
    pool.wait_condition("Stalled", "True/ChangeFailed", containing="the server is protected")

    # The retry destroys the server, but not its port.
    (cloud.folder / "port-in-use").touch()
    cloud.allow("destroy", 1)
    pool.set_variables(health_message="a correction ends the backoff")
    pool.wait_condition("MembersReady", "False/MemberDestroying", containing="captf state rm")
    port = f'module.role.terraform_data.port["{protected}"]'
    (command,) = re.findall(
        r"(?m)^ +captf (state rm .*)", tenant.captf("why", "terraformmachinepool", pool.name)
    )
    assert command.endswith(f"-n {tenant.namespace} '{port}'")
    tenant.captf(*shlex.split(command), "--yes")
    tenant.wait(lambda: protected not in members(tenant), "the member is removed")
    assert cloud.servers() == sorted(members(tenant))
    assert cloud.calls("create").count(protected) == 1
