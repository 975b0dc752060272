"""The known issues for which the simulation excuses a harm. `make soak` counts the harms of each."""

from __future__ import annotations

from enum import StrEnum


class KnownIssue(StrEnum):
    """Each value is the anchor of a section in docs/limits.md, which describes the issue."""

    MISSED_MEMBER = "missed-member"
    NOT_FOUND_AFTER_PLAN = "not-found-after-plan"
    ID_REUSED_BEFORE_RESTORE = "id-reused-before-restore"
    UNTESTED_KEY = "untested-key"
    KEY_OF_ANOTHER_REGION = "key-of-another-region"
    RECORD_DELETED = "record-deleted"
    ALL_RECORDS_DELETED = "all-records-deleted"
    NOT_IN_BACKUP = "not-in-backup"
    REPEATED_EVENT = "repeated-event"
