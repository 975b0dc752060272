"""Records the resources that a run is about to remove from the state without destroying them.

Only the plan shows them, so the manager cannot write their note before the Job. The runner lists them in an annotation
of the durable inputs Secret before it applies the plan. The manager writes the note from that list, even if the pod and
the Job are deleted.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from http import HTTPStatus

from captf_controllers.runner.backoff import for_seconds, retry
from captf_controllers.runner.plan.resource_types import without_keys
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import MAX_FORGOTTEN_BYTES, Sidecar

_RETRY_SECONDS = 15.0


def record_forgotten(addresses: Collection[str], environ: Mapping[str, str]) -> None:
    """Add the addresses to the list. If they are too many, add their blocks, which stand for all of their instances.

    A destroy can run after the Secret was lost. The Job's result is then the only record.

    Raises:
        ApiError: the list could not be written, so the plan must not be applied.
    """
    body = {"addresses": sorted(addresses)}
    if len(json.dumps(body)) > MAX_FORGOTTEN_BYTES:
        body = {"addresses": sorted(set(map(without_keys, addresses)))}
    sidecar = Sidecar.of(environ)
    try:
        retry(
            lambda: sidecar.call("PUT", "/forgotten", body, timeout=2 * _RETRY_SECONDS),
            for_seconds(_RETRY_SECONDS),
        )
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
