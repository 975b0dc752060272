"""The text of ``captf why`` has numbered options, repeats nothing, and never breaks a command."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime

import pytest

from captf_controllers.advice.catalog import CATALOG, USER_ACTS
from captf_controllers.advice.recovery import PLACEHOLDERS, Option, RecoveryOption
from captf_controllers.cli.why import layout
from captf_controllers.cli.why.diagnosis import Diagnosis, Finding, as_json
from captf_controllers.deletion.waits import HELD_PREFIX

ASKS = RecoveryOption("retain it", ("kubectl patch a",), interactive="captf retain tfm m1 -n a")
PLAIN = RecoveryOption("retry", ("captf retry tfm m1 -n a",))
OPTIONS = {id(option): option for advice in CATALOG.values() for option in advice.options}.values()


def diagnosis(finding: Finding) -> Diagnosis:
    return Diagnosis("Kind", "a", "m1", "uid", datetime.now(UTC), None, finding.title, (finding,))


def lines(finding: Finding) -> list[str]:
    """Return the text of a finding, without the name of the object."""
    return layout.as_text(diagnosis(finding)).splitlines()[2:]


def render(option: Option, *, destroy_follows: bool = False) -> RecoveryOption:
    context: dict[str, object] = dict.fromkeys(PLACEHOLDERS, "value")
    rendered = option.render(context | {"destroy_follows": destroy_follows, option.unless: False})
    assert rendered is not None
    return rendered


@pytest.fixture
def narrow_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layout, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", "40")


@pytest.mark.parametrize(
    ("held", "options", "expected"),
    [
        (True, (ASKS, ASKS), "Choose one (each command lists the resources and asks first):"),
        (True, (PLAIN, ASKS), "Choose one (command 2 lists the resources and asks first):"),
        (
            True,
            (ASKS, PLAIN, ASKS, ASKS),
            "Choose one (commands 1, 3 and 4 list the resources and ask first):",
        ),
        (False, (PLAIN, PLAIN), "Options:"),
        (True, (ASKS,), "Options (command 1 lists the resources and asks first):"),
    ],
)
def test_only_a_hold_asks_for_a_choice_and_each_command_that_asks_is_named(
    held: bool, options: tuple[RecoveryOption, ...], expected: str
) -> None:
    assert lines(Finding("Code", "title", options=options, held=held))[2] == f"  {expected}"


@pytest.mark.parametrize(
    ("detail", "shown"), [("the state is lost.", "The state is lost."), ("spec.x is set.", "spec.x is set.")]
)
def test_hold_is_stated_once_in_the_text_and_json_keeps_the_message(detail: str, shown: str) -> None:
    finding = Finding("Code", "held", HELD_PREFIX + detail, ends=USER_ACTS, options=(PLAIN,), held=True)
    assert lines(finding)[:3] == ["held", f"  {shown}", ""]
    (printed,) = json.loads(as_json(diagnosis(finding)))["findings"]
    assert (printed["message"], printed["ends"]) == (HELD_PREFIX + detail, USER_ACTS)


def test_steps_of_a_procedure_are_lines_in_the_text_and_part_of_the_message_in_json() -> None:
    finding = Finding("Code", "title", "It is held.", procedure="Adopt it:\n1. Save it.\n2. Retain it.")
    assert lines(finding)[1:] == ["  It is held.", "", "  Adopt it:", "  1. Save it.", "  2. Retain it."]
    (printed,) = json.loads(as_json(diagnosis(finding)))["findings"]
    assert printed["message"] == "It is held. Adopt it: 1. Save it. 2. Retain it."


@pytest.mark.usefixtures("narrow_terminal")
def test_terminal_wraps_the_text_below_its_first_word_but_not_the_command() -> None:
    command = "captf state restore terraformmachine m1 -n team-a --serial 2"
    option = RecoveryOption("restore backup 2, and then destroy its resources", (command,))
    assert lines(Finding("Code", "title", options=(option,)))[-3:] == [
        "  1. Restore backup 2, and then destroy",
        "     its resources:",
        f"     {command}",
    ]


def test_pipe_gets_each_message_on_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    message = " ".join(["word"] * 50)
    assert lines(Finding("Code", "title", message)) == ["title", f"  {message}"]


@pytest.mark.parametrize("destroy_follows", [False, True])
def test_no_option_has_a_command_inside_its_sentence(destroy_follows: bool) -> None:
    for option in OPTIONS:
        rendered = render(option, destroy_follows=destroy_follows)
        shown = rendered.in_text or rendered
        assert not re.search(r"kubectl |captf .* -n ", shown.purpose)
        assert "destroy" in shown.purpose or "destroy" not in rendered.purpose


def test_json_has_no_command_that_a_person_must_complete() -> None:
    options = tuple(map(render, OPTIONS))
    finding = Finding("Code", "title", options=options)
    (printed,) = json.loads(as_json(diagnosis(finding)))["findings"]
    assert {key for option in printed["exits"] for key in option} == {"purpose", "commands"}
    commands = " ".join(command for option in printed["exits"] for command in option["commands"])
    for placeholder in ("IMAGE", "ADDRESS", "SOURCE"):
        assert placeholder not in commands
        assert f"Replace {placeholder} with" in "\n".join(lines(finding))
