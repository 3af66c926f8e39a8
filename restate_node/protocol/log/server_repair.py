"""Plans the repair of a log server: which records it should have, which it lacks, and what cannot
be repaired.

A log server that lost its data has forgotten two things: records, and promises. Both are restored
from facts that no longer change. So the repair first closes the open segments that name the server.
Then every loglet that names it has an end in the chain, and below it each offset has one permanent
value:

    chain of log 0     segment 0          segment 1           segment 2
                       [N1, N2, N3]       [N1, N3]            [N1, N2]   open, not on this server
    offsets            . . █ █ █ █ █|     █ █ █ █ █|
                         ^          ^ end: base of the next
                         trim point

**Records.** All nodes of a nodeset return a checksum for each of their records. The repair copies
the records that the server lacks. It ignores records that any node has trimmed: they were
committed, and no reader needs them. It refuses to decide about an offset without a copy, or with
two different values.

**Promises.** The server has also forgotten which loglets are *sealed*. Without that, a sequencer
that missed the end of its loglet could still reach a write quorum. `ended_logs` returns the last
ended segment of each log, and the server accepts records up to that segment only from repairs.
Later segments cannot contain forgotten promises. They did not exist when the data was lost, because
a server that is not read-write is in no new nodeset.

The repair needs no quorum, for two reasons. A compare-and-swap has decided each end in the chain,
whichever node found it. And each copy of a committed record is valid, even from a server that lost
other records.

Driven by `bifrost.server_repair`: GetChecksums to all, then per step GetRecords and Store (repair).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, TypeAlias

import msgspec

from restate_node.types.ids import LogId, PlainNodeId, SegmentIndex
from restate_node.types.log.chains import Logs, ReplicatedParams, ReplicatedSegment
from restate_node.types.log.offsets import LogletOffset, Lsn, to_offset
from restate_node.types.messages.log import Checksums
from restate_node.types.nodes import Node, Role, StorageState

SUM_BYTES: Final = 8


class RepairTask(msgspec.Struct, frozen=True):
    """A loglet to restore. The log server should have each untrimmed record of `[1, end)`."""

    log: LogId
    base_lsn: Lsn
    params: ReplicatedParams
    end: LogletOffset


class CopyStep(msgspec.Struct, frozen=True):
    """Copy `[first, tail)` from the first source that answers."""

    first: LogletOffset
    tail: LogletOffset
    sources: tuple[PlainNodeId, ...]


class RepairWindow(msgspec.Struct, frozen=True):
    """The copy steps that give the log server all records of the loglet below `tail`."""

    tail: LogletOffset
    steps: tuple[CopyStep, ...]
    trim_point: LogletOffset
    """The highest trim point in the answers."""


class MissingRecords(msgspec.Struct, frozen=True):
    """No node that answered has `[first, tail)`."""

    first: LogletOffset
    tail: LogletOffset


class DivergentCopies(msgspec.Struct, frozen=True):
    """These nodes have different records at the same offset."""

    offset: LogletOffset
    nodes: tuple[PlainNodeId, ...]


WindowVerdict: TypeAlias = RepairWindow | MissingRecords | DivergentCopies


def unrepairable(node: Node) -> str | None:
    """Why the server cannot be repaired, and what to do instead. None if it may need a repair."""
    if not node.has_role(Role.LOG_SERVER):
        return f"N{node.id} does not have the role log-server: choose a node with this role"
    if node.storage_state is StorageState.PROVISIONING:
        return f"the log server of N{node.id} was never used: it becomes read-write when it starts"
    return None


def open_segments(logs: Logs, node: PlainNodeId) -> dict[LogId, ReplicatedSegment]:
    """The open segments whose nodeset includes the node, by log."""
    return {
        log: chain.tail
        for log, chain in sorted(logs.chains.items())
        if isinstance(chain.tail, ReplicatedSegment) and node in chain.tail.params.nodeset
    }


def ended_loglets(logs: Logs, node: PlainNodeId) -> tuple[RepairTask, ...]:
    """A repair task for each ended loglet whose nodeset includes the node, ordered by log."""
    found: list[RepairTask] = []
    for log, chain in sorted(logs.chains.items()):
        for segment in chain.replicated:
            end = chain.end_of(segment)
            if end is not None and node in segment.params.nodeset:
                tail = to_offset(segment.base_lsn, end)
                found.append(RepairTask(log, segment.base_lsn, segment.params, tail))
    return tuple(found)


def ended_logs(logs: Logs) -> dict[LogId, SegmentIndex]:
    """The index of each log's last segment, up to which a repaired log server refuses sequencers.

    The caller MUST first close the open segments that name the server. Other open segments count as
    ended, because the server gets none of their records.
    """
    return {log: chain.tail.index for log, chain in sorted(logs.chains.items())}


def judge_window(
    target: PlainNodeId,
    first: LogletOffset,
    end: LogletOffset,
    answers: Mapping[PlainNodeId, Checksums],
) -> WindowVerdict:
    """Plan the repair of the next range of offsets from `first`, or report why it is stuck.

    `answers` are in the order in which to read, and MUST include the target. The range ends before
    the first problem, so the repair saves as much as possible.
    """
    assert target in answers, "the target must have answered"
    trim_point = max(answer.trim_point for answer in answers.values())
    start = LogletOffset(min(max(first, trim_point + 1), end))
    # Beyond the shortest answer, a record that was only not listed would count as missing.
    tail = min(end, *(answer.next_offset for answer in answers.values()))
    if tail <= start:
        return RepairWindow(start, (), trim_point)
    simple = _simple_steps(target, start, tail, answers)
    if simple is not None:
        return RepairWindow(tail, simple, trim_point)
    held = {node: _held(answer, start, tail) for node, answer in answers.items()}
    problem = _first_problem(held, start, tail)
    if problem is None:
        return RepairWindow(tail, tuple(_steps(target, held, start, tail)), trim_point)
    at = problem.first if isinstance(problem, MissingRecords) else problem.offset
    if at > start:
        return RepairWindow(at, tuple(_steps(target, held, start, at)), trim_point)
    return problem


def _simple_steps(
    target: PlainNodeId,
    start: LogletOffset,
    tail: LogletOffset,
    answers: Mapping[PlainNodeId, Checksums],
) -> tuple[CopyStep, ...] | None:
    """The fast path for planning copy steps, at a twentieth of the cost.

    It applies if each node has all records of `[start, tail)` or none, and all copies agree.
    Otherwise it returns None, and each offset must be checked.
    """
    sums = {node: _sums(answer, start, tail) for node, answer in answers.items()}
    holders = tuple(node for node, one in sums.items() if one)
    if len({sums[node] for node in holders}) != 1:
        # Copying from the first holder could spread a damaged record.
        return None
    if len(sums[holders[0]]) != (tail - start) * SUM_BYTES:
        # All holders have the same gap, which must not pass as repaired.
        return None
    return () if target in holders else (CopyStep(start, tail, holders),)


def _sums(answer: Checksums, start: LogletOffset, tail: LogletOffset) -> bytes:
    """The joined checksums of the records `[start, tail)`. Too short if records are missing."""
    pieces: list[bytes] = []
    for run in answer.runs:
        first = (start - run.first_offset) * SUM_BYTES
        last = (tail - run.first_offset) * SUM_BYTES
        pieces.append(run.sums[max(0, first) : max(0, last)])
    return b"".join(pieces)


_Held: TypeAlias = Sequence[bytes | None]
"""The checksum at each offset of a window. None where the node has no record."""


def _held(answer: Checksums, start: LogletOffset, tail: LogletOffset) -> _Held:
    found: list[bytes | None] = [None] * (tail - start)
    for run in answer.runs:
        count = len(run.sums) // SUM_BYTES
        for offset in range(max(start, run.first_offset), min(tail, run.first_offset + count)):
            position = (offset - run.first_offset) * SUM_BYTES
            found[offset - start] = run.sums[position : position + SUM_BYTES]
    return found


def _first_problem(
    held: Mapping[PlainNodeId, _Held], start: LogletOffset, tail: LogletOffset
) -> MissingRecords | DivergentCopies | None:
    for index in range(tail - start):
        sums = {one[index] for one in held.values() if one[index] is not None}
        if len(sums) == 1:
            continue
        offset = LogletOffset(start + index)
        if not sums:
            return MissingRecords(offset, _end_of_hole(held, offset, start, tail))
        nodes = tuple(sorted(node for node, one in held.items() if one[index] is not None))
        return DivergentCopies(offset, nodes)
    return None


def _end_of_hole(
    held: Mapping[PlainNodeId, _Held],
    offset: LogletOffset,
    start: LogletOffset,
    tail: LogletOffset,
) -> LogletOffset:
    while offset < tail and all(one[offset - start] is None for one in held.values()):
        offset = LogletOffset(offset + 1)
    return offset


def _steps(
    target: PlainNodeId,
    held: Mapping[PlainNodeId, _Held],
    start: LogletOffset,
    tail: LogletOffset,
) -> Iterator[CopyStep]:
    """The ranges that the target lacks, split where the set of sources changes."""

    def sources_of(offset: int) -> tuple[PlainNodeId, ...]:
        holders = tuple(node for node, one in held.items() if one[offset - start] is not None)
        return () if target in holders else holders

    for sources, group in groupby(range(start, tail), sources_of):
        if sources:
            offsets = list(group)
            yield CopyStep(LogletOffset(offsets[0]), LogletOffset(offsets[-1] + 1), sources)
