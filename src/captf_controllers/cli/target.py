"""Parse the `KIND NAME` arguments of a command, in every form that kubectl accepts."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

import click

#: The plural and short name of each kind. They are repeated here because importing the API types would slow down
#: ``captf --help``.
_NAMES = {
    "TerraformCluster": ("terraformclusters", "tfc"),
    "TerraformMachine": ("terraformmachines", "tfm"),
    "TerraformMachinePool": ("terraformmachinepools", "tfmp"),
}
_GROUP = "infrastructure.cluster.x-k8s.io"
_PLAN_KIND = re.compile(rf"(tfplan|terraformplans?)((\.v1alpha1)?\.{re.escape(_GROUP)})?", re.IGNORECASE)
PLAN_KIND = "TerraformPlan"
#: Cluster API's kinds. Such an object stands for its infrastructure.
_OWNER_NAMES = {
    "Cluster": ("clusters", "cl"),
    "Machine": ("machines", "ma"),
    "MachinePool": ("machinepools", "mp"),
}
_OWNER_SUFFIX = re.compile(r"((v1beta[12]\.)?cluster\.x-k8s\.io)?")
_SUFFIX = re.compile(rf"((v1alpha1\.)?{re.escape(_GROUP)})?")
_ALL_NAMES = _NAMES | _OWNER_NAMES
_KINDS = {alias: kind for kind, aliases in _ALL_NAMES.items() for alias in (kind.lower(), *aliases)}
#: The spellings of the kinds that a shell offers.
OWNER_SPELLINGS = tuple(map(str.lower, _OWNER_NAMES))
SPELLINGS = (*map(str.lower, _ALL_NAMES), *(short for _, short in _NAMES.values()))


@dataclass(frozen=True, slots=True)
class Target:
    """The kind, in CamelCase, and the name of the object that a command acts on.

    `Connection.resolve` replaces a Cluster, Machine or MachinePool with its infrastructure.

    Attributes:
        member: the Machine through which the user has selected a pool, or "".
    """

    kind: str
    name: str
    member: str = ""

    @property
    def resource(self) -> str:
        """The singular resource name for kubectl, such as `terraformmachine`."""
        return self.kind.lower()

    @property
    def short(self) -> str:
        """The shortest argument that selects the object in kubectl and captf, such as `tfm/m1`."""
        return f"{_ALL_NAMES[self.kind][1]}/{self.name}"


def parse_kind(text: str) -> str:
    """Return the kind for a singular, plural or short resource name, with or without its API group."""
    resource, _, rest = text.strip().lower().partition(".")
    kind = _KINDS.get(resource)
    if kind is None or not (_SUFFIX if kind in _NAMES else _OWNER_SUFFIX).fullmatch(rest):
        known = ", ".join(f"{name.lower()} ({short})" for name, (_, short) in _NAMES.items())
        raise click.UsageError(
            f"{text!r} is not a supported kind: use one of {known}, cluster, machine, machinepool"
        )
    return kind


def is_plan_kind(text: str) -> bool:
    """Return whether the text is a spelling of the kind TerraformPlan."""
    return _PLAN_KIND.fullmatch(text) is not None


def parse_plan_or_target(arguments: Sequence[str]) -> Target | str:
    """Parse the name of a TerraformPlan, with or without its kind, or else an object as `parse_target` does."""
    match [part for argument in arguments for part in argument.split("/")]:
        case [name] if _KINDS.get(name.lower()) not in _NAMES:
            return name
        case [kind, name] if is_plan_kind(kind):
            return name
        case [_, _]:
            return parse_target(arguments)
    raise click.UsageError("specify exactly one plan as PLAN, or one object as KIND NAME or KIND/NAME")


def parse_addresses(arguments: Sequence[str]) -> tuple[Target, Sequence[str]]:
    """Parse an object as `parse_target` does, followed by at least one resource address."""
    length = 1 if arguments and "/" in arguments[0] else 2
    if len(arguments) <= length:
        raise click.UsageError("specify an object and at least one address from captf state list")
    return parse_target(arguments[:length]), arguments[length:]


def parse_provider_pairs(arguments: Sequence[str]) -> tuple[Target, Sequence[str]]:
    """Parse an object as `parse_target` does, followed by at least one pair of provider addresses."""
    length = 1 if arguments and "/" in arguments[0] else 2
    if len(arguments) <= length or (len(arguments) - length) % 2:
        raise click.UsageError("specify an object, and the old and the new address of each provider")
    return parse_target(arguments[:length]), arguments[length:]


def parse_owner(arguments: Sequence[str]) -> Target:
    """Parse an object as `parse_target` does, and accept only a Cluster, Machine or MachinePool."""
    target = parse_target(arguments)
    if target.kind not in _OWNER_NAMES:
        owner = target.kind.removeprefix("Terraform")
        raise click.UsageError(
            f"Cluster API deletes a {target.kind} with its {owner}: specify {owner.lower()} NAME instead"
        )
    return target


def parse_target(arguments: Sequence[str]) -> Target:
    """Parse ``KIND NAME`` or ``KIND/NAME``.

    Raises:
        click.UsageError: the arguments have neither form, or the kind is not supported.
    """
    match list(arguments):
        case [one] if "/" in one:
            kind, _, name = one.partition("/")
        case [kind, name] if "/" not in kind and "/" not in name:
            pass
        case _:
            raise click.UsageError("specify exactly one object, as KIND NAME or KIND/NAME")
    if not name:
        raise click.UsageError(
            "the name of the object is empty: specify exactly one object, as KIND NAME or KIND/NAME"
        )
    return Target(parse_kind(kind), name)
