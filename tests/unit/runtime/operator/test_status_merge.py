"""The three-way merge of a status."""

import pytest

from captf_runtime.operator.status_merge import Merge, next_status

READY = {"type": "Ready", "status": "True"}
FAILED = {"type": "Ready", "status": "False", "message": "failed"}
AUDITED = {"type": "Audited", "status": "True"}


@pytest.mark.parametrize(
    ("base", "ours", "theirs", "merged"),
    [
        pytest.param({"a": 1, "b": 1}, {"b": 1}, {"a": 1, "b": 2}, {"b": 2}, id="different fields"),
        pytest.param(None, ["x"], ["y"], ["x", "y"], id="both add an entry"),
        pytest.param([], ["x", "y"], ["y", "z"], ["x", "y", "z"], id="both add the same entry"),
        pytest.param(["x", "y"], ["x", "y", "z"], ["y"], ["y", "z"], id="they remove an entry"),
        pytest.param(["x"], None, ["x", "y"], ["y"], id="we remove the list"),
        pytest.param([1], [1, 1], [1, 2], [1, 1, 2], id="repeated entries"),
        pytest.param(
            [{"name": "x"}],
            [{"name": "x", "a": 1}],
            [{"name": "x", "b": 2}],
            [{"name": "x", "a": 1, "b": 2}],
            id="both edit a named entry",
        ),
        pytest.param(
            {"conditions": []},
            {"conditions": [READY]},
            {"conditions": [FAILED, AUDITED]},
            {"conditions": [READY, AUDITED]},
            id="conditions",
        ),
    ],
)
def test_changes_of_both_sides_are_kept(base, ours, theirs, merged) -> None:
    merge = Merge()
    assert merge.of(base, ours, theirs) == merged
    assert merge.of(base, ours, merged) == merged
    assert not merge.overwritten


def test_our_value_replaces_theirs_and_the_field_is_recorded() -> None:
    merge = Merge()
    assert merge.of({}, {"a": {"b": 1}}, {"a": {"b": 2, "c": 3}}) == {"a": {"b": 1, "c": 3}}
    assert merge == Merge(contested=True, overwritten={("a", "b")})


@pytest.mark.parametrize(
    ("role", "expected", "current", "wanted", "result", "contested"),
    [
        pytest.param("untouched", 1, 2, 1, 2, False, id="untouched field"),
        pytest.param("changed", ["own"], ["own"], ["new"], ["new"], False, id="own list is replaced"),
        pytest.param("changed", ["own"], ["own", "x"], ["new"], ["new", "x"], True, id="other adds"),
        pytest.param("changed", ["a", "b"], ["a"], ["a", "b", "c"], ["a", "c"], True, id="other removes"),
        pytest.param("changed", 1, 2, 3, 3, True, id="other changes a value"),
        pytest.param("published", 1, 2, 1, 1, False, id="published value is restored"),
        pytest.param("published", ["a"], [], ["a"], ["a"], False, id="published list is restored"),
        pytest.param("published", ["a"], ["a", "x"], ["a"], ["a", "x"], False, id="published list grows"),
    ],
)
def test_next_status_merges_only_with_another_writer(
    role, expected, current, wanted, result, contested
) -> None:
    merge = Merge()
    changed, published = ({("f",)} if role == each else set() for each in ("changed", "published"))
    assert next_status({"f": wanted}, changed, published, {"f": expected}, {"f": current}, merge) == {
        "f": result
    }
    assert merge.contested == contested
