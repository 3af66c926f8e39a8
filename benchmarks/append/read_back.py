"""Checks that a log holds exactly the acknowledged batches, in the order of their positions."""

from __future__ import annotations

from xxhash import xxh3_128

from benchmarks.append.load import Ledger
from benchmarks.append.world import Log, WorldFailed


async def read_back(log: Log, ledger: Ledger) -> int:
    """Returns the number of records that it has checked: all but the trimmed ones. Raises
    WorldFailed.
    """
    batches = dict(zip(ledger.positions, ledger.batches, strict=True))
    if len(batches) != len(ledger.positions):
        raise WorldFailed("two appends were acknowledged with the same position")
    kept = sorted(position for position in batches if position >= ledger.trimmed_before)
    if not kept:
        return 0
    appended, found = xxh3_128(), xxh3_128()
    for position in kept:
        appended.update(batches[position].body)
    async for piece in log.read(kept[0]):
        found.update(piece)
    if found.digest() != appended.digest():
        raise WorldFailed(f"the records from position {kept[0]} on are not the acknowledged ones")
    return len(kept) * batches[kept[0]].count
