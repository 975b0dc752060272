"""List the resource addresses in a state or backup, for the previews of abandon, retain and restore."""

from __future__ import annotations

from dataclasses import dataclass

from captf_controllers.api import names
from captf_controllers.cli.inspection import Inspection
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.backups import BackupSet, fetch_backup
from captf_controllers.state.parsing import StateUnreadable
from captf_controllers.state.reader import fetch_state
from captf_runtime.client import Client
from captf_runtime.client.errors import Forbidden, NotFound
from captf_runtime.objects import format_time


@dataclass(frozen=True, slots=True)
class Inventory:
    """The resource addresses of an object, and a phrase that describes their source or why there are none.

    ``known`` is False if resources may exist that are not listed.
    """

    source: str
    addresses: tuple[str, ...] = ()
    known: bool = True


def of_state(client: Client, inspection: Inspection) -> Inventory:
    """Return the resources in the object's state or, if that is unreadable, in its newest readable backup."""
    reading = inspection.reading
    if reading is None:
        return Inventory("you may not read the state", known=False)
    if reading.state is not None:
        secrets = fetch_state(client, inspection.subject.namespace, inspection.suffix)
        addresses = managed_addresses(names.state_secret(inspection.suffix), secrets)
        source = f"the state with serial {reading.state.serial}"
        if inspection.unconfirmed_job:
            job = inspection.unconfirmed_job
            return Inventory(f"{source}; Job {job} may have created more resources", addresses, known=False)
        return Inventory(source, addresses)
    for backup in inspection.backups or ():
        in_backup = of_backup(client, inspection.subject.namespace, backup) if backup.complete else None
        if in_backup is not None:
            taken = format_time(backup.taken_at)
            return Inventory(
                f"the backup with serial {backup.serial}, taken {taken}, because the state is unreadable",
                in_backup,
            )
    if reading.no_state and (inspection.facts is None or inspection.facts.hold is None):
        return Inventory("there is no state, and nothing was ever applied")
    return Inventory("no readable state or backup exists; check at the cloud provider", known=False)


def of_backup(client: Client, namespace: str, backup: BackupSet) -> tuple[str, ...] | None:
    """Return the resource addresses in a backup, or None if the backup cannot be read."""
    try:
        return managed_addresses(backup.name, fetch_backup(client, namespace, backup))
    except (NotFound, Forbidden, StateUnreadable):
        return None
