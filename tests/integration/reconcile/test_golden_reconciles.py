"""Compares every reconcile of the known situations with two golden records.

`golden/behaviour.txt` records the requeue delay, the number of reads, the writes in order, the event reasons, and each
status field and annotation that changed. `golden/messages.txt` records the text of conditions and events. A change of
wording therefore shows in the second file only.

After an intended change, regenerate both files and review their diff:
`python -m tests.integration.reconcile.test_golden_reconciles`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.support.deletion_case import Case
from tests.support.environment import KINDS, TEAM, Checkpoint, Harness
from tests.support.known_situations import (
    OF_EVERY_KIND,
    OF_ONE_KIND,
)

from captf_controllers.api.reasons import REASONS
from captf_runtime.objects import Object

GOLDEN = Path(__file__).with_name("golden")
#: UIDs and hashes. They change with every unrelated field of the hashed inputs.
HEX_ID = re.compile(r"\b(?=[0-9a-f-]*[a-f]|\d{6}\b|\d{12}\b)[0-9a-f]{6}[0-9a-f-]*\b")
#: Fields that hold text for people.
TEXT_FIELDS = (".message", ".summary", ".detail")


class RecordingHarness(Harness):
    """Records the behaviour and the messages of every reconcile since the last rewind."""

    behaviour: list[str]
    messages: list[str]

    def rewind(self, checkpoint: Checkpoint) -> None:
        super().rewind(checkpoint)
        self.behaviour, self.messages = [], []

    def reconcile(self, kind: str, name: str, namespace: str = TEAM) -> float:
        before, emitted = recorded_fields(self.find(kind, name)), len(self.events.events)
        self.forget_requests()
        result = "error"
        try:
            requeue = super().reconcile(kind, name, namespace)
            result = f"requeue after {requeue:.0f}s"
            return requeue
        finally:
            requests = self.requests()
            self.behaviour.append(f"  reconcile: {result}, {sum(not one.is_write for one in requests)} reads")
            for write in (one for one in requests if one.is_write):
                target = "/".join(filter(None, (write.resource, write.name, write.subresource)))
                self.behaviour.append(f"    {write.verb} {target}")
            for event in self.events.events[emitted:]:
                self.behaviour.append(f"    event {event['type']} {event['reason']}")
                self.messages.append(f"  event {event['reason']}: {json.dumps(event['note'])}")
            if (obj := self.find(kind, name)) is None:
                self.behaviour.append("    the object is deleted")
            else:
                self.record_changes(before, recorded_fields(obj))

    def record_changes(self, before: dict[str, str], after: dict[str, str]) -> None:
        for path in sorted(before.keys() | after.keys()):
            if before.get(path) == after.get(path):
                continue
            if not path.endswith(TEXT_FIELDS):
                self.behaviour.append(f"    {path} = {after.get(path, '(removed)')}")
            elif path in after:
                self.messages.append(f"  {path}: {after[path]}")


def recorded_fields(obj: Object | None) -> dict[str, str]:
    """Return the status fields and annotations of an object by path. A condition is one line plus its message."""
    status = dict((obj or {}).get("status", {}))
    fields = {}
    for condition in status.pop("conditions", ()):
        fields[f"condition {condition['type']}"] = f"{condition['status']}/{condition['reason']}"
        if condition.get("message"):
            fields[f"condition {condition['type']}.message"] = json.dumps(condition["message"])
    fields.update(flatten("status", status))
    for key, value in ((obj or {}).get("metadata", {}).get("annotations") or {}).items():
        fields[f"annotation {key}"] = value
    return fields


def flatten(path: str, value: object) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, item in value.items():
            if key != "bytes":  # A compressed size depends on the zlib version.
                yield from flatten(f"{path}.{key}", item)
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from flatten(f"{path}[{index}]", item)
    else:
        yield path, json.dumps(value)


@cache
def record() -> dict[str, list[str]]:
    """Set up each situation, continue until the next Job succeeds, and return the lines of each golden file."""
    behaviour, messages = [], []
    with RecordingHarness(seed=1) as harness:
        harness.reset()
        for kind in KINDS:
            for situation in dict.fromkeys((*OF_EVERY_KIND, *OF_ONE_KIND[kind])):
                harness.reset()
                case = Case(harness, kind)
                situation(case)
                case.settle()
                if not case.released and "activeJob" in case.status:
                    case.advance(1)
                    case.end()
                    case.settle()
                heading = f"{kind}: {situation.__name__}"
                behaviour += [heading, *harness.behaviour]
                messages += [heading, *harness.messages]
    return {"behaviour.txt": behaviour, "messages.txt": messages}


def without_ids(lines: list[str]) -> list[str]:
    return [HEX_ID.sub("<id>", line) for line in lines]


def texts() -> set[tuple[str, str]]:
    """Return the source and the text of every recorded condition and event, with real UIDs and hashes."""
    lines = (line.strip().partition(": ") for line in record()["messages.txt"] if line.startswith(" "))
    return {(source, json.loads(text)) for source, _, text in lines if not source.startswith("status.")}


def test_reconciles_match_the_golden_records() -> None:
    for name, lines in record().items():
        assert without_ids(lines) == (GOLDEN / name).read_text().splitlines(), name


def test_messages_have_at_most_400_characters_and_are_not_truncated() -> None:
    assert [(len(text), source, text) for source, text in texts() if len(text) > 400 or "…" in text] == []


def test_no_message_only_repeats_a_reason() -> None:
    parts = {
        line.rpartition(": ")[2] if line.startswith("* ") else line
        for _, text in texts()
        for line in text.splitlines()
    }
    assert parts & set(REASONS) == set()


if __name__ == "__main__":
    for name, lines in record().items():
        (GOLDEN / name).write_text("\n".join(without_ids(lines)) + "\n")
