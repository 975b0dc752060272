"""In every option of the catalog, a value stays one argument, and none of its control characters is printed."""

from __future__ import annotations

import shlex

import pytest

from captf_controllers.advice import recovery
from captf_controllers.advice.catalog import CATALOG
from captf_controllers.advice.recovery import Option, RecoveryOption

OPTIONS = {one for advice in CATALOG.values() for one in (*advice.options, advice.procedure) if one}
OPTIONS |= {one.in_text for one in OPTIONS if one.in_text}
#: The API server chooses the UID, and CAPTF builds the others, which are whole commands.
TRUSTED = {"uid", "delete_unowned", "fix_sources", "override", "unlock"}
PLAIN = "PLAIN"


def render(option: Option, value: object) -> RecoveryOption | None:
    names = recovery.PLACEHOLDERS - {option.unless}
    return option.render({name: "trusted" if name in TRUSTED else value for name in names})


def words_of(option: RecoveryOption) -> list[str]:
    lexer = shlex.shlex(
        " ; ".join([*option.commands, option.interactive]), posix=True, punctuation_chars=True
    )
    lexer.whitespace_split = True
    return list(lexer)


@pytest.mark.parametrize("is_tuple", [False, True])
@pytest.mark.parametrize(
    ("text", "shown"),
    [
        *((text, text) for text in ("a; echo b", "$(echo a)", 'it\'s "a" \\', "<serial> # a")),
        ("a\necho\u2028b\x1b]0;title\x07", "a\ufffdecho\ufffdb\ufffd]0;title\ufffd"),
    ],
)
def test_value_stays_one_printable_argument(text: str, shown: str, is_tuple: bool) -> None:
    for option in OPTIONS:
        expected = [word.replace(PLAIN, shown) for word in words_of(render(option, PLAIN))]
        rendered = render(option, (text,) if is_tuple else text)
        assert words_of(rendered) == expected
        lines = f"{rendered.purpose}{rendered.setting}".split("\n")
        assert len(lines) == len(render(option, PLAIN).purpose.split("\n"))
        assert all(map(str.isprintable, lines))


def test_value_never_becomes_a_flag() -> None:
    for option in OPTIONS:
        rendered = render(option, "--all")
        assert rendered is None or "--all" not in words_of(rendered)
