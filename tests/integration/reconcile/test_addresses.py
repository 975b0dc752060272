"""A machine gets its addresses from IPAM claims, and releases them only when no instance can have them."""

from __future__ import annotations

import json

import pytest
from tests.support.cluster_backup import RestoreOptions, Tool, lose_namespace, restore_backup, take_backup
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.ipam import Allocator, pool_ref

from captf_controllers.api import labels
from captf_controllers.api.kinds import IP_ADDRESS_CLAIM
from captf_runtime.client import Forbidden
from captf_runtime.objects import NAMESPACE, Object, is_deleting, labels_of
from captf_runtime.testing.faults import Match, error

CLAIM = "captf-ip0-m1"
POOLS = [pool_ref("nodes")]
FIRST = {"address": "10.0.0.10", "prefix": 24, "gateway": "10.0.0.1"}
RESERVED = {CLAIM: "10.0.0.10"}
DEPENDENCIES = "DependenciesReady"


@pytest.fixture
def case(machine_case: Case) -> Case:
    return machine_case


@pytest.fixture
def ipam(harness: Harness) -> Allocator:
    return Allocator(harness.client, TEAM, "nodes", ["10.0.0.10", "10.0.0.11"], gateway="10.0.0.1")


def settle(case: Case, ipam: Allocator) -> None:
    """Let the machine, the garbage collector and the IPAM provider react to each other."""
    for _ in range(2):
        case.settle()
        case.harness.step()
        ipam.step()
    case.settle()


def start_apply(case: Case, ipam: Allocator) -> None:
    case.add(addressesFromPools=POOLS)
    settle(case, ipam)


def provision(case: Case, ipam: Allocator) -> None:
    def build() -> None:
        start_apply(case, ipam)
        case.end()
        case.settle()

    case.harness.cached_setup("a machine with an address", build)


def destroy(case: Case, ipam: Allocator) -> None:
    case.delete(keep=False)
    case.settle()
    case.end()
    settle(case, ipam)
    assert case.released


def passed(case: Case, op: str) -> list[Object] | None:
    return json.loads(case.run_files(case.job(op))["terraform.tfvars.json"]).get("captf_addresses")


def claims(case: Case) -> list[Object]:
    return case.harness.reader.list(IP_ADDRESS_CLAIM, TEAM)


def claim_owners(case: Case) -> list[str]:
    return [labels_of(claim)[labels.OWNER_UID] for claim in claims(case)]


def delete_claim(ipam: Allocator) -> None:
    ipam.client.delete(IP_ADDRESS_CLAIM, CLAIM, TEAM, propagation_policy="Background")


def ipam_requests(case: Case) -> list[str]:
    return [request.verb for request in case.harness.requests() if request.resource.startswith("ipaddress")]


def test_apply_waits_for_all_addresses_and_gets_them_in_order(case: Case, ipam: Allocator) -> None:
    ipv6 = Allocator(ipam.client, TEAM, "v6", ["fd00::10"], prefix=64)
    case.add(addressesFromPools=[ipv6.pool, ipam.pool, ipam.pool])
    case.patch({"metadata": {"labels": {labels.WATCH_FILTER: "blue"}}})
    settle(case, ipam)
    assert case.jobs() == []
    assert case.status_and_reason(DEPENDENCIES) == "Unknown/WaitingForIPAddress"
    assert f"IPAddressClaim {CLAIM} of InClusterIPPool v6" in case.message(DEPENDENCIES)
    expected = {labels.CLUSTER_NAME: "prod", labels.MOVE_HIERARCHY: "", labels.WATCH_FILTER: "blue"}
    assert labels_of(claims(case)[0]).items() >= expected.items()

    settle(case, ipv6)
    assert passed(case, "apply") == [
        {"address": "fd00::10", "prefix": 64, "gateway": None},
        FIRST,
        FIRST | {"address": "10.0.0.11"},
    ]


def test_exhausted_pool_is_reported_until_an_address_is_free(case: Case, ipam: Allocator) -> None:
    ipam.addresses = []
    start_apply(case, ipam)
    assert case.status_and_reason(DEPENDENCIES) == "False/WaitingForIPAddress"
    assert case.message(DEPENDENCIES) == (
        f"IPAddressClaim {CLAIM} of InClusterIPPool nodes has no address. The IPAM provider reports "
        "PoolExhausted: no address is free"
    )
    ipam.addresses = ["10.0.0.10"]
    settle(case, ipam)
    assert passed(case, "apply") == [FIRST]


@pytest.mark.parametrize("spec", [{}, {"addressesFromPools": []}])
def test_machine_without_pools_has_no_input_and_makes_no_request(
    case: Case, ipam: Allocator, spec: Object
) -> None:
    case.add(**spec)
    case.settle()
    assert passed(case, "apply") is None
    case.end()
    case.settle()
    destroy(case, ipam)
    assert ipam_requests(case) == []


def test_drift_check_makes_no_request_for_unchanged_claims(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    case.settle()
    case.harness.forget_requests()
    case.advance(3600)
    case.settle()
    assert passed(case, "drift") == [FIRST]
    case.end()
    case.settle()
    assert ipam_requests(case) == []


def test_address_is_released_only_after_a_successful_destroy(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    case.delete(policy="Foreground")
    case.harness.step()
    settle(case, ipam)
    (backoff,) = case.fail()
    case.advance(backoff)
    settle(case, ipam)
    assert passed(case, "destroy") == [FIRST]
    assert ipam.allocated() == RESERVED
    case.end()
    settle(case, ipam)
    assert (case.released, claims(case), ipam.allocated()) == (True, [], {})


@pytest.mark.parametrize("orphaned", [False, True])
def test_machine_that_created_nothing_releases_its_address(
    case: Case, ipam: Allocator, orphaned: bool
) -> None:
    case.add(addressesFromPools=[*POOLS, pool_ref("missing")])
    settle(case, ipam)
    assert ipam.allocated() == RESERVED
    if orphaned:
        case.patch({"metadata": {"ownerReferences": None}})
    case.delete()
    settle(case, ipam)
    assert (case.released, claims(case), ipam.allocated()) == (True, [], {})


def test_held_and_abandoned_machine_keeps_its_address_from_a_namesake(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    case.remove_secrets(case.states())
    case.delete(keep=False)
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (False, RESERVED)
    case.abandon()
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (True, RESERVED)

    start_apply(case, ipam)
    assert case.jobs() == []
    assert "belongs to an earlier machine" in case.message(DEPENDENCIES)
    case.delete()
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (True, RESERVED)


def remove_finalizer_by_hand(case: Case, ipam: Allocator) -> None:
    case.delete(keep=False)
    case.patch({"metadata": {"finalizers": None}})
    case.remove_secrets([*case.states(), *case.backups()])
    case.remove_inputs()
    settle(case, ipam)


def test_namesake_uses_a_leftover_claim_only_if_a_user_hands_it_over(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    remove_finalizer_by_hand(case, ipam)
    start_apply(case, ipam)
    assert case.jobs() == []
    assert f"remove the claim's label {labels.OWNER_UID}" in case.message(DEPENDENCIES)

    ipam.client.patch(IP_ADDRESS_CLAIM, CLAIM, {"metadata": {"labels": {labels.OWNER_UID: None}}}, TEAM)
    case.settle()
    assert passed(case, "apply") == [FIRST]
    assert claim_owners(case) == [case.uid]


def test_namesake_that_created_nothing_does_not_release_a_leftover_claim(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    remove_finalizer_by_hand(case, ipam)
    case.add(addressesFromPools=[*POOLS, pool_ref("missing")])
    case.settle()
    case.delete()
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (True, RESERVED)


def test_namesake_of_a_destroyed_machine_waits_for_the_release_and_claims_again(
    case: Case, ipam: Allocator
) -> None:
    provision(case, ipam)
    case.delete(keep=False)
    case.settle()
    case.end()
    case.settle()
    case.harness.step()
    case.add(addressesFromPools=POOLS)
    case.settle()
    assert case.jobs() == []
    assert case.message(DEPENDENCIES).startswith(f"Waiting for the deletion of IPAddressClaim {CLAIM}")
    ipam.addresses = ["10.0.0.11"]
    settle(case, ipam)
    assert passed(case, "apply") == [FIRST | {"address": "10.0.0.11"}]


def test_adopted_state_without_inputs_keeps_its_address(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    case.spec(deletionPolicy="Retain")
    case.delete(keep=False)
    settle(case, ipam)
    case.remove_inputs()
    case.add(addressesFromPools=POOLS, adoptRetainedState=True)
    settle(case, ipam)
    assert case.status_and_reason(DEPENDENCIES) == "True/DependenciesReady"


@pytest.mark.parametrize("pools", [POOLS, [], [pool_ref("other"), *POOLS]], ids=["same", "none", "other"])
def test_adoption_takes_back_the_retained_address(case: Case, ipam: Allocator, pools: list[Object]) -> None:
    provision(case, ipam)
    uid = case.uid
    case.spec(deletionPolicy="Retain")
    case.delete(keep=False)
    settle(case, ipam)
    start_apply(case, ipam)  # This machine does not adopt, so its deletion leaves the claim unchanged.
    case.delete(keep=False)
    settle(case, ipam)
    assert claim_owners(case) == [uid]

    case.add(addressesFromPools=pools, adoptRetainedState=True)
    settle(case, ipam)
    assert claim_owners(case) == [case.uid]
    assert case.status_and_reason(DEPENDENCIES) == "True/DependenciesReady"
    assert ipam.allocated() == RESERVED
    destroy(case, ipam)
    assert ipam.allocated() == {}


def test_externally_managed_machine_keeps_its_address(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    case.patch({"metadata": {"annotations": {"cluster.x-k8s.io/managed-by": "other"}}})
    case.delete()
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (True, RESERVED)


def test_claim_of_another_pool_is_neither_used_nor_released(case: Case, ipam: Allocator) -> None:
    case.add(addressesFromPools=[pool_ref("other")])
    spec = {"clusterName": "prod", "poolRef": ipam.pool}
    case.harness.create(IP_ADDRESS_CLAIM, {"metadata": {"name": CLAIM}, "spec": spec}, TEAM)
    settle(case, ipam)
    assert "refers to another pool" in case.message(DEPENDENCIES)
    case.delete()
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (True, RESERVED)


@pytest.mark.parametrize("secrets", [True, False])
@pytest.mark.parametrize("tool", Tool)
def test_restore_keeps_the_address(case: Case, ipam: Allocator, tool: Tool, secrets: bool) -> None:
    provision(case, ipam)
    backup = take_backup(case.harness)
    lose_namespace(case.harness)
    restore_backup(case.harness, backup, RestoreOptions(tool, secrets=secrets))
    ipam.addresses = ["10.0.0.99"]
    case.harness.step()
    settle(case, ipam)
    assert ipam.allocated() == RESERVED
    assert [is_deleting(claim) for claim in claims(case)] == [False]
    assert "IPAddress" not in case.status_and_reason(DEPENDENCIES)


def test_restored_machine_releases_its_address(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    backup = take_backup(case.harness)
    lose_namespace(case.harness)
    restore_backup(case.harness, backup, RestoreOptions(Tool.VELERO))
    settle(case, ipam)
    while case.unfinished_jobs():
        case.end()
        case.settle()
    destroy(case, ipam)
    assert ipam.allocated() == {}


def test_lost_claim_is_reported_and_not_replaced(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    case.settle()
    delete_claim(ipam)
    case.settle()
    assert case.status_and_reason(DEPENDENCIES) == "False/IPAddressLost"
    case.advance(3600)
    settle(case, ipam)
    assert passed(case, "drift") == [FIRST]
    assert "this machine's address 10.0.0.10" in case.message(DEPENDENCIES)
    assert case.status_and_reason("Ready") == "True/Ready"
    assert claims(case) == []
    case.end()
    destroy(case, ipam)


@pytest.mark.parametrize(
    ("address", "expected"), [("10.0.0.10", "True/DependenciesReady"), ("10.0.0.11", "False/IPAddressLost")]
)
def test_recreated_claim_must_have_the_applied_address(
    case: Case, ipam: Allocator, address: str, expected: str
) -> None:
    provision(case, ipam)
    (claim,) = claims(case)
    delete_claim(ipam)
    settle(case, ipam)
    ipam.addresses = [address]
    case.harness.create(IP_ADDRESS_CLAIM, {"metadata": {"name": CLAIM}, "spec": claim["spec"]}, TEAM)
    settle(case, ipam)
    assert case.status_and_reason(DEPENDENCIES) == expected


def test_failed_apply_is_retried_only_while_its_address_is_reserved(case: Case, ipam: Allocator) -> None:
    start_apply(case, ipam)
    case.end("failed")
    case.advance(case.settle())
    case.settle()
    assert passed(case, "apply") == [FIRST]
    case.end("failed")
    delete_claim(ipam)
    case.advance(600)
    settle(case, ipam)
    assert case.status_and_reason(DEPENDENCIES) == "False/IPAddressLost"
    assert (case.unfinished_jobs(), claims(case)) == ([], [])


def test_claim_that_is_deleted_before_the_apply_is_created_again(case: Case, ipam: Allocator) -> None:
    case.add(addressesFromPools=POOLS)
    case.settle()
    ipam.step()
    delete_claim(ipam)
    ipam.addresses = ["10.0.0.11"]
    settle(case, ipam)
    assert passed(case, "apply") == [FIRST | {"address": "10.0.0.11"}]


def test_terminating_namespace_deletes_the_claim_and_the_machine_reports_it(
    case: Case, ipam: Allocator
) -> None:
    provision(case, ipam)
    ipam.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (False, {})
    assert case.status_and_reason(DEPENDENCIES) == "False/IPAddressLost"


def test_pending_apply_is_not_replaced_as_if_its_inputs_had_changed(case: Case, ipam: Allocator) -> None:
    start_apply(case, ipam)
    case.block_pod()
    case.settle()
    assert (len(case.created_jobs()), case.stopped) == (1, False)


def fail_claim_requests(case: Case, code: int) -> None:
    case.harness.server.faults.add(Match(resource=IP_ADDRESS_CLAIM.plural), error(code))


@pytest.mark.parametrize(
    ("code", "advice"), [(404, "Install the IPAM CRDs"), (403, "the manager's ClusterRole")]
)
def test_missing_crd_or_permission_is_reported_and_does_not_block_the_deletion(
    case: Case, code: int, advice: str
) -> None:
    case.add(addressesFromPools=POOLS)
    fail_claim_requests(case, code)
    assert case.settle() == 30
    assert advice in case.message(DEPENDENCIES)
    case.delete()
    case.settle()
    assert case.released


def test_rejected_release_is_retried(case: Case, ipam: Allocator) -> None:
    provision(case, ipam)
    fail_claim_requests(case, 403)
    case.delete()
    case.settle()
    case.end()
    with pytest.raises(Forbidden):
        case.settle()
    assert not case.released
    case.harness.server.faults.clear()
    settle(case, ipam)
    assert (case.released, ipam.allocated()) == (True, {})
