"""Groups the Secrets that `deletionPolicy: Retain` has kept by the object that they belonged to."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from captf_controllers.api import labels
from captf_controllers.api.kinds import OWNER_KINDS


class RetainedKey(NamedTuple):
    """Identifies a deleted object. `name_label` is its name, or a hash of a name that is too long for a label.

    `uid` is "" if the object has not retained its state, but is missing for another reason.
    """

    namespace: str
    kind: str
    name_label: str
    uid: str


def retained_key(namespace: str, secret_labels: Mapping[str, str]) -> RetainedKey | None:
    """Return the object that has retained a Secret with these labels, or None if the Secret is not retained."""
    uid = secret_labels.get(labels.RETAINED_FROM_UID)
    kind = secret_labels.get(labels.OWNER_KIND, "")
    if uid is None or kind not in OWNER_KINDS:
        return None
    return RetainedKey(namespace, kind, secret_labels.get(labels.OWNER_NAME, ""), uid)


class RetainedCounter:
    """Counts the retained states from the events of a Secret informer. `counts` may run in another thread."""

    def __init__(self) -> None:
        self._keys: dict[tuple[str, str], RetainedKey] = {}

    def secret_seen(self, namespace: str, name: str, secret_labels: Mapping[str, str]) -> None:
        if key := retained_key(namespace, secret_labels):
            self._keys[namespace, name] = key
        else:
            self.secret_deleted(namespace, name)

    def secret_deleted(self, namespace: str, name: str) -> None:
        self._keys.pop((namespace, name), None)

    def counts(self) -> Mapping[tuple[str, str], int]:
        """Return the number of retained states by kind and namespace."""
        return Counter((key.kind, key.namespace) for key in set(self._keys.copy().values()))
