"""Whether a store still holds every write that was synced.

RocksDB replays its write-ahead log up to the first corruption and drops the rest. After a power
failure that is right for the end that was never synced, which may hold zeros or holes. But RocksDB
cannot tell this end from corruption of synced writes, which callers were promised. So a number is
kept twice:

    row in the store     written and synced like any other write
    file SYNCED          written after the row was synced

A file with a higher number than the row means that the log was cut before writes that were synced.
The sequence number of RocksDB would not do: its manifest may remember a higher one than the log.

A file system writes the last block of a file again when more is appended, and a power failure at
that moment may destroy the block, with synced writes in it. So a row of padding follows the number,
as SQLite pads its log: what comes later shares no block with what was promised.

The number advances at most once a second, and only after a sync. Corruption of writes that were
synced less than that before a power failure looks like an unsynced end.

Driven by `runtime.real.rocksdb.store`.
"""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Final

import structlog
from rocksdict import Rdict, WriteOptions

logger = structlog.get_logger(__name__)

FILE: Final = "SYNCED"
ROW: Final = b"synced"
PADDING_ROW: Final = b"synced-padding"
PADDING: Final = bytes(4096)
DIGITS: Final = 20
"""The length of each number. It is fixed, so that a number is replaced in place, within one
sector."""


class SyncWatermark:
    """The sync counter of one open store, kept both in a row and in a file."""

    def __init__(self, directory: Path, rows: Rdict, options: WriteOptions) -> None:
        """Load the sync counter from its row and its file, and compare them to detect lost writes.

        `rows` is a column family that holds nothing else. Raises OSError and errors of RocksDB.
        """
        self._path = directory / FILE
        self._rows = rows
        self._options = options
        self._lock = threading.Lock()
        stored, promised = _number(rows.get(ROW)), _number(_content(self._path))
        self._promised = promised
        self._number = max(stored, promised)
        self.lost_writes = stored < promised
        """Whether writes that were synced are missing."""

    def write_row(self) -> int:
        """Increment the sync counter in its row, and return it.

        The caller syncs the row, and then calls `promise`.
        """
        self._number += 1
        self._rows.put(ROW, _text(self._number), self._options)
        self._rows.put(PADDING_ROW, PADDING, self._options)
        return self._number

    def promise(self, number: int) -> None:
        """Write the sync counter to the file, once its row is durable.

        Blocks for an fsync. A failure is only logged: the file then keeps a lower number, which is
        safe.
        """
        with self._lock:
            if number <= self._promised:
                return
            try:
                _replace(self._path, _text(number))
            except OSError as error:
                logger.warning("synced mark not written", file=str(self._path), reason=str(error))
                return
            self._promised = number


def _text(number: int) -> bytes:
    return b"%0*d\n" % (DIGITS, number)


def _number(text: bytes | None) -> int:
    """Parse a stored number. 0 for a store that has none yet, and for a file that a crash left
    empty.
    """
    stripped = (text or b"").strip()
    return int(stripped) if stripped.isdigit() else 0


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _replace(path: Path, text: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        os.pwrite(descriptor, text, 0)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
