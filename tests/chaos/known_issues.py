"""The known issues for which the simulation excuses a harm. `make soak` counts the harms of each."""

from __future__ import annotations

from enum import StrEnum


class KnownIssue(StrEnum):
    """Each value is the anchor of a row in docs/known-issues.md, which describes the issue."""

    LONG_NOT_FOUND = "long-not-found"
    TWO_SHORT_FAULTS = "two-short-faults"
    MOVED_MEMBER = "moved-member"
    SINGLE_NOT_FOUND = "single-not-found"
    DESTROY_WITHOUT_REFRESH = "destroy-without-refresh"
    RENAMED_VM = "renamed-vm"
    RENAMED_AFTER_RESTORE = "renamed-after-restore"
    ID_REUSED_BEFORE_RESTORE = "id-reused-before-restore"
    UNTESTED_KEY = "untested-key"
    KEY_OF_ANOTHER_REGION = "key-of-another-region"
    KEY_REJECTED_AFTER_REBOOT = "key-rejected-after-reboot"
    VM_LOST_BEFORE_KEY_TEST = "vm-lost-before-key-test"
    RECORD_DELETED = "record-deleted"
    ALL_RECORDS_DELETED = "all-records-deleted"
    NOT_IN_BACKUP = "not-in-backup"
    REPEATED_EVENT = "repeated-event"
