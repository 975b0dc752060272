"""Collects the events that the code under test records."""

from __future__ import annotations


class Sink(list):
    def emit(self, obj, type, reason, action, note, *, related=None, important=False):
        self.append((type, reason, note))

    @property
    def reasons(self):
        return [reason for _, reason, _ in self]
