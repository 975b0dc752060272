"""Renders a plan for its approver, in the notation of `terraform plan` and without sensitive values.

The text is built from the JSON plan that the plan hash covers. Terraform's own text is not used, because it prints
unmarked copies of secrets and reformats them, so that they cannot be redacted reliably.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import zip_longest
from typing import Any

from captf_controllers.json_paths import list_at, text_at
from captf_controllers.runner.plan.attribute_diff import AttributeDiff
from captf_controllers.runner.plan.plan_values import masked_values
from captf_controllers.runner.plan.summary import Change, Number, Plan
from captf_controllers.text import encoded, printable

#: The size limit of the text. It is stored in a TerraformPlan, and eleven of those may exist for each object.
MAX_DIFF_BYTES = 128 << 10
#: The limit for the attributes of one resource, so that a large resource leaves room for the others.
MAX_RESOURCE_BYTES = 16 << 10

_OMITTED_ATTRIBUTES = "        # (truncated: more attributes are not shown; the Job's log has them)"
_NOTICE_BYTES = 256

#: The symbol and the description of each combination of actions.
_ACTIONS: dict[tuple[str, ...], tuple[str, str]] = {
    ("create",): ("+", "will be created"),
    ("update",): ("~", "will be updated in-place"),
    ("delete",): ("-", "will be destroyed"),
    ("delete", "create"): ("-/+", "must be replaced"),
    ("create", "delete"): ("+/-", "must be replaced"),
    ("read",): ("<=", "will be read during apply"),
    ("forget",): (".", "will be removed from the state, but will not be destroyed"),
    ("create", "forget"): ("+/.", "must be replaced, and the old object will keep running untracked"),
    ("forget", "create"): ("./+", "must be replaced, and the old object will keep running untracked"),
    ("invoke",): ("", "will be invoked"),
}
_REASONS = {
    "replace_because_tainted": "because it is tainted",
    "replace_by_triggers": "because of replace_triggered_by",
    "delete_because_no_resource_config": "because it is not in the configuration",
    "delete_because_no_module": "because its module is not in the configuration",
    "delete_because_count_index": "because its index is out of range for count",
    "delete_because_each_key": "because its key is not in for_each",
    "delete_because_wrong_repetition": "because its use of count or for_each has changed",
}


def render_diff(plan: Plan, redact: Callable[[str], str]) -> str:
    """Return the changes of a plan as text of at most `MAX_DIFF_BYTES`, without control characters.

    The text states every omission. If the plan is too large, naming a resource takes precedence over its attributes,
    and resources that are destroyed, replaced or forgotten take precedence over the others.

    Args:
        redact: replaces the known secrets in a text. It must already know the sensitive values of this plan.
    """
    entries = zip_longest(plan.resources, list_at(plan.document, "resource_changes"))
    changes = [(change, entry) for change, entry in entries if change.effective]
    by_priority = sorted(
        range(len(changes)), key=lambda at: {"delete", "forget"}.isdisjoint(changes[at][0].actions)
    )
    outputs = _within(_outputs(plan, redact), MAX_RESOURCE_BYTES)
    varying = _within(_varying(plan, redact), MAX_RESOURCE_BYTES)
    room = MAX_DIFF_BYTES - _size(outputs) - _size(varying) - _NOTICE_BYTES
    blocks: dict[int, list[str]] = {}
    for at in by_priority:
        heading = [printable(redact(line).replace("\n", " ")) for line in _heading(*changes[at])]
        if (needed := _size([*heading, _OMITTED_ATTRIBUTES, "    }", ""])) > room:
            break
        blocks[at], room = heading, room - needed
    for at, block in blocks.items():
        if block[-1].endswith("{"):
            attributes = _within(_attributes(changes[at][0], redact), min(room, MAX_RESOURCE_BYTES))
            room -= _size(line for line in attributes if line != _OMITTED_ATTRIBUTES)
            block += [*attributes, "    }"]
    sections = [blocks[at] for at in sorted(blocks)]
    if omitted := len(changes) - len(blocks):
        sections.append([f"  # (truncated: {omitted} more resources are not shown; the Job's log has them)"])
    return "\n\n".join("\n".join(lines) for lines in (varying, *sections, outputs) if lines)


def _varying(plan: Plan, redact: Callable[[str], str]) -> Iterator[str]:
    if names := plan.varying_attributes():
        yield "  # These attributes changed after the last approval. This approval accepts ANY value for them:"
        yield from (printable(f"  #   {redact(name)}".replace("\n", " ")) for name in names)


def _heading(change: Change, entry: object) -> Iterator[str]:
    """Yield the comments that describe a change, and the first line of its block if it has one."""
    unchanged = "will be imported" if change.imported else "has moved"
    symbol, effect = _ACTIONS.get(
        change.actions, ("", unchanged if change.noop else ", ".join(change.actions))
    )
    deposed = f" (deposed object {change.deposed})" if change.deposed else ""
    yield f"  # {change.name}{deposed} {effect}"
    if reason := _REASONS.get(text_at(entry, "action_reason")):
        yield f"  # ({reason})"
    if change.previous_address:
        yield f"  # (moved from {change.previous_address})"
    if import_id := text_at(change.details, "importing", "id"):
        yield f'  # (imported from "{import_id}")'
    if entry is not None:
        mode = "data" if text_at(entry, "mode") == "data" else "resource"
        yield f'{symbol:>3} {mode} "{text_at(entry, "type")}" "{text_at(entry, "name")}" {{'


def _attributes(change: Change, redact: Callable[[str], str]) -> Iterator[str]:
    before, after = masked_values(change.details, redact)
    if change.actions == ("forget",):
        after = before
    if not all(side is None or isinstance(side, dict) for side in (before, after)):
        yield "        # (all attributes are sensitive or unknown)"
        return
    paths = {
        tuple(step.literal if isinstance(step, Number) else str(step) for step in path)
        for path in list_at(change.details, "replace_paths")
    }
    yield from AttributeDiff(redact, paths).members(before or {}, after or {})


def _outputs(plan: Plan, redact: Callable[[str], str]) -> Iterator[str]:
    """Yield the changes of the outputs.

    The root module marks every output as sensitive. The control plane endpoint is shown anyway, because it is published
    in the object's spec and the machines depend on it.
    """
    before: dict[str, Any] = {}
    after: dict[str, Any] = {}
    for output in plan.reviewed_outputs:
        if not output.noop:
            name = output.name.removeprefix("output.")
            marks = dict.fromkeys(("before_sensitive", "after_sensitive"), name != "control_plane_endpoint")
            for side, value in zip(
                (before, after), masked_values(output.details | marks, redact), strict=True
            ):
                if value is not None:
                    side[name] = value
    if before or after:
        yield "Changes to Outputs:"
        yield from (line.removeprefix("    ") for line in AttributeDiff(redact).members(before, after))


def _within(lines: Iterable[str], room: int) -> list[str]:
    """Return the first lines that fit into `room` bytes, followed by a notice if there are more."""
    kept: list[str] = []
    for line in map(printable, lines):
        room -= _size([line])
        if room < 0:
            return [*kept, _OMITTED_ATTRIBUTES]
        kept.append(line)
    return kept


def _size(lines: Iterable[str]) -> int:
    return sum(len(encoded(line)) + 1 for line in lines)
