"""The write benchmark: an operator creates one ConfigMap and writes one status for each of N custom resources.

The operators contain no measuring code. This module starts each one as a process in a new namespace that already
holds the custom resources, observes it through the API server and `/proc`, and verifies every object afterwards.
"""

from __future__ import annotations

import os
import secrets
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from captf_runtime import Client, Object
from captf_runtime.client import ApiError
from captf_runtime.objects import CONFIG_MAP, CUSTOM_RESOURCE_DEFINITION, NAMESPACE, is_controlled_by, name_of
from captf_runtime.testing.waiting import eventually
from hack.bench.measurement import BenchmarkError
from hack.bench.websites import WEBSITE

_WRITERS = 8
_TIMEOUT = 900
_STALL_TIMEOUT = 120.0
_IDLE_PERIOD = 1.0
_IDLE_CPU = 0.03  # An operator that uses fewer CPU seconds than this in one period has finished its work.


@dataclass(frozen=True)
class Usage:
    """The cost of one run of an operator.

    Attributes:
        seconds: The time from the start of the process until every object is Ready.
        cpu_seconds: The user and system time of the process from its start until it is idle again.
        peak_mib: The highest resident memory of the process.
        requests: The requests for Websites and ConfigMaps, except lists and watches.
    """

    seconds: float
    cpu_seconds: float
    peak_mib: float
    requests: int


def install_crd(client: Client) -> None:
    """Create the CRD of Websites and wait until the API server serves them."""
    client.create(CUSTOM_RESOURCE_DEFINITION, WEBSITE.crd())
    path = f"{WEBSITE.path_prefix}/{WEBSITE.plural}"
    eventually(lambda: client.raw("GET", path).status == 200)


def measure(client: Client, variables: Mapping[str, str], command: Sequence[str], count: int) -> Usage:
    """Run an operator on `count` new Websites. `--namespace NAME` is appended to `command`.

    `variables` are the environment variables with which the operator finds the cluster.

    Raises:
        BenchmarkError: The operator stopped making progress, or its result is wrong.
    """
    namespace = f"websites-{secrets.token_hex(4)}"
    create_websites(client, namespace, count)
    version, requests = client.list(WEBSITE, namespace).resource_version, _count_requests(client)
    environment = {**os.environ, **variables}
    with tempfile.TemporaryFile("w+") as log:
        start = time.perf_counter()
        with subprocess.Popen(
            [*command, "--namespace", namespace], env=environment, stdout=log, stderr=log
        ) as process:
            try:
                _wait_until_ready(client, namespace, version, count)
                seconds = time.perf_counter() - start
                cpu_seconds, peak_mib = _cpu_seconds_when_idle(process.pid), _peak_mib(process.pid)
            except (ApiError, BenchmarkError) as error:
                log.seek(0)
                raise BenchmarkError(f"{' '.join(command)}: {error}\n{log.read()[-2000:]}") from None
            finally:
                process.kill()
    requests = _count_requests(client) - requests
    verify(client, namespace)
    return Usage(seconds, cpu_seconds, peak_mib, requests)


def create_websites(client: Client, namespace: str, count: int) -> None:
    """Create a namespace with `count` Websites of two pages each."""

    def create(number: int) -> None:
        pages = {page: f"<h1>{page} of site {number}</h1>" * 8 for page in ("index.html", "about.html")}
        site = {"metadata": {"name": f"site-{number:05d}"}, "spec": {"pages": pages}}
        client.create(WEBSITE, site, namespace)

    client.create(NAMESPACE, {"metadata": {"name": namespace}})
    with ThreadPoolExecutor(_WRITERS, thread_name_prefix="create") as pool:
        list(pool.map(create, range(count)))


def _wait_until_ready(client: Client, namespace: str, version: str, count: int) -> None:
    ready: set[str] = set()
    with client.watch(
        WEBSITE,
        namespace,
        resource_version=version,
        timeout_seconds=_TIMEOUT,
        allow_bookmarks=False,
        read_timeout=_STALL_TIMEOUT,
    ) as events:
        for event in events:
            if _is_ready(site := event.decode()):
                ready.add(name_of(site))
            if len(ready) == count:
                return
    raise BenchmarkError(f"only {len(ready)} of {count} Websites became Ready")


def _is_ready(site: Object) -> bool:
    conditions = site.get("status", {}).get("conditions", ())
    return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def verify(client: Client, namespace: str) -> None:
    """Raise BenchmarkError unless every Website has its ConfigMap and its status."""
    children = {name_of(child): child for child in client.list(CONFIG_MAP, namespace)}
    for site in client.list(WEBSITE, namespace):
        child, pages = children.get(name_of(site), {}), site["spec"]["pages"]
        if child.get("data") != pages or not is_controlled_by(child, site):
            raise BenchmarkError(f"the ConfigMap of Website {name_of(site)} is missing or wrong: {child}")
        if not _is_ready(site) or site["status"].get("pageCount") != len(pages):
            raise BenchmarkError(f"the status of Website {name_of(site)} is wrong: {site.get('status')}")


def _count_requests(client: Client) -> int:
    text = client.raw("GET", "/metrics", headers={"Accept": "text/plain"}).data.decode()
    lines = "\n".join(line for line in text.splitlines() if line.startswith("apiserver_request_total{"))
    return sum(
        int(sample.value)
        for family in text_string_to_metric_families(lines)
        for sample in family.samples
        if sample.labels["resource"] in (WEBSITE.plural, CONFIG_MAP.plural)
        and sample.labels["verb"] not in ("LIST", "WATCH")
    )


def _cpu_seconds_when_idle(pid: int) -> float:
    """Wait for the reconciles that the operator's own writes triggered, and return its CPU time."""
    used = _cpu_seconds(pid)
    for _ in range(_TIMEOUT):
        time.sleep(_IDLE_PERIOD)
        before, used = used, _cpu_seconds(pid)
        if used - before < _IDLE_CPU:
            return used
    raise BenchmarkError("the operator is still busy although every Website is Ready")


def _cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _peak_mib(pid: int) -> float:
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    if "VmHWM" not in fields:
        raise BenchmarkError("the operator has exited")
    return int(fields["VmHWM"].split()[0]) / 1024
