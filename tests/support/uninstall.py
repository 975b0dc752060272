"""Delete CRDs on the real API server of a test."""

from __future__ import annotations

from contextlib import suppress

from tests.support import cluster_backup
from tests.support.environment import Harness
from tests.support.fake_server import definitions

from captf_runtime.client.errors import NotFound
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, Kind, Object, is_deleting, name_of
from captf_runtime.testing.waiting import eventually


def delete_crd(harness: Harness, kind: Kind) -> None:
    """Delete a CRD, and wait until the API server has deleted or marked all of its objects."""
    harness.client.delete(CUSTOM_RESOURCE_DEFINITION, kind.resource, propagation_policy="Background")
    wait_until_objects_terminate(harness, kind)


def wait_until_objects_terminate(harness: Harness, kind: Kind) -> None:
    def all_terminating() -> bool:
        with suppress(NotFound):
            return all(map(is_deleting, harness.client.list(kind)))
        return True

    eventually(all_terminating, timeout=60)
    harness.server.forget_lists()


def reinstall_crds(harness: Harness) -> None:
    """Finish the deletion of all terminating CRDs and install them again, so that the next test can use them."""
    cluster_backup.wipe(harness)

    def installed() -> list[Object]:
        return harness.client.list(CUSTOM_RESOURCE_DEFINITION, metadata_only=True).items

    eventually(lambda: not any(map(is_deleting, installed())), timeout=60)
    install_missing_crds(harness)


def install_missing_crds(harness: Harness) -> None:
    present = set(map(name_of, harness.client.list(CUSTOM_RESOURCE_DEFINITION, metadata_only=True)))
    harness.server.apply_definition(*(crd for crd in definitions() if name_of(crd) not in present))


def wait_until_crd_is_gone(harness: Harness, kind: Kind) -> None:
    """The API server checks every five seconds whether a terminating CRD still has objects."""
    eventually(
        lambda: not harness.exists(CUSTOM_RESOURCE_DEFINITION, kind.resource, ""), timeout=60, pause=0.3
    )
    harness.server.forget_lists()
