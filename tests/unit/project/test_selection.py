"""Tests that the selection and the order of a test run lose no row, no kind and no test."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.support.selection import order_for_workers, repeated_kinds

KINDS = CLUSTER, MACHINE, POOL = "TerraformCluster", "TerraformMachine", "TerraformMachinePool"


class Item:
    def __init__(self, file, *markers, **params):
        self.path, self.nodeid = Path(file), f"{file}::test[{params}]"
        self.callspec = SimpleNamespace(params=params)
        self.get_closest_marker = markers.__contains__


def selected(pairs, file="tests/integration/test_a.py"):
    items = {Item(file, case=kind, row=row): (kind, row) for kind, row in pairs}
    repeated = repeated_kinds(list(items))
    return [pair for item, pair in items.items() if item not in repeated]


@pytest.mark.parametrize("rows", [1, 2, 3, 7])
@pytest.mark.parametrize("kinds", [KINDS, KINDS[:2]])
def test_rotation_covers_every_row_and_every_kind_with_the_fewest_tests(kinds, rows):
    pairs = selected(product(kinds, range(rows)))
    assert {kind for kind, _ in pairs} == set(kinds)
    assert {row for _, row in pairs} == set(range(rows))
    assert len(pairs) == max(rows, len(kinds))


def test_table_with_different_rows_for_different_kinds_is_not_rotated():
    pairs = [(CLUSTER, True), (MACHINE, True), (POOL, False)]
    assert selected(pairs) == pairs


def test_unit_tests_are_not_rotated():
    pairs = list(product(KINDS, range(3)))
    assert selected(pairs, "tests/unit/test_a.py") == pairs


@pytest.mark.parametrize("workers", [1, 2, 3, 4])
@pytest.mark.parametrize("size", [0, 1, 20])
def test_order_contains_every_test_once(workers, size):
    sizes = {"tests/unit/a.py": size, "tests/system/b.py": 7, "tests/integration/runtime/c.py": 9}
    items = [Item(file) for file, count in sizes.items() for _ in range(count)]
    assert sorted(order_for_workers(items, workers), key=items.index) == items


def test_each_worker_ends_with_short_tests():
    short = [Item("tests/unit/a.py") for _ in range(3)]
    slow, system, waiting = Item("b.py", "slow"), Item("tests/system/c.py"), Item("tests/conformance/d.py")
    ordered = order_for_workers([*short, waiting, slow, system], 3)
    assert (ordered[::2], ordered[1::2]) == ([system, slow, waiting], short)
