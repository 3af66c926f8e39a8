"""Computes digests, gaps and answers to readers from the records that a log server has stored.

A *run* is the result of one store: consecutive records under the key of their first offset. Runs
never overlap, and there may be gaps between them (see `loglet_store`). These functions use the ends
of the runs. They read the records only to cut a run in two.

    stored      [3 . . 6)     [9 . . . . 14)[14 . 16)
    spans       (3,6)         (9,14)        (14,16)
    digest of [1,15], trimmed up to 2:   TRIMMED 1-2, EXISTS 3-5, EXISTS 9-15
    holes of  [4,11):  (6,9)

Driven by the loglet worker (answers, backfill), and when a log store is opened.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec
import xxhash

from restate_node.types.log.offsets import LogletOffset
from restate_node.types.log.records import RecordBatch, cut, iterate, join
from restate_node.types.messages.log import ChecksumRun, DigestEntry, RecordStatus, StoredRun


class OffsetRange(msgspec.Struct, frozen=True, order=True):
    """The offsets `[first, tail)`."""

    first: LogletOffset
    tail: LogletOffset


def span(run: StoredRun) -> OffsetRange:
    """The offset range of a stored run of consecutive records."""
    return OffsetRange(run.first_offset, LogletOffset(run.first_offset + run.count))


def merged(spans: Iterable[OffsetRange]) -> list[OffsetRange]:
    """Join adjacent spans. The input must be in ascending order."""
    found: list[OffsetRange] = []
    for one in spans:
        if found and one.first <= found[-1].tail:
            found[-1] = OffsetRange(found[-1].first, max(found[-1].tail, one.tail))
        else:
            found.append(one)
    return found


def clipped(spans: Iterable[OffsetRange], window: OffsetRange) -> list[OffsetRange]:
    """Clip the ascending offset ranges to `window`, and drop those outside it."""
    inside = (OffsetRange(max(s.first, window.first), min(s.tail, window.tail)) for s in spans)
    return [one for one in inside if one.first < one.tail]


def holes(spans: Iterable[OffsetRange], window: OffsetRange) -> list[OffsetRange]:
    """The offset ranges in `window` that no span covers. A backfill has to write them."""
    missing: list[OffsetRange] = []
    position = window.first
    for one in clipped(spans, window):
        if one.first > position:
            missing.append(OffsetRange(position, one.first))
        position = max(position, one.tail)
    if position < window.tail:
        missing.append(OffsetRange(position, window.tail))
    return missing


def digest(
    spans: Iterable[OffsetRange], window: OffsetRange, trim_point: LogletOffset
) -> list[DigestEntry]:
    """List which offsets of `window` are trimmed or stored, as ranges with inclusive ends.

    The spans MUST be durable: a repair relies on a digest as much as on an OK.
    """
    entries: list[DigestEntry] = []
    trimmed = LogletOffset(min(trim_point, window.tail - 1))
    if trimmed >= window.first:
        entries.append(DigestEntry(window.first, trimmed, RecordStatus.TRIMMED))
    rest = OffsetRange(LogletOffset(max(window.first, trim_point + 1)), window.tail)
    return entries + [
        DigestEntry(one.first, LogletOffset(one.tail - 1), RecordStatus.EXISTS)
        for one in merged(clipped(spans, rest))
    ]


def joined(runs: Sequence[StoredRun], bytes_max: int) -> list[StoredRun]:
    """Join contiguous runs, up to `bytes_max` each. Larger runs stay as they are."""
    if len(runs) == 1:
        return [runs[0]]
    groups: list[list[StoredRun]] = []
    size = 0
    for run in runs:
        if groups and size + len(run.body) <= bytes_max:
            groups[-1].append(run)
        else:
            groups.append([run])
            size = 0
        size += len(run.body)
    return [_as_one(group) for group in groups]


def _as_one(runs: Sequence[StoredRun]) -> StoredRun:
    batch = join([RecordBatch(run.count, run.body) for run in runs])
    return StoredRun(runs[0].first_offset, batch.count, batch.body)


def checksums(run: StoredRun) -> ChecksumRun:
    """One checksum per record, so that runs with different boundaries can be compared."""
    sum_of = xxhash.xxh3_64_digest
    return ChecksumRun(run.first_offset, b"".join([sum_of(one) for one in iterate(run.body)]))


def unbroken_from(spans: Iterable[OffsetRange], trim_point: LogletOffset) -> LogletOffset:
    """The first offset after the last gap. Without spans, the offset after the trim point."""
    joined = merged(spans)
    return joined[-1].first if joined else LogletOffset(trim_point + 1)


def part(run: StoredRun, window: OffsetRange) -> StoredRun:
    """Cut a stored run of records to the offsets in `window`. The two must overlap."""
    if window.first <= run.first_offset < run.first_offset + run.count <= window.tail:
        return run
    first = max(run.first_offset, window.first)
    tail = min(run.first_offset + run.count, window.tail)
    assert first < tail, f"run {span(run)} lies outside {window}"
    kept = cut(RecordBatch(run.count, run.body), first - run.first_offset, tail - first)
    return StoredRun(LogletOffset(first), kept.count, kept.body)


def answer(
    runs: Iterable[StoredRun], window: OffsetRange, bytes_max: int
) -> tuple[list[StoredRun], LogletOffset]:
    """Select the stored runs of records to return for a read, and the offset of the next read.

    Stops before the run that would exceed `bytes_max`, but returns at least one: a run larger than
    the reader's limit is returned whole. Consumes no more of `runs` than necessary.
    """
    answered: list[StoredRun] = []
    room = bytes_max
    for run in runs:
        if run.first_offset >= window.tail:
            break
        if run.first_offset + run.count <= window.first:
            continue
        room -= len(run.body)
        # The first run always goes, or a large one would block its reader forever.
        if answered and room < 0:
            return answered, run.first_offset
        answered.append(part(run, window))
    return answered, window.tail
