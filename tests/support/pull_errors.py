"""The messages of a container whose image cannot be pulled, as the kubelet and containerd write them."""

from __future__ import annotations

NOT_FOUND = "{image}: not found"
RATE_LIMITED = (
    "unexpected status from HEAD request to https://example.com/v2/x/manifests/v1: 429 Too Many Requests"
)


def pull_error(image: str, response: str = NOT_FOUND) -> str:
    """Return the error of `CRIImageService.PullImage` in containerd if the registry does not resolve the image."""
    cause = response.format(image=image)
    return f'failed to pull and unpack image "{image}": failed to resolve reference "{image}": {cause}'


def waiting(reason: str, image: str, response: str = NOT_FOUND) -> dict[str, str]:
    """Return `state.waiting` of a container, as `imageManager.pullImage` of the kubelet causes it."""
    error = pull_error(image, response)
    messages = {
        "ErrImagePull": error,
        "ImagePullBackOff": f'Back-off pulling image "{image}": ErrImagePull: {error}',
    }
    return {"reason": reason, "message": messages[reason]} if reason in messages else {"reason": reason}
