"""The page on missing resources lists the rows of `release.decide`, and each row has a matching cause."""

from __future__ import annotations

import re

import pytest
from tests.support.paths import REPOSITORY

from captf_controllers.api import causes
from captf_controllers.missing.explanation import explain_verdict
from captf_controllers.missing.release import Row, Verdict


def test_page_has_the_rows_of_the_table_in_their_order() -> None:
    page = (REPOSITORY / "docs" / "missing-resources.md").read_text()
    rows = re.findall(r"^\| (.+) \| (Release|Wait|Ask) \|$", page, re.MULTILINE)
    assert rows == [(row.description, row.action) for row in Row]


@pytest.mark.parametrize("row", Row, ids=lambda row: row.name)
def test_exactly_the_rows_that_ask_need_a_person(row: Row) -> None:
    cause = explain_verdict("module.role.server.main", Verdict(row)).cause
    assert cause in (causes.ASKS_PERSON if row.action == "Ask" else causes.ENDS_BY_ITSELF)
