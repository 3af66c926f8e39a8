"""Reads logs into the files of records of one increment, at the uploader or at a leader.

Several logs are read at a time, into one file. The reader that fills it uploads it, while the
others fill the next. So the waits for log servers and for the destination overlap.

Invariant: after `flush`, the files have each record between the first positions and the present
ones, once. After an exception, neither may be used.

Drives `protocol.backup.log_continuity`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from math import inf
from typing import Final

from restate_node.protocol.backup.log_continuity import LogDiverged, new_records, position_after
from restate_node.roles.worker.backup.archive import described, number_text
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.types.archives.backups import ArchivedRun, Positions
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import OLDEST_LSN, Lsn
from restate_node.types.messages.backups import RecordsUploaded
from restate_node.wire.backups import encode_runs

READ_BYTES_MAX: Final = 256 * 1024
FILE_BYTES: Final = 4 * 1024 * 1024
NODE_BYTES_MAX: Final = 256 * 1024 * 1024
"""The most bytes that one node reads for one increment. After an outage, a failure repeats about
this much."""
READERS_MAX: Final = 8
"""The most logs that are read at a time. Each reader holds at most one file in memory."""
READ_S_MAX: Final = 10.0


class RecordFiles:
    """Uploads the records of one increment. Its methods raise LogDiverged and ObjectStoreError."""

    def __init__(
        self, context: BackupContext, number: int, after: Positions, ends: Mapping[PartitionId, Lsn]
    ) -> None:
        """Prepare to upload the records after the positions `after`.

        `ends` has the last LSN that each log is known to have. Some logs may be missing from it.
        """
        self.number = number
        self.ends = ends
        self.positions = dict(after)
        self.files: list[SnapshotFile] = []
        self.record_bytes = 0
        self.unreadable: list[PartitionId] = []
        """These logs have not answered in time, and are not read again."""
        self._context = context
        self._read_bytes = 0
        """The bytes that this node has read."""
        self._runs: list[ArchivedRun] = []
        self._run_bytes = 0

    def unfinished(self, logs: Iterable[PartitionId]) -> list[PartitionId]:
        """The given logs that have more records to read."""
        return [log for log in logs if self._has_more(log)]

    async def read(
        self, logs: Sequence[PartitionId], bytes_max: float = inf, until_s: float = inf
    ) -> None:
        """Read the logs to their ends, but not beyond `bytes_max` in all, or past `until_s`."""
        read = partial(self._read_log, min(bytes_max, NODE_BYTES_MAX), until_s)
        await side_by_side(logs, read, READERS_MAX)

    def add(self, share: RecordsUploaded) -> None:
        """Add the files that another node has uploaded, and advance the positions of its logs."""
        self.positions |= share.positions
        self.files += share.files
        self.record_bytes += share.record_bytes

    async def flush(self) -> None:
        """Upload the records that are in no file yet."""
        self.record_bytes += self._run_bytes
        # Before the waits: other readers add runs meanwhile, which belong to the next file.
        runs, self._runs, self._run_bytes = self._runs, [], 0

        def encode() -> tuple[SnapshotFile, bytes]:
            content = encode_runs(runs)
            return described(number_text(self.number), content), content

        if runs:
            file, content = await self._context.worker.disk.in_thread(encode)
            await self._context.history.write_file("records", file, content)
            self.files.append(file)

    def _has_more(self, log: PartitionId) -> bool:
        is_behind = log in self.ends and self.positions[log].lsn < self.ends[log]
        return is_behind and log not in self.unreadable

    async def _read_log(self, bytes_max: float, until_s: float, log: PartitionId) -> None:
        # Only for speed: this saves creating a reader that the loop below would not use.
        if not self._has_more(log):
            return
        context, known = self._context, self.positions[log]
        log_id = context.cache.partition_table.value.partitions[log].log_id
        reader = context.log.reader(log_id, max(known.lsn, OLDEST_LSN))
        while self._has_more(log) and self._read_bytes < bytes_max:
            # A share that takes too long fails, and all that it has read is read again.
            if (left_s := until_s - context.worker.clock.monotonic()) <= 0:
                return
            try:
                async with asyncio.timeout(min(left_s, READ_S_MAX)):
                    deliveries = await reader.next(READ_BYTES_MAX)
                runs = list(filter(None, (new_records(known, one) for one in deliveries)))
            except LogDiverged as what:
                raise LogDiverged(f"log {log_id} {what}") from None
            except TimeoutError:
                self.unreadable.append(log)
                return
            if runs:
                size_bytes = sum(len(run.batch.body) for run in runs)
                self._runs += [ArchivedRun(log, run.first, run.batch) for run in runs]
                self._run_bytes += size_bytes
                self._read_bytes += size_bytes
                self.positions[log] = position_after(runs[-1])
            await (self.flush() if self._run_bytes >= FILE_BYTES else asyncio.sleep(0))
