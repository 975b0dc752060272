"""Only a registry's response that it lacks an image counts as a missing image."""

from __future__ import annotations

import pytest
from tests.support.pull_errors import RATE_LIMITED, pull_error, waiting

from captf_controllers.jobs.pull_errors import reports_missing_image

DIGEST = f"sha256:{'a' * 64}"
IMAGE = f"example.com:5000/x@{DIGEST}"


def manifest(response: str, repository: str = "example.com:5000/x") -> str:
    return f"reading manifest {DIGEST} in {repository}: {response}"


def crio(error: str, mirror: str = "") -> str:
    """Return the error of `newImageSource` in containers/image, as CRI-O wraps it."""
    if mirror:
        error = f"(Mirrors also failed: [mirror.example.com/x@{DIGEST}: {mirror}]): {IMAGE}: {error}"
    return (
        f"unable to pull image or OCI artifact: pull image err: initializing source docker://{IMAGE}: {error}; "
        f"artifact err: get manifest: build image source: {error}"
    )


@pytest.mark.parametrize(
    "message",
    [
        f"rpc error: code = NotFound desc = {pull_error(IMAGE)}",
        waiting("ImagePullBackOff", IMAGE)["message"],
        f'failed to pull and unpack image "{IMAGE}": failed to resolve image: {IMAGE}: not found',
        f"initializing source docker://{IMAGE}: {manifest('manifest unknown')}",
        crio(manifest("manifest unknown: Requested image not found")),
        crio(manifest("name unknown: repository name not known to registry")),
        crio(manifest('StatusCode: 404, "<html>"')),
        crio(manifest(f"unknown: artifact x@{DIGEST} not found")),
        crio(manifest("manifest unknown"), mirror=manifest("manifest unknown", "mirror.example.com/x")),
    ],
)
def test_missing_image_is_recognized(message: str) -> None:
    assert reports_missing_image(message)


@pytest.mark.parametrize(
    "message",
    [
        "",
        f'Back-off pulling image "{IMAGE}"',
        f'Container image "{IMAGE}" is not present with pull policy of Never',
        pull_error(IMAGE, RATE_LIMITED),
        pull_error(IMAGE, "pull access denied, repository does not exist or may require authorization"),
        pull_error(IMAGE, "failed to do request: dial tcp: lookup example.com: no such host"),
        pull_error(IMAGE, "failed to authorize: failed to fetch anonymous token: 404 Not Found"),
        pull_error(IMAGE, "no resolve hosts: not found"),
        pull_error(IMAGE, "rejecting 9000000 byte manifest for {image}: not found"),
        f'failed to pull and unpack image "{IMAGE}": no match for platform in manifest: not found',
        "SignatureValidationFailed: Source image rejected: A signature was required, but no signature exists",
        crio(manifest("toomanyrequests: You have reached your pull rate limit")),
        crio(manifest("requested access to the resource is denied")),
        crio(manifest('StatusCode: 429, "not found in the cache"')),
        crio(manifest("unauthorized"), mirror=manifest("manifest unknown", "mirror.example.com/x")),
        crio(manifest("manifest unknown"), mirror=manifest("unauthorized", "mirror.example.com/x")),
        crio("pinging container registry example.com: EOF", mirror=manifest("manifest unknown")),
        pull_error(IMAGE) + " " * 10_000,
    ],
    ids=lambda message: message[-60:],
)
def test_other_error_is_no_missing_image(message: str) -> None:
    assert not reports_missing_image(message)
