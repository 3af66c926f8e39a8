"""Hashes copies of partition stores in a process of its own, whose program is `node.hash_child`.

A thread would not do: it shares the lock of the interpreter with the event loop. One process hashes
one copy at a time, and ends when it has been idle for a while. A node on a simulated machine has no
such process, and hashes in steps on its loop.

    node ─ length u32, (path, HashRows) ─▶ process ─ length u32, RowHashes or HashFailure ─▶ node
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from restate_node.protocol.comparison.row_hashes import hash_rows
from restate_node.protocol.partition import tables
from restate_node.roles.worker.replica.buffered_rows import BufferedRows
from restate_node.roles.worker.replica.partition_store import STORE_OPTIONS
from restate_node.runtime.ports import Disk, StoreDamaged, StoreError
from restate_node.runtime.processes import Coprocess, ProcessEnded
from restate_node.runtime.steps import run_steps
from restate_node.runtime.watch import Watch
from restate_node.types.messages.comparisons import HashRows, RowHashes

LENGTH_BYTES: Final = 4
IDLE_S_MAX: Final = 10.0


class HashFailure(msgspec.Struct, frozen=True, array_like=True, tag="failure"):
    """Why a copy has no hashes. A copy shares its files with the store, and so their damage."""

    reason: str
    is_damage: bool = False


Hashed: TypeAlias = RowHashes | HashFailure


async def hash_copy(disk: Disk, path: str, request: HashRows) -> Hashed:
    """Hash the store in that directory, which must have applied exactly the requested LSN."""
    try:
        store = disk.open_store(path, STORE_OPTIONS)
        try:
            rows = BufferedRows(store)
            if (applied := tables.read_applied(rows, request.partition)) != request.lsn:
                return HashFailure(f"its copy has applied LSN {applied} instead")
            return await run_steps(hash_rows(rows, request))
        finally:
            await store.close()
    except (StoreError, tables.CorruptTable) as error:
        return HashFailure(str(error), isinstance(error, StoreDamaged))


def framed(message: object) -> bytes:
    """A message in either direction."""
    encoded = msgspec.msgpack.encode(message)
    return len(encoded).to_bytes(LENGTH_BYTES) + encoded


class Hasher:
    """Hashes for all replicas of one worker."""

    def __init__(self, disk: Disk, start: Callable[[], Coprocess] | None) -> None:
        self._disk = disk
        self._start = start
        self._turn = asyncio.Lock()
        self._idle: Watch[Coprocess | None] = Watch(None)

    async def hash(self, path: str, request: HashRows) -> Hashed:
        """Cancellation ends the process, so that the caller can delete the copy."""
        async with self._turn:
            if self._start is None:
                return await hash_copy(self._disk, path, request)
            try:
                return await self._ask(self._take() or self._start(), path, request)
            except (OSError, ProcessEnded) as error:
                return HashFailure(f"the process that hashes rows has failed: {error!r}")

    async def run(self) -> None:
        """End the process whenever it is idle, until cancelled."""
        while True:
            await self._idle.until(lambda process: process is not None)
            revision = self._idle.revision
            try:
                await asyncio.sleep(IDLE_S_MAX)
            finally:
                if self._idle.revision == revision and (process := self._take()) is not None:
                    await process.close()

    def _take(self) -> Coprocess | None:
        process = self._idle.value
        self._idle.set(None)
        return process

    async def _ask(self, process: Coprocess, path: str, request: HashRows) -> Hashed:
        try:
            await process.send(framed((path, request)))
            length = int.from_bytes(await process.receive(LENGTH_BYTES))
            answer = await process.receive(length)
        except BaseException:
            await process.close()
            raise
        self._idle.set(process)
        return msgspec.msgpack.decode(answer, type=RowHashes | HashFailure)
