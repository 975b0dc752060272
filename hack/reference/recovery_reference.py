"""Generate the page "Recovery steps" from the catalog that conditions and `captf why` use."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from captf_controllers.advice import recovery
from captf_controllers.advice.catalog import CATALOG, Advice
from captf_controllers.advice.recovery import Option, RecoveryOption
from captf_controllers.api import annotations as keys
from captf_controllers.api import causes, reasons
from hack.reference.markdown import code, escape, sentence

_INTRODUCTION: Final = """\
# Recovery steps

```sh
captf why terraformcluster demo -n default
```

This command explains what an object waits for, and prints its next steps with the values filled in. **Run it before
you use a step from this page.** The page lists all options of each [reason](conditions.md), but `captf why` offers
only those that are safe for your object.

Options that finish the work come first, then Retain, then abandon. Those two apply only to a terminating object.
Words in capitals are placeholders.
"""
#: The options that many reasons share. The page describes them once.
_SHARED: Final = {
    "Read the logs": recovery.LOGS,
    "Retry": (recovery.RETRY,),
    "Use a corrected value": (recovery.USE_CURRENT,),
    "Choose the exports": (recovery.USE_CURRENT_EXPORTS, recovery.USE_APPLIED_EXPORTS),
    "Destroy with another image": (recovery.OTHER_IMAGE,),
    "Restore a state backup": recovery.RESTORE,
    "Give up some resources": recovery.GIVE_UP_RESOURCES,
    "Check the credentials": recovery.SHOW_IDENTITY,
    "End a rejection": recovery.END_REJECTION,
    "Retain": recovery.RETAIN,
    "Abandon": (recovery.ABANDON,),
}
#: The heading of a cause whose advice has no title.
_CAUSES: Final = {
    causes.ANNOTATION_ONLY: "only an annotation shows an earlier apply",
    causes.DAMAGED: "the state is damaged",
    causes.INIT_FAILED: "the init step failed",
    causes.IRREPLACEABLE: "the control plane cannot replace the machine",
    causes.NAMESPACE_TERMINATING: "the namespace is terminating",
    causes.NOT_CONFIRMED: "the state is not confirmed",
    causes.NOT_REFRESHED: "the module failed before the VM was refreshed",
    causes.OUTDATED: "the state is outdated",
    causes.PREVENT_DESTROY: "a resource has prevent_destroy",
    causes.PROTECTED: "a resource has deletion protection",
    causes.TOO_LARGE: "the state is too large",
    causes.TOO_MANY_OUTPUTS: "the state has too many outputs",
    causes.WOULD_FORGET: "the module would forget a resource",
    reasons.DESTROY_FAILED: "the destroy failed",
}
#: The facts that decide between options with different effects: where each holds, and where it does not.
_FACTS: Final = {
    "deleting": ("the object is terminating", "the object is not terminating"),
    "in_etcd": ("it is a control plane machine", "it is not a control plane machine"),
    "in_use": ("the cluster is in use", "the cluster is not in use"),
    "is_pool": ("the object is a pool", "the object is not a pool"),
    "no_backup": ("no backup is usable", "a backup is usable"),
    "namespace_terminating": ("the namespace is terminating", "the namespace is not terminating"),
    "restore_unfinished": ("a restore has left the Cluster paused", "no restore is unfinished"),
    "retain_loses_state": ("a terminating namespace would delete the state", "no state would be lost"),
}
_PRINTED: Final = "# captf why prints the command"
#: The text of the placeholders for which the name in capitals would mislead.
_EXAMPLES: Final = {
    "backups": "captf state backups lists the serials",
    "no_backup": "no backup is usable",
    "ignored_fields": "FIELDS",
    "use_current": f"{keys.USE_CURRENT}=FIELDS",
    "use_exports": f"{keys.USE_CURRENT}=exports",
    "drop_exports": f"{keys.USE_CURRENT}-",
    "request": keys.RESTORE_STATE,
    "logged_job": "JOB",
    "saved_job": "JOB",
    "stranded_node": "NODE",
    "tainted_vms": "ADDRESS",
    **dict.fromkeys(("delete_unowned", "fix_sources", "override", "unlock"), _PRINTED),
}
#: An object with one of these reasons is terminating.
_DELETION_REASONS: Final = (reasons.DELETING, reasons.DESTROY_FAILED)


def _render(option: Option, *, destroying: bool) -> RecoveryOption:
    """Return an option as `captf why` prints it, with placeholders in capitals."""
    needs = [*option.needs, *(option.in_text.needs if option.in_text else ())]
    context: dict[str, object] = {name: _EXAMPLES.get(name, name.upper()) for name in needs}
    rendered = option.render(context | {"can_preview": True, "destroy_follows": destroying})
    assert rendered is not None
    return rendered.in_text or rendered


def _item(option: Option, *, terminating: bool = False) -> str:
    """Return the list item of an option: when it applies, its purpose, and its commands."""
    if "failed_addresses" in option.needs:
        return ""  # The next option is the same step without the addresses.
    shown = _render(option, destroying=terminating)
    text = escape(sentence(shown.purpose)).replace("Start with.", "Start with:")
    facts = [_FACTS[name][0] for name in dict.fromkeys(option.needs) if name in _FACTS]
    facts += [_FACTS[option.unless][1]] if option.unless in _FACTS else []
    if facts:
        text = f"*If {' and '.join(facts)}.* {text}"
    if shown != _render(option, destroying=True):
        text += " **If the object is terminating, its destroy then starts.**"
    commands = [shown.interactive] if shown.interactive else shown.commands
    lines = "".join(f"<br>{code(command)}" for command in commands)
    return f"- {text}{lines}\n"


def _options(advice: Advice, *, terminating: bool) -> str:
    """Return the options of a situation as a list, with a link in place of each shared group."""
    items = []
    for option in advice.options:
        title = next((title for title, group in _SHARED.items() if option in group), "")
        link = f"- [{title}](#{title.lower().replace(' ', '-')}).\n"
        items.append(link if title else _item(option, terminating=terminating))
    return "".join(dict.fromkeys(items))


def _reason(reason: str) -> Iterator[str]:
    """Yield the blocks of a reason. A cause with the options of the reason itself is left out."""
    general = CATALOG.get((reason, ""), Advice())
    entry = reasons.REASONS.get(reason)
    yield f"### {reason}\n"
    if meaning := (entry.description if entry else general.title):
        yield f"{escape(sentence(meaning))}\n"
    if ends := general.ends or (entry.ends if entry else ""):
        yield f"This ends when {escape(ends)}.\n"
    for (name, cause), advice in sorted(CATALOG.items(), key=lambda item: item[0][1] != ""):
        if name != reason or not advice.options or (cause and advice.options == general.options):
            continue
        if cause:
            yield f"#### {reason}: {advice.title or _CAUSES.get(cause, cause)}\n"
        if advice.procedure:
            steps = _render(advice.procedure, destroying=False).purpose.splitlines()
            yield from (f"{escape(step)}\n" for step in steps)
        yield _options(advice, terminating=reason in _DELETION_REASONS)


def page() -> str:
    """Return the page of all reasons that have options, in alphabetical order."""
    parts = [_INTRODUCTION, "## Reasons\n"]
    for reason in sorted({reason for (reason, _), advice in CATALOG.items() if advice.options}):
        parts += _reason(reason)
    parts.append("## Shared options\n")
    for title, group in _SHARED.items():
        parts += [f"### {title}\n", "".join(map(_item, group))]
    return "\n".join(parts)
