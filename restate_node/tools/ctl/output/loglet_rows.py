"""The state of one loglet on its log servers: tails, and which server has which records.

A digest has one line per *run* of offsets with the same copies, so that a million records take a
few lines:

    OFFSETS  N1  N2  N3  ISSUES
    1-10     T   T   T
    11-38    X   X
    39       X   ?       under-replicated: 1 of 2 copies

    X exists · A archived · T trimmed · blank: not there · ? the node does not say
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter

from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.columns import Column, Columns, ResultRow, successes
from restate_node.tools.ctl.output.render import Cell, CellLike, Json, Style, Table
from restate_node.types.ids import PlainNodeId, loglet_text, nodes_text, plain_text
from restate_node.types.log.chains import Logs, ReplicatedParams, ReplicatedSegment
from restate_node.wire.pb.log_server_common_pb2 import (
    Digest,
    DigestEntry,
    LogletInfo,
    RecordStatus,
    Status,
)

UNKNOWN = "?"
MISSING = ""

_SYMBOLS = {RecordStatus.EXISTS: "X", RecordStatus.ARCHIVED: "A", RecordStatus.TRIMMED: "T"}

_first_offset = attrgetter("from_offset")

Infos = Mapping[PlainNodeId, "LogletInfo | CtlError"]


@dataclass(frozen=True, slots=True)
class LogletLocation:
    """A loglet's parameters, and the log and segment that use it."""

    params: ReplicatedParams
    log: int
    segment: int


@dataclass(frozen=True, slots=True)
class OffsetRange:
    """Consecutive offsets that have the same status on each log server."""

    first: int
    last: int
    symbols: tuple[str, ...]

    @property
    def text(self) -> str:
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"

    def issue(self, copies: int) -> str | None:
        """Describe these records as missing or under-replicated.

        None if they have, or may have, enough copies.
        """
        if "T" in self.symbols:
            return None
        there = sum(symbol in ("X", "A") for symbol in self.symbols)
        if there >= copies or there + self.symbols.count(UNKNOWN) >= copies:
            return None
        return f"under-replicated: {there} of {copies} copies" if there else "missing"


def find_loglet(loglet: int, logs: Logs) -> LogletLocation:
    """Find the log segment that uses this loglet. Raises CtlError if there is none."""
    for log, chain in sorted(logs.chains.items()):
        for segment in chain.segments:
            if isinstance(segment, ReplicatedSegment) and segment.params.loglet_id == loglet:
                return LogletLocation(segment.params, log, segment.index)
    shown = f"{loglet >> 32}_{loglet & 0xFFFF_FFFF}"
    raise CtlError(f"loglet {shown} not found: see `restatectl logs describe`")


def loglet_lines(found: LogletLocation, observed_tail: int | None = None) -> tuple[str, ...]:
    """The parameters of a loglet, one per line."""
    params = found.params
    values = {
        "Loglet Id": f"{loglet_text(params.loglet_id)} (raw={params.loglet_id})",
        "Used in": f"LogId={found.log} at Segment={found.segment}",
        "Sequencer": str(params.sequencer),
        "Replication": str(params.replication),
        "Nodeset": nodes_text(params.nodeset),
    }
    if observed_tail is not None:
        values["Observed Global Tail"] = str(observed_tail)
    width = max(len(name) for name in values) + 1
    return tuple(f"{name + ':':<{width}}  {value}" for name, value in values.items())


def loglet_document(found: LogletLocation) -> dict[str, Json]:
    """The parameters of a loglet as JSON."""
    params = found.params
    return {
        "loglet_id": loglet_text(params.loglet_id),
        "raw": params.loglet_id,
        "log": found.log,
        "segment": found.segment,
        "sequencer": str(params.sequencer),
        "replication": str(params.replication),
        "nodeset": [plain_text(node) for node in sorted(params.nodeset)],
    }


SERVERS = Columns[ResultRow[PlainNodeId, LogletInfo]](
    Column("NODE", "node", lambda row: plain_text(row.subject)),
    Column("LOCAL-TAIL", "local_tail", "found.header.local_tail"),
    Column("GLOBAL-TAIL", "global_tail", "found.header.known_global_tail"),
    Column("TRIM-POINT", "trim_point", "found.trim_point"),
    Column("SEALED", "sealed", "found.header.sealed", lambda sealed: "YES" if sealed else "NO"),
    Column("", "error", "error"),
    absent=Cell(UNKNOWN, Style.BAD),
)


def replies(infos: Infos) -> list[ResultRow[PlainNodeId, LogletInfo]]:
    """Turn each log server's answer into a table row, ordered by node."""
    return [ResultRow(node, answer) for node, answer in sorted(infos.items())]


def checked_info(info: LogletInfo) -> LogletInfo:
    """Raise CtlError unless the log server answered OK."""
    if info.header.status != Status.OK:
        raise CtlError(f"the log server answers {Status.Name(info.header.status)}")
    return info


def offset_range(infos: Infos, first: int | None, last: int | None) -> range:
    """The offsets that any log server may hold, limited to those from `first` to `last`.

    They lie between the lowest trim point and the highest local tail.
    """
    answered = successes(infos).values()
    if not answered:
        return range(0)
    lowest = min(info.trim_point for info in answered) + 1
    highest = max(info.header.local_tail for info in answered) - 1
    return range(max(lowest, first or 0), min(highest, last or highest) + 1)


def runs_of(digests: Sequence[Digest | None], offsets: range) -> list[OffsetRange]:
    """Divide the offsets into ranges in which each log server's status stays the same.

    A digest is None if its log server did not answer.
    """
    stored = [None if one is None else sorted(one.entries, key=_first_offset) for one in digests]
    starts = {offsets.start}
    for entries in filter(None, stored):
        starts |= {entry.from_offset for entry in entries}
        starts |= {entry.to_offset + 1 for entry in entries}
    runs: list[OffsetRange] = []
    for first, after in pairwise([*sorted(at for at in starts if at in offsets), offsets.stop]):
        symbols = tuple(_symbol(entries, first) for entries in stored)
        if runs and runs[-1].symbols == symbols:
            runs[-1] = OffsetRange(runs[-1].first, after - 1, symbols)
        else:
            runs.append(OffsetRange(first, after - 1, symbols))
    return runs


def digest_table(
    runs: Sequence[OffsetRange], infos: Infos, copies: int, *, only_issues: bool = False
) -> Table:
    """A table of the log servers that have each offset range, followed by their tails."""
    nodes = sorted(infos)
    columns = ("OFFSETS", *(plain_text(node) for node in nodes), "ISSUES")
    shown = [run for run in runs if not only_issues or run.issue(copies)]
    rows: list[tuple[CellLike, ...]] = [
        (run.text, *run.symbols, Cell(run.issue(copies) or "", Style.BAD)) for run in shown
    ]
    rule = tuple("═" * 9 for _ in range(len(nodes) + 1))
    rows.append((*rule, ""))
    servers = SERVERS.table(replies(infos)).rows
    for title, index in (("LOCAL TAIL", 1), ("GLOBAL TAIL", 2), ("TRIM POINT", 3)):
        rows.append((title, *(server[index] for server in servers), ""))
    return Table(columns, tuple(rows))


def run_documents(
    runs: Sequence[OffsetRange], nodes: Sequence[PlainNodeId], copies: int
) -> list[Json]:
    """One JSON object for each range of offsets, which says what each node has of that range."""
    names = {"X": "exists", "A": "archived", "T": "trimmed", UNKNOWN: None, MISSING: "missing"}
    return [
        {
            "from_offset": run.first,
            "to_offset": run.last,
            "nodes": {
                plain_text(node): names[symbol]
                for node, symbol in zip(sorted(nodes), run.symbols, strict=True)
            },
            "issue": run.issue(copies),
        }
        for run in runs
    ]


def _symbol(entries: Sequence[DigestEntry] | None, offset: int) -> str:
    if entries is None:
        return UNKNOWN
    index = bisect_right(entries, offset, key=_first_offset) - 1
    if index < 0 or entries[index].to_offset < offset:
        return MISSING
    return _SYMBOLS.get(entries[index].status, UNKNOWN)
