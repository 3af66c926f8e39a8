"""Ids of nodes, logs, loglets and partitions, and the versions and epochs that order them.

A *plain* node id (`N1`) names a node permanently. A *generational* id (`N1:6`) names one run of
its process, so that messages of an earlier generation can be rejected. A loglet id contains the log
id and the index of the segment for which it was created. Its text form is `<log>_<segment>`.

With plain integers, a log id could be passed as a partition id. `NewType` makes that a type error,
at no cost at run time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NewType

PlainNodeId = NewType("PlainNodeId", int)
LogId = NewType("LogId", int)
PartitionId = NewType("PartitionId", int)
SegmentIndex = NewType("SegmentIndex", int)
LogletId = NewType("LogletId", int)
LeaderEpoch = NewType("LeaderEpoch", int)
Version = NewType("Version", int)

INVALID_VERSION = Version(0)
"""The version of an object that does not exist yet. The first real version is 1."""

_NODE_ID = re.compile(r"N?(\d{1,9})(?::(\d{1,9}))?", re.IGNORECASE)


@dataclass(frozen=True, slots=True, order=True)
class GenerationalNodeId:
    """One generation of a node. Ordered by id, then generation."""

    id: PlainNodeId
    generation: int

    def __str__(self) -> str:
        return f"N{self.id}:{self.generation}"

    @staticmethod
    def parse(text: str) -> GenerationalNodeId:
        """Parse `N1:6` or `1:6`. Raises ValueError with the expected format."""
        matched = _NODE_ID.fullmatch(text.strip())
        if matched is None or matched[2] is None:
            raise ValueError(f"{text!r} is not a generational node id such as N1:6")
        return GenerationalNodeId(PlainNodeId(int(matched[1])), int(matched[2]))


def parse_plain_node_id(text: str) -> PlainNodeId:
    """Parse `N1`, `1` or `N1:6`. Raises ValueError with the expected format."""
    matched = _NODE_ID.fullmatch(text.strip())
    if matched is None:
        raise ValueError(f"{text!r} is not a node id such as N1")
    return PlainNodeId(int(matched[1]))


def plain_text(node: PlainNodeId) -> str:
    """The text form of a plain node id, such as `N1`."""
    return f"N{node}"


def nodes_text(nodes: Iterable[PlainNodeId]) -> str:
    """Format node ids as `[N1, N2]`, in order."""
    return "[" + ", ".join(plain_text(node) for node in sorted(nodes)) + "]"


def loglet_id(log: LogId, segment: SegmentIndex) -> LogletId:
    """Combine log and segment index to the 64-bit id of a loglet."""
    return LogletId((log << 32) | segment)


def loglet_log(loglet: LogletId) -> LogId:
    """The log to which a loglet belongs."""
    return LogId(loglet >> 32)


def loglet_segment(loglet: LogletId) -> SegmentIndex:
    """The segment index for which a loglet was created."""
    return SegmentIndex(loglet & 0xFFFF_FFFF)


def loglet_text(loglet: LogletId) -> str:
    """The text form of a loglet id, such as `0_1` for log 0, segment 1."""
    return f"{loglet >> 32}_{loglet & 0xFFFF_FFFF}"


def parse_loglet_id(text: str) -> LogletId:
    """Parse `0_1` or the 64-bit number. Raises ValueError with the expected format."""
    log, separator, segment = text.strip().partition("_")
    if separator and log.isdecimal() and segment.isdecimal():
        return loglet_id(LogId(int(log)), SegmentIndex(int(segment)))
    if not separator and log.isdecimal():
        return LogletId(int(log))
    raise ValueError(f"{text!r} is not a loglet id such as 0_1")
