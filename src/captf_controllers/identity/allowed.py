"""Check whether a namespace may use a TerraformClusterIdentity. Every reconcile repeats the check."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from captf_controllers.api.identity import TerraformClusterIdentitySpec
from captf_runtime.client import NotFound, Reader
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import NAMESPACE, labels_of, selector_from

__all__ = ["is_allowed", "namespace_allowed"]


def is_allowed(
    spec: TerraformClusterIdentitySpec,
    namespace: str,
    read_labels: Callable[[], Mapping[str, str] | None],
) -> bool:
    """Return whether the identity's spec allows the namespace.

    By default no namespace is allowed. A namespace is allowed if it is in the list or matches the selector. An empty
    selector matches every namespace, even one that does not exist. An invalid selector matches none.

    Args:
        read_labels: returns the labels of the Namespace, or None if it does not exist. It is called only when the
            result depends on the labels.
    """
    allowed = spec.allowed_namespaces
    if allowed is None:
        return False
    if allowed.list is not None and namespace in allowed.list:
        return True
    if allowed.selector is None:
        return False
    try:
        selector = selector_from(allowed.selector)
    except (ValueError, TypeError, AttributeError):
        return False
    if not selector.requirements:
        return True
    labels = read_labels()
    return labels is not None and selector.matches(labels)


def namespace_allowed(reader: Reader, spec: TerraformClusterIdentitySpec, namespace: str) -> bool:
    """Return whether the identity's spec allows the namespace, reading the labels of the Namespace if needed.

    Raises:
        ApiError: the Namespace could not be read.
    """

    def read_labels() -> Mapping[str, str] | None:
        try:
            if isinstance(reader, Verbs):
                return labels_of(reader.get(NAMESPACE, namespace, metadata_only=True))
            return labels_of(reader.get(NAMESPACE, namespace))
        except NotFound:
            return None

    return is_allowed(spec, namespace, read_labels)
