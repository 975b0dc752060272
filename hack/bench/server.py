"""Fills the benchmark's API server with Secrets, and reads the version of its etcd."""

from __future__ import annotations

import base64
import random
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from captf_runtime import Client, Object
from captf_runtime.objects import NAMESPACE, SECRET
from captf_runtime.testing.programs import require

NAME = "bench"
WRITERS = 8
SEED = 2026
#: With an older etcd, the API server cannot serve a consistent list from its cache.
ETCD_FOR_CACHED_LISTS = (3, 5, 13)


def etcd_version() -> tuple[int, ...]:
    """Return the major, minor and patch version of the etcd that the benchmarks start."""
    output = subprocess.check_output([require("etcd"), "--version"], text=True)
    return tuple(map(int, re.findall(r"\d+", output)[:3]))


def fill(client: Client, count: int, size: int) -> None:
    """Create a namespace with `count` realistic Secrets, each with a few labels and one value of `size` bytes."""
    client.create(NAMESPACE, {"metadata": {"name": NAME}})
    local = threading.local()

    def write(number: int) -> None:
        if not hasattr(local, "random"):
            local.random = random.Random(SEED + number)
        client.create(SECRET, secret(number, local.random.randbytes(size)), NAME)

    with ThreadPoolExecutor(WRITERS, thread_name_prefix="fill") as pool:
        for _ in pool.map(write, range(count)):
            continue


def secret(number: int, payload: bytes) -> Object:
    """Return the manifest of one benchmark Secret."""
    return {
        "metadata": {
            "name": f"item-{number:05d}",
            "labels": {"app.kubernetes.io/name": "bench", "bench.example.com/shard": str(number % 16)},
            "annotations": {"bench.example.com/number": str(number)},
        },
        "type": "Opaque",
        "data": {"payload": base64.b64encode(payload).decode()},
    }
