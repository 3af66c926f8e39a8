"""Decides whether a log still continues the records that the backup has uploaded from it.

A committed record never changes, except when an operator goes back: with a forced seal, or with
a cold copy of all nodes. The log then has other records at the same LSNs. So each round reads the
last uploaded record again, and compares it. Records contain their time, so it differs if any
record before it does.
"""

from __future__ import annotations

from collections import deque
from zlib import crc32

from restate_node.protocol.log.read_cursor import RecordRun, TrimGap
from restate_node.types.archives.backups import LogPosition
from restate_node.types.log import records
from restate_node.types.log.offsets import Lsn


class LogDiverged(Exception):
    """A log no longer continues what was uploaded. The message says what has happened to it."""


def new_records(position: LogPosition, delivery: RecordRun | TrimGap) -> RecordRun | None:
    """The part of a delivery that lies above the position. Raises LogDiverged."""
    if isinstance(delivery, TrimGap):
        if delivery.last > position.lsn:
            raise LogDiverged("was trimmed before its upload")
        return None
    if delivery.first > position.lsn:
        return delivery
    batch = delivery.batch
    if position.checksum not in (None, crc32(next(records.iterate(batch.body)))):
        raise LogDiverged("has other records than those that were uploaded")
    rest = records.cut(batch, 1, batch.count - 1)
    return RecordRun(Lsn(delivery.first + 1), rest) if rest.count else None


def position_after(run: RecordRun) -> LogPosition:
    """The backup's position once `run` is uploaded: the LSN and CRC-32 of its last record."""
    (last,) = deque(records.iterate(run.batch.body), maxlen=1)
    return LogPosition(Lsn(run.first + run.batch.count - 1), crc32(last))
