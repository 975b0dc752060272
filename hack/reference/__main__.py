"""Generate docs/reference from the code, the alert rules, the templates and the example modules.

`python -m hack.reference` writes the pages. With `--check` it writes nothing, and exits with status 1 if a page is
out of date. The same applies to the files that hand-written pages include, such as those of config/samples.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import Final

from captf_controllers import metrics
from captf_controllers.api import conditions, finalizers, reasons
from captf_controllers.api.annotations import ANNOTATIONS
from captf_controllers.api.catalog import Catalog, Entry
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE, WORKLOAD_KINDS
from captf_controllers.api.labels import IDENTITY_SOURCE, LABELS, REFERENCE_COPY
from captf_controllers.manager.main import SECTIONS, SectionedOption
from captf_controllers.manager.main import main as manager_command
from captf_runtime import metrics as runtime_metrics
from hack.reference import (
    alert_reference,
    api_reference,
    class_reference,
    command_reference,
    contract_reference,
    limit_reference,
    object_reference,
    recovery_reference,
    variable_reference,
)
from hack.reference.markdown import code, include_files, sentence, table

REPOSITORY: Final = Path(__file__).resolve().parents[2]
DIRECTORY: Final = REPOSITORY / "docs" / "reference"

_KINDS: Final = (
    "In the column On, cluster, machine and pool stand for TerraformCluster, TerraformMachine and "
    "TerraformMachinePool."
)


def _sections(catalog: Catalog) -> Iterator[tuple[str, Iterable[tuple[str, Entry]]]]:
    return groupby(catalog.items(), key=lambda item: item[1].section)


def flag_page() -> str:
    """Return the page of the manager's flags."""
    parts = [
        "# Flags of `captf-manager`\n\n"
        "Flag names also accept underscores in place of hyphens. A value follows `=` or a space. Durations have\n"
        "the form `90s` or `1h30m`.\n"
    ]
    for section in SECTIONS:
        rows = []
        for param in manager_command.params:
            if not isinstance(param, SectionedOption) or param.section != section:
                continue
            default = param.default if isinstance(param.default, str) else _plain(param.default)
            rows.append([code(param.opts[0]), param.type.name, code(default), param.help or ""])
        parts.append(
            f"## {section.capitalize()}\n\n" + table(["Flag", "Type", "Default", "Description"], rows)
        )
    return "\n".join(parts)


def _plain(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, int) else ""


def condition_page() -> str:
    """Return the page of condition types and reasons."""
    abnormal = ", ".join(map(code, sorted(conditions.NEGATIVE_POLARITY)))
    types = ([code(name), entry.on, entry.description] for name, entry in conditions.TYPES.items())
    parts = [
        "# Conditions\n\n"
        "The status Unknown usually means that the controller is waiting, not that something failed. True is the\n"
        f"abnormal status of {abnormal}. The module contract explains\n"
        f"[how Ready is computed](../module-contract.md#ready).\n\n{_KINDS}\n",
        table(["Type", "On", "Meaning of True"], types),
        "## Reasons\n\n[Recovery steps](recovery.md) lists what you can do about each reason.\n",
    ]
    for title, entries in _sections(reasons.REASONS):
        rows = (
            [code(name), f"{sentence(entry.description)} {entry.details}".strip(), sentence(entry.ends)]
            for name, entry in entries
        )
        parts.append(f"### {title}\n\n" + table(["Reason", "Meaning", "Ends when"], rows))
    return "\n".join(parts)


def event_page() -> str:
    """Return the page of events."""
    rows = (
        [code(name), entry.type, entry.on, entry.description]
        for name, entry in sorted(reasons.EVENTS.items())
    )
    return (
        "# Events\n\nThe manager emits an event once per occurrence, not on every reconcile. Drift checks and\n"
        "refreshes emit events only if they fail or detect a change.\n"
        "The event of a Job's outcome can repeat if several API requests fail while the manager records it.\n"
        "It can also repeat if the Job is deleted before the manager's cache shows its outcome.\n\n"
        f"{_KINDS}\n\n"
        + table(["Reason", "Type", "On", "Meaning"], rows)
        + "\n## Runner events\n\nThe runner emits these events, except in a refresh or drift check, or with\n"
        "`--runner-events=false`:\n\n"
        "- `RunStarted`: the module image has started to run.\n"
        "- `DestroyWarnings` (Warning): the warnings of a destroy, which may name resources that remain.\n"
        "- `EncryptionIgnored` (Warning): an apply ignores the `encryption` block of its module.\n"
        "- `ReservedEnvDropped` (Warning): keys `TF_*` or `KUBE_*` of the credentials Secret have no effect.\n"
        "- `RunWaiting`: a resource has taken 2, 4, 8, … minutes, or the upload of the state is delayed. The\n"
        "  message has Terraform's progress line or the cause of the delay. `captf why` shows it too.\n"
    )


def metric_page() -> str:
    """Return the page of metrics."""

    def rows(series: Iterable[runtime_metrics.Series]) -> Iterable[Sequence[str]]:
        for item in series:
            labels = ", ".join(map(code, item.labels))
            yield [code(item.name), item.type, labels, item.help.removeprefix("[ALPHA] ")]

    header = ["Metric", "Type", "Labels", "Description"]
    per_object = ", ".join(map(code, metrics.PER_OBJECT))
    return (
        "# Metrics\n\nThe diagnostics endpoint serves the metrics at `/metrics`. Durations are in seconds, sizes in\n"
        "bytes and timestamps in Unix seconds. Only the leader updates the reconcile metrics.\n\n## CAPTF\n\n"
        + table(header, rows(metrics.SERIES))
        + f"\nThese metrics have one series per object, which is removed with the object: {per_object}.\n\n"
        "## Controller library\n\n" + table(header, rows(runtime_metrics.SERIES))
    )


def annotation_page() -> str:
    """Return the page of annotations, labels and finalizers."""

    def keys(entries: Iterable[tuple[str, Entry]]) -> str:
        return table(["Key", "Description"], ([code(name), entry.description] for name, entry in entries))

    parts = ["# Annotations, labels and finalizers\n", "## Annotations\n"]
    parts += [f"### {title}\n\n{keys(entries)}" for title, entries in _sections(ANNOTATIONS)]
    parts.append(
        "### Other annotations\n\nCAPTF stores its own data in further `captf.io/` annotations. Keep them in\n"
        "backups and out of Git, and change one only if a condition asks you to.\n"
    )
    parts.append(f"## Labels\n\n{keys(LABELS.items())}")
    rows = ([kind.kind, code(finalizers.finalizer_of(kind.kind))] for kind in WORKLOAD_KINDS)
    others = [
        [TERRAFORM_MACHINE_POOL_MACHINE.kind, code(finalizers.POOL_MACHINE)],
        ["Secrets of state, backups and inputs", code(finalizers.STATE_PROTECTION)],
        ["The Secret of an identity that is in use", code(IDENTITY_SOURCE)],
        ["The copy of a Secret or ConfigMap that a Job references", code(REFERENCE_COPY)],
    ]
    parts.append("## Finalizers\n\n" + table(["Kind", "Finalizer"], [*rows, *others]))
    return "\n".join(parts)


def pages() -> Mapping[Path, str]:
    """Return the content of every page by its path."""
    content = {
        "api": api_reference.page(),
        "commands": command_reference.page(),
        "class-variables": class_reference.page(),
        "flags": flag_page(),
        "conditions": condition_page(),
        "events": event_page(),
        "metrics": metric_page(),
        "annotations": annotation_page(),
        "recovery": recovery_reference.page(),
        "alerts": alert_reference.page(),
        "limits": limit_reference.page(),
        "created-objects": object_reference.page(),
        "contract": contract_reference.page(),
        "module-variables": variable_reference.module_page(),
        "flavor-variables": variable_reference.flavor_page(),
    }
    note = "\n<!-- Generated by `python -m hack.reference`. Do not edit. -->\n"
    return {DIRECTORY / f"{name}.md": text + note for name, text in content.items()}


def hand_written_pages() -> Mapping[Path, str]:
    """Return every hand-written page by its path, with the current content of the files that it includes."""
    paths = sorted(REPOSITORY.glob("docs/*.md"))
    return {path: include_files(path.read_text(encoding="utf-8"), REPOSITORY) for path in paths}


def main(arguments: Sequence[str] | None = None) -> int:
    """Write or check the pages, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing; fail if a page is out of date")
    check = parser.parse_args(arguments).check
    expected = {**pages(), **hand_written_pages()}
    differing = [
        path
        for path, text in expected.items()
        if not path.is_file() or path.read_text(encoding="utf-8") != text
    ]
    for path in differing:
        if check:
            print(f"{path} is out of date: run `python -m hack.reference`", file=sys.stderr)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(expected[path], encoding="utf-8")
    return 1 if check and differing else 0


if __name__ == "__main__":
    sys.exit(main())
