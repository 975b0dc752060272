"""The resources that a machine's last Job missed, and what its Node has shown since. All functions are pure.

A Node that stays Ready for ten minutes after a Job missed a resource has *outlived* the loss. Such a loss is no sign of
the instance's end. If it is the instance itself, the VM has moved. A loss ends when a Job finds the resource.

Two clocks are involved, and no time of one is compared with a time of the other: `Loss.ready_since` is from the
manager's clock, and `Losses.checked` is a timestamp of a Job. Whether a Node became Ready after a miss is decided
from the timestamps of the Machine and the Job.

Two rare faults count as a move, so that the destroy needs `allow-missing`. One is a single false "not found" after
which no Job can refresh the instance, for example because its image was retired just then. The other is a deleted VM
while Cluster API's own manager is down for the ten minutes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import islice
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from captf_controllers.runner.plan.loss_history import MAX_LOSSES, LossHistory

#: Cluster API keeps a Node's last conditions for five minutes after it loses the connection. This must be longer.
OUTLIVED_AFTER: Final = timedelta(minutes=10)
_MAX_LENGTH: Final = 4096

_Time = Annotated[datetime, msgspec.Meta(tz=True)]


class Loss(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """One missing resource.

    Attributes:
        instance: whether it may be the instance, or None if no runner has reported that.
        ready_since: when a Job missed it with a Ready Node, if the Node has been Ready ever since.
    """

    instance: bool | None = None
    ready_since: _Time | None = None
    outlived: bool = False


class Losses(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of `captf.io/losses`.

    Attributes:
        suffix: the state suffix of the machine. A copy of the manifest has another one.
        checked: the creation time of the last Job that missed the resources.
        items: the losses by `loss_id`.
    """

    suffix: str
    checked: _Time | None = None
    items: dict[str, Loss] = {}

    @classmethod
    def parse(cls, text: str | None, suffix: str) -> Losses:
        """Parse the annotation. One that is malformed, oversized or copied from another object has no losses."""
        if text and len(text) <= _MAX_LENGTH:
            with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
                if (found := msgspec.json.decode(text, type=cls)).suffix == suffix:
                    return found
        return cls(suffix)

    def encode(self) -> str | None:
        return msgspec.json.encode(self, order="deterministic").decode() if self.items else None

    def after_job(self, missed: Mapping[str, bool | None], created: datetime, now: datetime) -> Losses:
        """Return the losses after a Job has reported which resources it missed, and which may be the instance."""
        items = {}
        for key, instance in islice(missed.items(), MAX_LOSSES):
            known = self.items.get(key, Loss())
            items[key] = replace(
                known,
                # A Job that has found the instance without this resource settles the question.
                instance=False if known.instance is False else instance,
                ready_since=known.ready_since or now,
            )
        return Losses(self.suffix, created, items)

    def after_unproven_job(self, missed: Iterable[str], created: datetime) -> Losses:
        """Return the losses after a Job that found nothing with an unproven key. Such a miss starts no wait."""
        return Losses(self.suffix, created, {key: self.items.get(key, Loss()) for key in missed})

    def including(self, keys: Iterable[str], checked: datetime | None, now: datetime) -> Losses:
        """Add the losses that only the state lists, because an earlier release recorded them or a result was lost."""
        unknown = islice(sorted(set(keys) - self.items.keys()), max(MAX_LOSSES - len(self.items), 0))
        added = dict.fromkeys(unknown, Loss(ready_since=now))
        return Losses(self.suffix, self.checked or checked, self.items | added) if added else self

    def with_node(self, *, is_ready: bool, now: datetime) -> Losses:
        """Return the losses after an observation of the Node.

        A Node that is not Ready ends the wait. Only a Job that misses the resource again starts the next one.
        """

        def observed(loss: Loss) -> Loss:
            if loss.ready_since is None or (
                is_ready and not loss.outlived and _time_left(loss.ready_since, now) > 0
            ):
                return loss
            return Loss(loss.instance, outlived=loss.outlived or is_ready)

        return replace(self, items={key: observed(loss) for key, loss in self.items.items()})

    def counting_from(self, start: datetime) -> Losses:
        """Restart each wait that began before `start`, because the Node's earlier condition may be outdated."""
        items = {
            key: replace(loss, ready_since=max(loss.ready_since, start)) if loss.ready_since else loss
            for key, loss in self.items.items()
        }
        return replace(self, items=items)

    def seconds_until_outlived(self, now: datetime) -> float:
        """Return the seconds until a Ready Node outlives the next loss, or 0 if no loss waits for that."""
        left = [_time_left(loss.ready_since, now) for loss in self.items.values() if loss.ready_since]
        return max(min(left), 1.0) if left else 0.0

    def node_has_returned(self, became_ready: datetime | None) -> bool:
        """Return whether the Node became Ready after the last miss. `became_ready` is None if it is not Ready."""
        return bool(self.items and self.checked and became_ready and became_ready > self.checked)

    def history(self, became_ready: datetime | None = None) -> LossHistory:
        """Return the conclusions for the runner of a Job. `became_ready` is None if the Node is not Ready."""
        losses = self.items.items()
        outlived = frozenset(key for key, loss in losses if loss.outlived)
        return LossHistory(
            missed=frozenset(self.items),
            renamable=frozenset(self.items) if self.node_has_returned(became_ready) else outlived,
            outlived=outlived,
            contradicted=frozenset(
                key for key, loss in losses if loss.instance and (loss.outlived or loss.ready_since)
            ),
        )


def _time_left(ready_since: datetime, now: datetime) -> float:
    return (OUTLIVED_AFTER - (now - ready_since)).total_seconds()
