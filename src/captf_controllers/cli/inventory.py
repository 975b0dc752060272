"""Lists the resources in a state or backup with their names and IDs, for previews and for advice."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from captf_controllers.api import names
from captf_controllers.api.owner import Owner
from captf_controllers.cli.inspection import Inspection
from captf_controllers.state.backups import BackupSet, fetch_backup
from captf_controllers.state.descriptions import Description, Resources, managed_resources
from captf_controllers.state.parsing import StateUnreadable
from captf_controllers.state.reader import fetch_state
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import format_time


@dataclass(frozen=True, slots=True)
class Inventory:
    """The resources of an object, and a phrase that describes their source or why there are none.

    ``known`` is False if resources may exist that are not listed.
    """

    source: str
    resources: Resources = field(default_factory=dict)
    known: bool = True

    def lines(self) -> Iterator[str]:
        """Yield a line for each resource, and one with their number. No resource is omitted."""
        count = len(self.resources)
        if not count:
            yield "nothing" if self.known else "(unknown)"
            return
        yield from (resource_line(*item) for item in self.resources.items())
        yield f"{count} resource instance{'s' if count != 1 else ''} {'in total' if self.known else 'known'}"


def resource_line(address: str, description: Description) -> str:
    """Return an address with the name and the ID of its resource, such as `hcloud_server.vm (name m1, ID 42)`."""
    return f"{address} ({description})" if description.name or description.id else address


def list_command(owner: Owner) -> str:
    """Return the command that prints the names and IDs of an object's resources."""
    return f"captf state list {owner.kind.lower()} {owner.name} -n {owner.namespace} -o wide"


def of_state(client: Verbs, inspection: Inspection) -> Inventory:
    """Return the resources in the object's state or, if that is unreadable, in its newest readable backup."""
    reading = inspection.reading
    if reading is None:
        return Inventory("you may not read the state", known=False)
    if reading.state is not None:
        secrets = fetch_state(client, inspection.namespace, inspection.suffix)
        resources = managed_resources(names.state_secret(inspection.suffix), secrets)
        source = f"the state with serial {reading.state.serial}"
        if job := inspection.unconfirmed_job:
            return Inventory(f"{source}; Job {job} may have created more resources", resources, known=False)
        return Inventory(source, resources)
    if reading.no_state and not inspection.backups and inspection.state_hold is None:
        return Inventory("there is no state, and nothing was ever applied")
    return of_newest_backup(client, inspection.namespace, inspection.backups or ())


def of_newest_backup(client: Verbs, namespace: str, backups: Iterable[BackupSet]) -> Inventory:
    """Return the resources in the first readable backup, for an object whose state is missing or unreadable."""
    for backup in backups:
        resources = of_backup(client, namespace, backup) if backup.complete else None
        if resources is not None:
            taken = format_time(backup.taken_at)
            source = f"the backup with serial {backup.serial}, taken {taken}, because the state is unreadable"
            # A later apply may have created more.
            return Inventory(source, resources, known=False)
    return Inventory("no readable state or backup exists; check on your platform", known=False)


def of_backup(client: Verbs, namespace: str, backup: BackupSet) -> Resources | None:
    """Return the resources in a backup, or None if the backup cannot be read."""
    try:
        return managed_resources(backup.name, fetch_backup(client, namespace, backup))
    except (NotFound, Forbidden, StateUnreadable):
        return None
