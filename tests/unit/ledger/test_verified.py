"""A Job is compared with the values that last saw the resources."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from captf_controllers.api.owner import Owner
from captf_controllers.inputs.rendering import Files
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.ledger.verified import (
    PeerCredentials,
    request_verification,
    values_verified,
    with_peers,
)

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def inputs(job: str = "first", **values: Any) -> RunInputs:
    tfvars = {"replicas": 1, "bootstrap_data": "", "captf_cluster_outputs": {}, "region": "east"} | values
    return RunInputs(
        Files(b"{}", json.dumps(tfvars).encode()), "h", "image:1", "cloud", "", job, environment="{}"
    )


def applied(run: RunInputs, ledger: Ledger | None = None, kind: str = "TerraformMachinePool") -> Ledger:
    """Return the ledger after a successful apply that reported no verified values, as in earlier releases."""
    ledger = transitions.apply_started(ledger or Ledger(Owner(kind, "team", "one", "uid")), run)
    return transitions.apply_succeeded(transitions.inputs_applied(ledger, run.job, run, ""), run.job)


def verified(ledger: Ledger, key: str, *seen: str, **more: Any) -> Ledger:
    return values_verified(ledger, request_verification(ledger, inputs(), "salt"), key, seen, **more)


def peer_for(other: Ledger, created: datetime) -> PeerCredentials | None:
    request = request_verification(applied(inputs()), inputs(), "salt")
    return next(iter(with_peers(request, inputs(), [other.verified], created).peers), None)


@pytest.mark.parametrize(
    ("run", "changed"),
    [
        (inputs(replicas=3, bootstrap_data="eA=="), ()),
        (inputs(region="west", size=1), ("variables.region", "variables.size")),
        (inputs(captf_cluster_outputs={"region": "west"}), ("exports",)),
        (replace(inputs(), image="image:2"), ("source.image",)),
        (replace(inputs(), identity_kind="Secret"), ("identityRef",)),
        (replace(inputs(), environment='{"env":[]}'), ("jobs",)),
    ],
)
def test_changed_settings_are_named(run: RunInputs, changed: tuple[str, ...]) -> None:
    request = request_verification(verified(applied(inputs()), "key"), run, "unused")
    assert (request.changed, request.credentials, request.salt) == (changed, "key", "salt")


def test_applied_inputs_of_an_earlier_release_are_verified_except_for_their_credentials() -> None:
    request = request_verification(applied(inputs()), inputs(), "salt")
    assert (request.changed, request.credentials) == ((), "")


@pytest.mark.parametrize(
    ("run", "changed"),
    [
        (inputs(), ()),
        (replace(inputs(), environment='{"env":[]}'), ("jobs (not recorded)",)),
        (inputs(region="west"), ("jobs (not recorded)", "variables.region")),
    ],
)
def test_unrecorded_job_environment_is_unchanged_if_a_peer_has_verified_it(
    run: RunInputs, changed: tuple[str, ...]
) -> None:
    request = request_verification(applied(replace(inputs(), environment="")), run, "own salt")
    assert "jobs (not recorded)" in with_peers(request, run, [None], NOW).changed
    cluster = verified(applied(inputs(), kind="TerraformCluster"), "key", "aws")
    request = with_peers(request, run, [cluster.verified], NOW)
    assert (request.changed, bool(request.peers)) == (changed, not changed)


def test_inputs_of_an_apply_that_never_ran_are_not_verified() -> None:
    ledger = transitions.apply_started(Ledger(Owner("TerraformCluster", "team", "one", "uid")), inputs())
    assert request_verification(ledger, inputs(), "salt").changed == ("unknown",)


def test_apply_without_a_result_replaces_the_verified_values() -> None:
    ledger = transitions.apply_started(verified(applied(inputs()), "key"), inputs("second", region="west"))
    assert request_verification(ledger, inputs(), "new").changed == ()
    request = request_verification(transitions.resources_changed(ledger, "second"), inputs(), "new")
    assert (request.changed, request.credentials) == (("variables.region",), "")


def test_fingerprints_of_many_variables_fit_in_an_annotation() -> None:
    many = inputs(**{f"variable_{number}": number for number in range(20_000)})
    request = request_verification(applied(inputs()), many, "salt")
    assert "variables" in request.changed
    assert len(msgspec.json.encode(request)) < 1000


@pytest.mark.parametrize("kind", ["TerraformCluster", "TerraformMachinePool"])
def test_only_a_cluster_confirms_the_key_that_created_it(kind: str) -> None:
    ledger = verified(verified(applied(inputs(), kind=kind), "key"), "key", "aws")
    assert (peer_for(ledger, NOW) is not None) == (kind == "TerraformCluster")
    peer = peer_for(verified(ledger, "rotated", "aws"), NOW)
    assert (peer.credentials, peer.providers) == ("rotated", ("aws",))


def test_cluster_that_was_moved_to_another_account_confirms_no_key_for_older_machines() -> None:
    ledger = verified(applied(inputs(), kind="TerraformCluster"), "key", "aws")
    ledger = verified(verified(ledger, "other account", relocated=NOW), "rotated", "aws")
    assert peer_for(ledger, NOW - timedelta(days=1)) is None
    assert peer_for(ledger, NOW + timedelta(days=1)) is not None
