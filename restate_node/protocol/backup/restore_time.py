"""Estimates how long a restore of the newest time takes, from the manifests alone.

It assumes two cores beside the object store, which replay half as fast as the benchmark `replay`
has measured: machines differ. A drill measures the real time.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.backup.recovery_windows import BaseBackup
from restate_node.types.messages.backups import RestoreEstimate

CORES: Final = 2
RECORDS_PER_MS: Final = 10
"""The records that one core replays in a millisecond."""
BYTES_PER_MS: Final = 50_000
"""The bytes that are downloaded, and read or written as rows, in a millisecond."""
INCREMENT_MS: Final = 5
"""The time that a restore needs to request one increment, while it requests others in parallel."""


def work_ms(*, records: int = 0, size_bytes: int = 0) -> int:
    """How long one core takes to replay so many records and bytes."""
    return records // RECORDS_PER_MS + size_bytes // BYTES_PER_MS


def restore_time(base: BaseBackup) -> RestoreEstimate | None:
    """Estimate how long a restore takes; None if the first increment cannot be read."""
    start, end = base.start, base.end
    if start is None:
        return None
    records = [max(0, end.positions[key].lsn - one.lsn) for key, one in start.positions.items()]
    longest = max(*records, sum(records) // CORES)  # One core replays a partition.
    replay_ms = work_ms(records=longest, size_bytes=base.record_bytes)
    replay_ms += (end.number - start.number) * INCREMENT_MS
    total_ms = replay_ms + work_ms(size_bytes=base.full.size_bytes)
    return RestoreEstimate(total_ms, replay_ms, sum(records))
