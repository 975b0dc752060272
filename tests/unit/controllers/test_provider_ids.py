"""Which provider IDs stay in a pool's list. Cluster API deletes the Node of any other one without a drain."""

from __future__ import annotations

import pytest

from captf_controllers.controllers.machinepool import provider_ids_to_keep

ABSENT = {"ready", "unconfirmed", "lost"}


@pytest.mark.parametrize(
    ("may_be_other_code", "has_missing", "may_be_outdated", "kept"),
    [
        (False, False, False, set()),
        (False, False, True, ABSENT),
        (False, True, False, {"ready", "unconfirmed"}),
        (False, True, True, {"ready", "unconfirmed"}),
        (True, False, False, ABSENT),
        (True, False, True, ABSENT),
        (True, True, False, ABSENT),
        (True, True, True, ABSENT),
    ],
)
def test_absent_provider_id_stays_until_its_removal_is_certain(
    may_be_other_code: bool, has_missing: bool, may_be_outdated: bool, kept: set[str]
) -> None:
    result = provider_ids_to_keep(
        ABSENT,
        may_be_other_code=may_be_other_code,
        may_be_outdated=may_be_outdated,
        has_missing=has_missing,
        in_use={"ready", "listed"},
        unconfirmed={"unconfirmed"},
    )
    assert result == kept
