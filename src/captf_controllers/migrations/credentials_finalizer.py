"""Replaces the finalizer that releases before v0.4.0 set on a credentials Secret. Later releases keep a copy instead.

Such a Secret has the label and the finalizer `LOCAL_CREDENTIALS`. The sweep removes both.
"""

from __future__ import annotations

from captf_runtime.objects import Object, is_deleting


def is_finalizer_obsolete(secret: Object, *, is_used: bool, has_copy: bool) -> bool:
    """Return whether no destroy depends on the finalizer of the Secret.

    A terminating Secret keeps the finalizer while it is used, because a Job of such a release may still reference it.
    """
    return not is_used or (has_copy and not is_deleting(secret))
