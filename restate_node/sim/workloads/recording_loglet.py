"""A loglet that records which of its appends were acknowledged.

The appender converts offsets to LSNs and drops the segment, but L4 needs the segment.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, cast

from restate_node.bifrost.appender import OpenSegment
from restate_node.bifrost.loglet import AppendResult, Loglet, OnAppended
from restate_node.sim.history.events import SegmentAcknowledged
from restate_node.sim.world import NodeIncarnation
from restate_node.types.ids import LogId
from restate_node.types.log.offsets import to_lsn
from restate_node.types.log.records import RecordBatch
from restate_node.types.messages.log import AppendStatus


def recorded(life: NodeIncarnation, log: LogId, segment: OpenSegment) -> OpenSegment:
    """A copy of the segment whose loglet records its acknowledgements in the history."""
    loglet = cast(Loglet, RecordingLoglet(life, log, segment))
    return OpenSegment(segment.index, segment.base, loglet)


@dataclass(frozen=True, slots=True)
class RecordingLoglet:
    """Implements `bifrost.loglet.Loglet` by forwarding to the loglet of the segment."""

    life: NodeIncarnation
    log: LogId
    segment: OpenSegment

    def append(self, batch: RecordBatch, on_appended: OnAppended) -> bool:
        def ended(result: AppendResult) -> None:
            if result.status is AppendStatus.OK:
                index, lsn = self.segment.index, to_lsn(self.segment.base, result.first_offset)
                self.life.record(SegmentAcknowledged, self.log, index, lsn, batch.count)
            on_appended(result)

        return self.segment.loglet.append(batch, ended)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.segment.loglet, name)
