"""Deletes the records of segments that their logs no longer have.

A trim needs at most a write quorum, and then drops the emptied segments from the chain. A log
server that has missed it would keep their records forever, because no later trim names these
segments.

This sets no trim point: a reader that finds no records retries, and then has the new chain.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from restate_node.roles.log_server.log_store import DeleteRange, LogStore
from restate_node.runtime.ports import StoreError
from restate_node.runtime.watch import Watch
from restate_node.types.ids import LogId, SegmentIndex
from restate_node.types.log.chains import Logs

PAUSE_S: Final = 1.0


async def delete_dropped_segments(
    logs: Watch[Logs], store: LogStore, delete: Callable[[DeleteRange], None]
) -> None:
    """Delete the records of segments as they leave the chains. Runs until cancelled."""
    done: dict[LogId, SegmentIndex] = {}
    while True:
        revision = logs.revision
        for log, chain in logs.value.chains.items():
            if (first := chain.segments[0].index) > done.get(log, 0):
                try:
                    rows = store.rows_before(log, first)
                except StoreError:
                    continue  # The next change of a chain retries it.
                if rows is not None:
                    delete(rows)
                done[log] = first
        # Each pass looks at all chains. The sleep limits the passes while chains change often,
        # and the wait saves them while none changes.
        await asyncio.sleep(PAUSE_S)
        await logs.changed(revision)
