"""Recognizes a registry's response that it does not have an image.

Kubernetes reports that response with the same reasons as a rate limit, a denied login or an outage. Only the container
runtime's text differs. An unknown text never counts as a missing image. Only containerd and CRI-O are recognized, and
with `imagePullPolicy: Never` no registry responds, so other Jobs never fall back to the tag.

containerd reports only one response, and prefers a mirror's 404 to a failed connection. An unreachable registry behind
a mirror that lacks the digest therefore counts as a missing image.
"""

from __future__ import annotations

import re
from typing import Final

#: containerd reports the status 404 as "REFERENCE: not found" (`dockerResolver.Resolve`). Its client wraps that in the
#: first of these prefixes (`Client.fetch`), and its transfer service in the second (`localTransferService.pull`).
_CONTAINERD_MISSING: Final = re.compile(r'failed to resolve (?:reference "[^"\s]+"|image): \S+: not found')
#: CRI-O pulls with the library containers/image, which reports the response of the registry and of each mirror in this
#: form (`dockerClient.fetchManifest`).
_CRIO_RESPONSE: Final = re.compile(r"reading manifest \S+ in \S+: ([^;\]\n]*)")
#: The responses that `isManifestUnknownError` of that library accepts, and the one for a deleted repository.
_CRIO_MISSING: Final = re.compile(
    r"manifest unknown|name unknown|StatusCode: 404\b|unknown: .*(?i:not found)"
)
#: The registry or a mirror was not reached (`dockerClient.detectPropertiesHelper`).
_CRIO_NO_RESPONSE: Final = "pinging container registry"
#: A registry writes a part of the message, so only this many characters are searched.
_MAX_LENGTH: Final = 8192


def reports_missing_image(message: str) -> bool:
    """Return whether the message of a waiting container says that the registry does not have its image. Pure.

    An older kubelet omits the runtime's text during its backoff. It shows the text again after each attempt.
    """
    if len(message) > _MAX_LENGTH:
        return False
    if _CONTAINERD_MISSING.search(message):
        return True
    responses = _CRIO_RESPONSE.findall(message)
    return bool(responses) and all(map(_CRIO_MISSING.match, responses)) and _CRIO_NO_RESPONSE not in message
