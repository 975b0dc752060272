"""The steps that the tests of both provider series share."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

from tests.system.cloud import Cloud
from tests.system.tenant import Tenant, Workload

from captf_controllers.api.annotations import DRIFT_REQUESTED_AT
from captf_controllers.jobs.views import JobPhase
from captf_controllers.localenv.environment import LocalEnvironment, find_runtime
from captf_controllers.localenv.manifests import MACHINE_IMAGE


@contextmanager
def running_tenant(modules: Mapping[str, Path], mirror: Path | None, folder: Path) -> Iterator[Tenant]:
    """Start CAPTF with these modules. Without a mirror, each Job of a machine downloads the provider."""
    providers = {MACHINE_IMAGE: mirror} if mirror else {}
    with LocalEnvironment(runtime=find_runtime(), modules=modules, providers=providers) as local_env:
        local_env.start_manager()
        tenant = Tenant(local_env, "team", Cloud(folder / "cloud"))
        tenant.prepare()
        yield tenant


def check_drift(machine: Workload) -> str:
    """Request a drift check, assert that its Job succeeds, and return the Job's log."""
    earlier = {job.name for job in machine.jobs("drift")}
    machine.annotate(DRIFT_REQUESTED_AT, uuid4().hex)
    job, *_ = machine.tenant.wait(
        lambda: [job for job in machine.jobs("drift") if job.is_finished and job.name not in earlier],
        "the drift check ends",
    )
    log = machine.tenant.log_of(job.name)
    assert job.phase is JobPhase.SUCCEEDED, log
    return log
