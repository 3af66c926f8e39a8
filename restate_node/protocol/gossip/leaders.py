"""The leaders of partitions, as far as gossip has spread them.

Leaders are elected in the metadata store and fence each other in the log; this table is only a hint
to find them fast. It merges by the highest epoch, and the end of a leadership replaces its
beginning. New entries are in the next few messages. Now and then a message also contains a part of
the whole table, for nodes that missed those messages or joined later.

Invariant: the epoch known for a partition never goes down. Driven by `gossip.FailureDetector`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from restate_node.types.ids import PartitionId
from restate_node.types.messages.gossip import Leadership

LEADERSHIPS_PER_MESSAGE_MAX: Final = 512
PARTITIONS_KNOWN_MAX: Final = 65_536
NEWS_MESSAGES: Final = 3
"""How many messages carry an entry that is new to this node."""


class LeaderTable:
    """Leaderships by partition, and which of them are new."""

    __slots__ = ("_by_partition", "_news", "_stretch_start")

    def __init__(self) -> None:
        self._by_partition: dict[PartitionId, Leadership] = {}
        self._news: dict[PartitionId, int] = {}
        self._stretch_start = 0

    def snapshot(self) -> Mapping[PartitionId, Leadership]:
        """All leaderships that are known now."""
        return dict(self._by_partition)

    def of(self, partition: PartitionId) -> Leadership | None:
        return self._by_partition.get(partition)

    def merge(self, heard: Iterable[Leadership]) -> bool:
        """Adopt the newer entries. Returns whether there were any."""
        changed = False
        for leadership in heard:
            known = self._by_partition.get(leadership.partition)
            if known is None and len(self._by_partition) >= PARTITIONS_KNOWN_MAX:
                continue
            if known is None or _order(leadership) > _order(known):
                self._by_partition[leadership.partition] = leadership
                self._news[leadership.partition] = NEWS_MESSAGES
                changed = True
        return changed

    def take_news(self) -> tuple[Leadership, ...]:
        """Take the changed leaderships for the next gossip message.

        Each is sent in `NEWS_MESSAGES` messages.
        """
        chosen = list(islice(self._news, LEADERSHIPS_PER_MESSAGE_MAX))
        for partition in chosen:
            left = self._news.pop(partition) - 1
            if left:
                self._news[partition] = left
        return tuple(self._by_partition[partition] for partition in chosen)

    def take_stretch(self) -> tuple[Leadership, ...]:
        """Take the next slice of the leader table to gossip, or the whole table if it fits.

        After the last slice, it starts over.
        """
        start = self._stretch_start if self._stretch_start < len(self._by_partition) else 0
        end = start + LEADERSHIPS_PER_MESSAGE_MAX
        self._stretch_start = end
        return tuple(islice(self._by_partition.values(), start, end))


def _order(leadership: Leadership) -> tuple[int, bool]:
    return leadership.epoch, leadership.has_ended
