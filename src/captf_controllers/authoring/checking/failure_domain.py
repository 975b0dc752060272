"""Checks that a machine module reports the requested failure domain only if its VM gets it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from captf_controllers.authoring.checking.findings import Finding, Rule
from captf_controllers.authoring.reading.call_tree import Scope
from captf_controllers.authoring.reading.selection import origins_of

_INPUT = "var.failure_domain"


def uses_failure_domain(scopes: Sequence[Scope]) -> bool:
    """Return whether the input reaches a resource, a provider, or a module whose files are not among the scopes."""
    followed = {id(call) for scope in scopes for _, call in scope.calls}
    for scope in scopes:
        blocks = [
            *(block for _, _, block in scope.resources()),
            *scope.module.files.find("provider", "*"),
            *(call for call in scope.module.calls.values() if id(call) not in followed),
            *scope.module.files.find("module", "*", "count"),
            *scope.module.files.find("module", "*", "for_each"),
        ]
        if scope.module.unparsed or any(_INPUT in origins_of(scope, block, block) for block in blocks):
            return True
    return False


def failure_domain_findings(scopes: Sequence[Scope]) -> Iterator[Finding]:
    """Report an output that repeats the input although the VM ignores it, or is null although the VM gets it."""
    top = scopes[0]
    output = top.module.outputs.get("failure_domain")
    if not (value := output and output.get("value")):
        return
    if value.kind == "null" and uses_failure_domain(scopes):
        message = (
            f"The VM gets {_INPUT}, but the output failure_domain is null, which is invalid for a Machine that "
            f"requests a zone. Output {_INPUT}."
        )
        yield Finding(value.place, Rule.FAILURE_DOMAIN, message, "note")
    elif _INPUT in origins_of(top, value, value) and not uses_failure_domain(scopes):
        message = (
            f"The output failure_domain repeats {_INPUT}, which no resource uses. Cluster API would show the machines "
            "as spread over zones while they are in one. Pass the variable to the VM, or output null."
        )
        yield Finding(value.place, Rule.FAILURE_DOMAIN, message, "note")
