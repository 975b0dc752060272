"""The text format of ``captf delete``. A large deletion is summarized, unless the user asks for all of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from captf_controllers.cli.connection import one_line
from captf_controllers.cli.delete.preview import Action, Effect, Preview, Resource
from captf_controllers.cli.delete.result import UNCONFIRMED, Group, Result
from captf_controllers.cli.delete.workload import Created, Workload
from captf_controllers.cli.inventory import resource_line
from captf_controllers.state.addresses import type_in_address
from captf_controllers.state.descriptions import Description

#: A section with more lines than this is summarized.
_MAX_LINES: Final = 40
#: The most findings that a section lists.
_MAX_ITEMS: Final = 10
_HEADINGS: Final[dict[Action, str]] = {
    "destroy": "To destroy",
    "retain": "To retain, with their states",
    "abandon": "To abandon, without their states",
    "none": "To delete, without resources",
}
_REASONS: Final = {
    "NotFound": ": its Jobs did not find these",
    "Removed": ": a user removed these from its state",
    "Forgotten": ": its module forgot these",
    "Abandoned": ": it was abandoned",
    "KeptByArgument": ": an argument keeps these, or their disks",
    UNCONFIRMED: ": no event confirms its destroy",
}


def preview_text(preview: Preview, *, wide: bool) -> str:
    """Format a preview."""
    title = f"{preview.kind} {preview.namespace}/{preview.name}"
    sections = [
        [f"{title} is being deleted." if preview.deleting_since else f"{title} will be deleted."],
        *(_effects(action, preview.objects, wide=wide) for action in _HEADINGS),
        _section("Data disks that are erased", _erased(preview.objects), wide=wide),
        _section("Left behind by the destroy", _left_behind(preview.objects), wide=wide),
        _created(preview.workload, "Created by Kubernetes, and not destroyed (delete them first)", wide=wide),
        _section("Warnings", _warnings(preview), wide=wide),
        _section("The deletion will wait for you", _holds(preview), wide=wide),
        [*_replacement(preview), _totals(preview.objects)],
    ]
    return _joined(sections)


def result_text(preview: Preview, result: Result, *, wide: bool) -> str:
    """Format the result of a deletion."""
    created = preview.workload.objects if preview.workload else ()
    member = next((one.member for one in preview.objects), "")
    totals = (
        f"{_count(_resources(result.destroyed), 'resource')} destroyed, {_resources(result.retained)} retained, "
        f"{_resources(result.may_remain) + len(created)} may remain"
    )
    sections = [
        _groups("Destroyed", result.destroyed, member, wide=wide),
        _groups("Retained, and listed by captf state retained", result.retained, member, wide=wide),
        _groups("May remain on your platform", result.may_remain, member, wide=wide),
        _created(preview.workload, "May remain, because Kubernetes created them", wide=wide),
        [f"{preview.kind} {preview.namespace}/{preview.name} is deleted: {totals}."],
    ]
    return _joined(sections)


def _joined(sections: Iterable[Sequence[str]]) -> str:
    return "\n\n".join("\n".join(lines) for lines in sections if lines)


# Objects and their resources


def _effects(action: Action, effects: Sequence[Effect], *, wide: bool) -> list[str]:
    selected = [one for one in effects if one.action == action]
    titles = [_effect_title(one) for one in selected]
    return _objects(_HEADINGS[action], selected, titles, wide=wide)


def _effect_title(effect: Effect) -> str:
    title = f"{effect.kind} {effect.name}"
    title = f"member {effect.member} of {title}" if effect.member else f"{title} (policy {effect.policy})"
    if effect.complete:
        return title
    return f"{title}: its resources are {'not all known' if effect.resources else 'unknown'}"


def _groups(heading: str, groups: Sequence[Group], member: str, *, wide: bool) -> list[str]:
    part = f"member {member} of " if member else ""
    titles = [f"{part}{one.kind} {one.name}{_REASONS.get(one.reason, '')}" for one in groups]
    return _objects(heading, groups, titles, wide=wide)


def _objects(
    heading: str, objects: Sequence[Effect | Group], titles: Sequence[str], *, wide: bool
) -> list[str]:
    if not objects:
        return []
    if wide or len(objects) + _resources(objects) <= _MAX_LINES:
        lines = [f"{heading}:"]
        for title, one in zip(titles, objects, strict=True):
            lines += [f"  {one_line(title)}", *(f"    {_resource(each)}" for each in one.resources)]
        return lines
    kinds = Counter(one.kind for one in objects)
    types = Counter(type_in_address(each.address) for one in objects for each in one.resources)
    return [
        f"{heading} (-o wide lists each resource):",
        f"  {', '.join(_count(count, one_line(kind)) for kind, count in kinds.items())}",
        *(
            f"  {line}"
            for line in _items([f"{count} {type_}" for type_, count in types.most_common()], wide=False)
        ),
    ]


def _resource(resource: Resource) -> str:
    return one_line(resource_line(resource.address, Description(resource.name, resource.id)))


def _resources(objects: Iterable[Effect | Group]) -> int:
    return sum(len(one.resources) for one in objects)


def _totals(effects: Sequence[Effect]) -> str:
    destroyed = sum(not each.left_by for one in effects if one.action == "destroy" for each in one.resources)
    text = f"Plan: {_count(destroyed, 'resource')} to destroy, {_resources(effects) - destroyed} to keep."
    if unknown := sum(not one.complete for one in effects):
        text += f" {_count(unknown, 'object')} may have more."
    return text


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


# Findings


def _section(heading: str, items: Iterable[str], *, wide: bool) -> list[str]:
    lines = _items(list(items), wide=wide)
    return [f"{heading}:", *lines] if lines else []


def _items(items: Sequence[str], *, wide: bool) -> list[str]:
    shown = items if wide else items[:_MAX_ITEMS]
    more = [f"… and {len(items) - len(shown)} more (-o wide lists them)"] if len(items) > len(shown) else []
    return [f"  {one_line(item)}" for item in (*shown, *more)]


def _erased(effects: Iterable[Effect]) -> Iterator[str]:
    return (f"the disks of {name}" for one in effects if one.action == "destroy" for name in one.data_disks)


def _left_behind(effects: Iterable[Effect]) -> Iterator[str]:
    for one in effects:
        if one.action == "destroy":
            yield from (f"{_resource(each)}: {each.left_by}" for each in one.resources if each.left_by)


def _created(workload: Workload | None, heading: str, *, wide: bool) -> list[str]:
    if workload is None:
        return []
    if workload.error:
        return [one_line(f"The cluster's load balancers and volumes are unknown: {workload.error}.")]
    return _section(heading, map(_created_line, workload.objects), wide=wide)


def _created_line(created: Created) -> str:
    if created.kind == "Service":
        return (
            f"Service {created.namespace}/{created.name} (load balancer {created.id or 'without an address'})"
        )
    details = [f"{label} {value}" for label, value in (("claim", created.claim), ("ID", created.id)) if value]
    return f"{created.kind} {created.name}" + (f" ({', '.join(details)})" if details else "")


def _warnings(preview: Preview) -> Iterator[str]:
    return (f"{one.kind} {one.name}: {one.warning}" for one in preview.objects if one.warning)


def _holds(preview: Preview) -> Iterator[str]:
    yield from preview.holds
    yield from (f"{one.kind} {one.name}: {one.hold}" for one in preview.objects if one.hold)


def _replacement(preview: Preview) -> Iterator[str]:
    if preview.replaced_by:
        yield one_line(f"The {preview.kind} will be replaced, because it belongs to {preview.replaced_by}.")
    elif preview.replaced_by is not None:
        yield f"The {preview.kind} will not be replaced."
