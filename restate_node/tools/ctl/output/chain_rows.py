"""Formats log segments, and the configuration of new segments, as table cells, lines and JSON."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from restate_node.tools.ctl.output.columns import Column, Columns, Instant, bracketed, via
from restate_node.tools.ctl.output.render import Cell, CellLike, Json, Style
from restate_node.types.ids import LogId, PlainNodeId, loglet_text, plain_text
from restate_node.types.log.chains import (
    Chain,
    InMemorySegment,
    ProviderConfiguration,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
    SealMarker,
    Segment,
)
from restate_node.types.texts.timestamps import HLC_EPOCH_MS
from restate_node.wire.logs import encode_params

HLC_LOGICAL_BITS = 22
"""A hybrid timestamp is milliseconds since 2022 above a counter of this many bits."""

NOT_APPLICABLE = "N/A"
UNKNOWN_MOMENT = "--"
OPEN_MARK = "▶ "
_KINDS = {"replicated": "Replicated", "local": "Local", "in-memory": "InMemory", "sealed": "Sealed"}


@dataclass(frozen=True, slots=True)
class LogSegment:
    """A segment in the chain of its log."""

    log: LogId
    chain: Chain
    segment: Segment

    @property
    def params(self) -> ReplicatedParams | None:
        return self.segment.params if isinstance(self.segment, ReplicatedSegment) else None

    @property
    def kind(self) -> str:
        match self.segment:
            case ReplicatedSegment():
                return "replicated"
            case InMemorySegment():
                return self.segment.kind.value
            case SealMarker():
                return "sealed"

    @property
    def loglet(self) -> str | None:
        if self.params is not None:
            return loglet_text(self.params.loglet_id)
        return str(self.segment.loglet_id) if isinstance(self.segment, InMemorySegment) else None

    @property
    def created(self) -> Instant | None:
        created = hlc_unix_ms(self.segment.created_at)
        return Instant(created) if created else None

    @property
    def created_cell(self) -> Instant | str:
        """The table cell with the segment's creation time, or when and why the log was sealed."""
        if not isinstance(self.segment, SealMarker):
            return self.created or UNKNOWN_MOMENT
        context = ", ".join(f"{key}={value}" for key, value in sorted(self.segment.context.items()))
        return Instant(self.segment.sealed_at, "Sealed ", f" {context}" if context else "")

    @property
    def index_cell(self) -> CellLike:
        """The segment's index, with a mark if it accepts appends."""
        takes_appends = self.segment is self.chain.tail and not self.chain.is_sealed
        index = self.segment.index
        return Cell(f"{OPEN_MARK}{index}", Style.GOOD) if takes_appends else f"  {index}"


def _names(nodes: Iterable[PlainNodeId]) -> list[str]:
    return [plain_text(node) for node in sorted(nodes)]


_SEGMENT: tuple[Column[LogSegment], ...] = (
    Column("", "index", "segment.index"),
    Column("FROM-LSN", "from_lsn", "segment.base_lsn"),
    Column("", "created_at", "created"),
    Column("KIND", "kind", "kind", _KINDS.__getitem__),
    Column("LOGLET-ID", "loglet_id", "loglet"),
    Column("REPLICATION", "replication", via("params.replication", str)),
    Column("SEQUENCER", "sequencer", via("params.sequencer", str)),
    Column("NODESET", "nodeset", via("params.nodeset", _names), bracketed),
)
LOGS = Columns[LogSegment](
    Column("L-ID", "id", "log"),
    Column("", "segments", lambda row: len(row.chain.segments)),
    *_SEGMENT,
    absent=NOT_APPLICABLE,
)


SEGMENTS = Columns[LogSegment](
    Column("  IDX", "", "index_cell"),
    *_SEGMENT,
    Column("CREATED-AT", "", "created_cell"),
    Column("PARAMS", "params", lambda row: encode_params(row.segment), extra=True),
    absent=NOT_APPLICABLE,
)


def provider_lines(configuration: ProviderConfiguration) -> tuple[str, ...]:
    """The configuration of new segments as indented lines."""
    lines = (f" Logs Provider: {configuration.kind.value}",)
    if configuration.kind is not ProviderKind.REPLICATED:
        return lines
    return (
        *lines,
        f" Log replication: {configuration.replication}",
        f" Nodeset size: {configuration.target_nodeset_size}",
    )


def provider_document(configuration: ProviderConfiguration) -> Json:
    """The configuration as JSON. Replication and size are null unless logs are replicated."""
    replicated = configuration.kind is ProviderKind.REPLICATED
    return {
        "provider": configuration.kind.value,
        "replication": str(configuration.replication) if replicated else None,
        "target_nodeset_size": configuration.target_nodeset_size if replicated else None,
    }


def hlc_unix_ms(timestamp: int | None) -> int | None:
    """Milliseconds since 1970 of a hybrid timestamp."""
    return None if not timestamp else (timestamp >> HLC_LOGICAL_BITS) + HLC_EPOCH_MS
