"""Reads the plan of a first apply from its text, because `show -json` would load every provider again.

A plan on an empty state destroys nothing. The runner needs only the addresses that it creates, to record them before
the apply, and its sensitive values, to redact them. The text has the addresses, and shows whether there are such
values. It is not a documented interface, so anything unexpected falls back to `show -json`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from captf_controllers.runner.plan.refresh_result import observe
from captf_controllers.runner.plan.summary import Change, Plan, PlanError
from captf_controllers.runner.text import at, list_at, text_at

_CREATED = re.compile(r"^  # (.+) will be created$", re.MULTILINE)
_SUMMARY = re.compile(r"^Plan: (\d{1,9}) to add, 0 to change, 0 to destroy\.$", re.MULTILINE)


def read_first_plan(text: str, saved_plan: str) -> Plan | None:
    """Return a plan without values, which cannot be hashed or approved, or None if the JSON plan is needed."""
    if (summary := _SUMMARY.search(text)) is None:
        return None
    resources = text[: summary.start()]  # The outputs follow, and all of them are sensitive.
    created = _CREATED.findall(resources)
    if len(created) != int(summary[1]) or "sensitive" in resources:
        return None
    try:
        states = observe(saved_plan)
    except PlanError:
        return None
    if states.before["resources"] or _may_have_sensitive_data(states.after, resources):
        return None
    return Plan({}, tuple(Change(address, ("create",), "", {}) for address in created), ())


def _may_have_sensitive_data(state: Mapping[str, Any], text: str) -> bool:
    """Return whether a data source may have read a sensitive value. OpenTofu and older Terraform do not record that."""
    version = [int(part) for part in text_at(state, "terraform_version").split(".")[:2] if part.isdecimal()]
    recorded = version >= [1, 11] and "\nTerraform will perform the following actions:\n" in text
    return any(
        not recorded or at(instance, "sensitive_attributes") != []
        for resource in state["resources"]
        for instance in list_at(resource, "instances")
    )
