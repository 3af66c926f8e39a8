"""The job that applies the records of a backup to the store of one partition.

`store_jobs` runs one on each core. A process can open a store only alone, so each job has a copy of
the spool, which consists of links.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

import msgspec

from restate_node.roles.worker.backup.offline_store import opened
from restate_node.roles.worker.backup.spool import SpooledRecords
from restate_node.roles.worker.store_jobs import Report
from restate_node.runtime.ports import Disk
from restate_node.types.log.offsets import Lsn
from restate_node.types.partitions import Partition

RECORDS_PER_REPORT: Final = 4096


class ReplayResult(msgspec.Struct, frozen=True, array_like=True, tag="replayed"):
    """The last LSN that a replay has applied. If below the requested one, a record is missing."""

    applied: Lsn


class ReplayJob(msgspec.Struct, frozen=True, array_like=True, tag="replay"):
    """Applies records up to `last`, and reports their number."""

    path: str
    partition: Partition
    spool_path: str
    last: Lsn
    keeps_index: bool
    """Whether the replay updates the index of invocations. If not, the node builds it anew while it
    serves."""

    async def run(self, disk: Disk, report: Report) -> ReplayResult:
        async with (
            aclosing(SpooledRecords(disk, self.spool_path)) as spool,
            opened(disk, self.path, self.partition) as offline,
        ):
            if not self.keeps_index:
                offline.store.abandon_index()
            records = spool.between(self.partition.id, offline.applied, self.last)
            for count, (lsn, envelope, written) in enumerate(records, 1):
                offline.apply(envelope, written, lsn)
                await offline.throttle()
                if count % RECORDS_PER_REPORT == 0:
                    report(RECORDS_PER_REPORT)
            return ReplayResult(offline.applied)
