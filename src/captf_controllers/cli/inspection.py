"""Read the object that a command names, with its Jobs, Secrets and Leases, without changing anything."""

from __future__ import annotations

from captf_controllers.cli.connection import Connection, permission
from captf_controllers.cli.target import Target
from captf_controllers.observe.details import Details
from captf_runtime.objects import Object


class Inspection(Details):
    """The details of an object, and the connection through which a command can change it."""

    @classmethod
    def of(cls, connection: Connection, target: Target) -> Inspection:
        return cls(connection, connection.get(target))

    def __init__(self, connection: Connection, obj: Object) -> None:
        super().__init__(connection.client, connection.clock, obj)
        self.connection = connection
        #: The permissions that the user lacks, such as `list secrets in namespace team-a`.
        self.not_read = tuple(dict.fromkeys(map(permission, self.denied)))
