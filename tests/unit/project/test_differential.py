"""How the differential test of status writes decides what the current source must store."""

import pytest
from hack.compat.differential.programs import difference, expectations


def outcome(*values: int) -> list[dict[str, int]]:
    return [{"size": value} for value in values]


@pytest.mark.parametrize(
    ("releases", "current", "found"),
    [
        pytest.param([(1, 2), (1, 2)], (1, 2), "", id="all agree"),
        pytest.param([(1, 2), (1, 2)], (1, 3), "after step 2, size is 3 instead of 2", id="current differs"),
        pytest.param([(1, 2), (1, 2)], (1,), "step 2 does not finish", id="current is stuck"),
        pytest.param([(1, 2), (0, 2)], (3, 3), "", id="releases disagree from the first step"),
        pytest.param(
            [(0,), (1,), (1,)], (0,), "after step 1, size is 0 instead of 1", id="correction is undone"
        ),
    ],
)
def test_current_source_must_match_where_the_releases_agree(releases, current, found) -> None:
    assert difference(outcome(*current), [*expectations([outcome(*each) for each in releases])]) == found
