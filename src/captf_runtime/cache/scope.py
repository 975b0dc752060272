"""The set of objects that an informer watches."""

from __future__ import annotations

from dataclasses import dataclass, field

from captf_runtime.cache.stored import Form
from captf_runtime.objects import Kind


@dataclass(frozen=True, slots=True)
class Scope:
    """Defines which objects an informer watches and how it stores them.

    Args:
        kind: The kind to watch.
        namespace: The namespace, or "" for all namespaces.
        label_selector, field_selector: Selectors in kubectl syntax. "" matches everything.
        metadata_only: Fetch and store only the metadata of each object.
        compact: Compress the objects to about half their size, which makes writes and reads slower.
        optional: Treat a kind that the API server does not serve as a kind without objects, and not as an error.
    """

    kind: Kind
    namespace: str = ""
    label_selector: str = ""
    field_selector: str = ""
    metadata_only: bool = False
    compact: bool = field(default=False, compare=False)
    optional: bool = field(default=False, compare=False)

    @property
    def form(self) -> Form:
        """The kind of the watched objects and whether only their metadata is cached, as a `Form`."""
        return Form(self.kind, self.metadata_only)

    def __str__(self) -> str:
        parts = [self.kind.resource]
        if self.namespace:
            parts.append(f"in namespace {self.namespace}")
        if self.label_selector:
            parts.append(f"with labels {self.label_selector}")
        if self.field_selector:
            parts.append(f"with fields {self.field_selector}")
        if self.metadata_only:
            parts.append("(metadata only)")
        return " ".join(parts)
