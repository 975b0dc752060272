"""Renders `spec.imports` as `import` blocks, which bring existing resources under management.

Every root module lists all entries in a variable. It has an `import` block only for the entries that the last
successful apply did not list. Each entry is therefore imported once: a block that remained would fail every plan after
its resource or address is removed. All functions are pure.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from captf_controllers.api.canonical import indented
from captf_controllers.api.workspace import ResourceImport
from captf_controllers.contract.rendering import TAKES_OVER, Files
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.state.pushed import MODULE

VARIABLE: Final = "captf_imports"


def entries_of(imports: Sequence[ResourceImport] | None) -> list[list[str]]:
    """Return the sorted pairs of root module address and resource ID. The module prefix of an address is optional."""
    return sorted([f"{MODULE}.{item.address.removeprefix(MODULE + '.')}", item.id] for item in imports or ())


def with_imports(files: Files, entries: list[list[str]], ledger: Ledger, *, pushed: bool) -> Files:
    """Add the imports to the files, and mark the files if their apply takes over resources that CAPTF did not create.

    Args:
        pushed: whether a user uploaded the state with `captf state push` and no apply has run since.
    """
    unfinished = ledger.unfinished
    takeover_incomplete = ledger.takes_over and (unfinished.changed_resources or unfinished.unconfirmed_job)
    if not (entries or pushed or takeover_incomplete):
        return files
    main, imported = json.loads(files.main), _imported_entries(ledger.applied)
    # Terraform does not evaluate a variable's default as a template, unlike other strings, so an ID stays literal.
    main["variable"][VARIABLE] = {"default": entries}
    blocks = [
        {"to": entry[0], "id": f"${{var.{VARIABLE}[{index}][1]}}"}
        for index, entry in enumerate(entries)
        if entry not in imported
    ]
    if blocks:
        main["import"] = blocks
    return replace(
        files, main=indented(TAKES_OVER | main if blocks or pushed or takeover_incomplete else main).encode()
    )


def _imported_entries(applied: RunInputs | None) -> list[Any]:
    try:
        return list(json.loads(applied.files.main)["variable"][VARIABLE]["default"]) if applied else []
    except (ValueError, KeyError, TypeError, RecursionError):
        return []
