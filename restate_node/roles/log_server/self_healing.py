"""Finds and repairs corruption of the log store, while the log server works.

    any read, or the scrubber ─▶ `corruption` ─┬─ bad files ─▶ `rewrite`: they become bad rows
                                               └─ bad rows ─▶ `row_repair` from other log servers

With two copies, corruption that no read has met and one lost disk would lose a record. So the
scrubber reads the whole store after each start, at an interval, and after each repair. The files of
a replaced store are deleted when a whole pass finds no corruption.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from restate_node.roles.log_server.corruption import CorruptionRepairError
from restate_node.roles.log_server.log_store import CorruptStore, LogStore
from restate_node.roles.log_server.rewrite import DAMAGED, rewrite
from restate_node.roles.log_server.row_repair import RowRepair
from restate_node.roles.log_server.writer import Writer
from restate_node.runtime.ports import Clock, Disk, StoreError
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.backoff import Backoff

logger = structlog.get_logger(__name__)

PASS_PAUSE_S: Final = 1.0
ROUNDS: Final = Backoff(first_s=0.25, longest_s=30.0)


async def keep_scrubbed(store: LogStore, disk: Disk, clock: Clock, interval_ms: int) -> None:
    """Scrub until cancelled. With an interval of 0, scrub only after corruption."""
    changes = store.corruption.changes
    if not interval_ms:
        await changes.changed(0)
    while True:
        await changes.until(lambda _: store.corruption.files is None)
        revision = changes.revision
        try:
            await store.scrub(clock)
            if not store.corruption and changes.revision == revision and disk.exists(DAMAGED):
                await disk.discard(DAMAGED)
        except StoreError as error:
            logger.info("log store not scrubbed to its end", reason=str(error))
        changed = changes.changed(revision)
        await (wait_at_most(interval_ms / 1000, changed) if interval_ms else changed)
        await asyncio.sleep(PASS_PAUSE_S)


async def keep_repaired(
    store: LogStore, writer: Writer, disk: Disk, new_round: Callable[[], RowRepair]
) -> None:
    """Repair corruption until cancelled. What remains after a round is tried again, after a
    pause.
    """
    corruption, failures = store.corruption, 0
    while True:
        await corruption.changes.until(lambda _: bool(corruption))
        repair, obstacle = new_round(), None
        if corruption.files is not None:
            obstacle = await _obstacle_of(rewrite(store, writer, disk, repair.is_gapless))
        for key in sorted(corruption.rows):
            found = await _obstacle_of(repair.restore(key))
            obstacle = obstacle or found
            await asyncio.sleep(0)
        corruption.note_repair(obstacle)
        failures = 0 if obstacle is None else failures + 1
        pause_s = ROUNDS.exact_pause_s(failures)
        if corruption.files is None:
            # New corruption of files may stop the writer, so it ends the pause.
            await wait_at_most(
                pause_s, corruption.changes.until(lambda _: corruption.files is not None)
            )
        else:
            await asyncio.sleep(pause_s)


async def _obstacle_of(repair: Awaitable[None]) -> CorruptionRepairError | None:
    try:
        await repair
    except CorruptionRepairError as obstacle:
        return obstacle
    except (StoreError, CorruptStore) as error:
        return CorruptionRepairError(f"the repair has failed ({error}): check the disk")
    return None
