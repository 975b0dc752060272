"""Builds state Secrets in the format that Terraform's Kubernetes backend writes."""

from __future__ import annotations

import base64
import gzip
import json
import struct
import zlib
from collections.abc import Mapping, Sequence
from typing import Any

from captf_controllers.api import names
from captf_runtime.objects import Object

NAMESPACE = "team-a"
SUFFIX = names.state_suffix(NAMESPACE, "TerraformMachine", "m1")


def document(
    *, serial: int = 1, outputs: Mapping[str, Any] | None = None, resources: int = 1, **more: Any
) -> bytes:
    """Return a state document; outputs map names to plain values."""
    return json.dumps(
        {
            "version": 4,
            "terraform_version": "1.11.4",
            "serial": serial,
            "lineage": "6e1f0c5a",
            "outputs": {
                name: {"value": value, "type": "dynamic", "sensitive": "_config_map_" not in name}
                for name, value in (outputs or {}).items()
            },
            "resources": [
                {"mode": "data", "type": "x", "name": "d", "instances": []},
                *(
                    {"mode": "managed", "type": "x", "name": f"r{index}", "instances": [{"secret": "s3cret"}]}
                    for index in range(resources)
                ),
            ],
            **more,
        }
    ).encode()


def payload(content: bytes) -> bytes:
    """Return the content as the backend compresses it."""
    return gzip.compress(content, mtime=0)


def gzip_bomb(size: int) -> bytes:
    """Return a valid gzip stream of `size` bytes, a multiple of 1 MiB. Only one block is allocated and compressed."""
    block, checksum = b" " * (1 << 20), 0
    compressor = zlib.compressobj(9, zlib.DEFLATED, -zlib.MAX_WBITS)
    # After a full flush, the compressed block does not refer to earlier data and can be repeated.
    compressed = compressor.compress(block) + compressor.flush(zlib.Z_FULL_FLUSH)
    for _ in range(size >> 20):
        checksum = zlib.crc32(block, checksum)
    header, trailer = payload(b"")[:10], struct.pack("<II", checksum, size)
    return header + compressed * (size >> 20) + compressor.flush() + trailer


def chunks_of(data: bytes, size: int) -> list[bytes]:
    """Split a payload into chunks of `size` bytes, as Terraform does."""
    return [data[start : start + size] for start in range(0, len(data), size)]


def secret(
    name: str,
    data: bytes | None,
    *,
    suffix: str = SUFFIX,
    namespace: str = NAMESPACE,
    annotations: Mapping[str, str] | None = None,
    labels: Mapping[str, str] | None = None,
) -> Object:
    """Return one state Secret. If `data` is None, the Secret has no `tfstate` key."""
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "labels": {
                "tfstate": "true",
                "tfstateSecretSuffix": suffix,
                "tfstateWorkspace": "default",
                "app.kubernetes.io/managed-by": "terraform",
                **(labels or {}),
            },
            "annotations": {"encoding": "gzip", **(annotations or {})},
        },
        "type": "Opaque",
        "data": {} if data is None else {"tfstate": base64.b64encode(data).decode()},
    }


def state_secrets(
    pieces: Sequence[bytes],
    *,
    suffix: str = SUFFIX,
    namespace: str = NAMESPACE,
    annotations: Mapping[str, str] | None = None,
    labels: Mapping[str, str] | None = None,
) -> list[Object]:
    """Return the Secrets of a state in chunk order. Only the first one gets the annotations."""
    return [
        secret(
            names.state_chunk(suffix, index),
            piece,
            suffix=suffix,
            namespace=namespace,
            annotations=annotations if index == 0 else None,
            labels=labels,
        )
        for index, piece in enumerate(pieces)
    ]
