"""Generate the page of alerts from config/prometheus/alerts.yaml. Each rule's `runbook_url` links to its section."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import yaml

_RULES: Final = Path(__file__).resolve().parents[2] / "config/prometheus/alerts.yaml"
#: The lines that start with `#:` above a rule. They are a comment, so that notifications stay short.
_RUNBOOK: Final = re.compile(r"((?:^ *#:.*\n)+) *- alert: (\w+)$", re.MULTILINE)
_INTRODUCTION: Final = """\
# Alerts

[Install these alerts](../monitoring.md#alerts) with `config/prometheus`. An alert on a counter resolves at the end of
its window, even if the cause remains.
"""


def page() -> str:
    """Return the page, with a section for each rule."""
    text = _RULES.read_text(encoding="utf-8")
    runbooks = {name: re.sub(r"(?m)^ *#: ?", "", comment) for comment, name in _RUNBOOK.findall(text)}
    parts = [_INTRODUCTION]
    for rule in yaml.safe_load(text)["spec"]["groups"][0]["rules"]:
        delay = f"after {rule['for']}" if "for" in rule else "at once"
        facts = f"Severity `{rule['labels']['severity']}`, fires {delay}."
        parts += [f"## {rule['alert']}\n", f"**{rule['annotations']['summary']}.** {facts}\n"]
        parts.append(runbooks[rule["alert"]])
    return "\n".join(parts)
