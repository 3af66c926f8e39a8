"""The file in which a node remembers the workers that may hold leases, for its own restart.

The file lists no invocations, so it changes only when a worker comes or goes. A thread writes it,
so that a slow or hung disk does not block the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias

import msgspec
import structlog

from restate_node.runtime.ports import Disk, StoreError
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.workers import LeaseHolder
from restate_node.types.texts.decoding import UNDECODABLE

logger = structlog.get_logger(__name__)

HOLDERS_FILE: Final = ".workers"
PROMPT_HOLDERS_MAX: Final = 16
WRITE_DELAY_S: Final = 1.0
"""A file with more workers is written with this delay, unless a new worker waits for it."""
WRITE_TIMEOUT_S: Final = 1.0
"""The longest wait for a write: a hung or full disk must not keep workers out of a cluster."""
RETRY_PAUSE_S: Final = WRITE_TIMEOUT_S / 4
"""The pause before a failed write is retried. It does not grow, so that a retry comes before a new
worker stops waiting."""

Holders: TypeAlias = list[tuple[PlainNodeId, LeaseHolder]]


class HolderFile:
    """Stores the workers that may hold leases. A missing or corrupt file counts as empty."""

    def __init__(self, disk: Disk, tasks: TaskCenter, current: Callable[[], Holders]) -> None:
        self._disk = disk
        self._tasks = tasks
        self._current = current
        self._revision = 0
        self._written = Watch(0)
        """The revision on the disk. One task writes for as long as that is behind."""
        self._loop = asyncio.get_running_loop()
        self._is_write_due = False
        self.holders: Holders = []
        with suppress(StoreError, *UNDECODABLE):
            self.holders = msgspec.json.decode(disk.read_file(HOLDERS_FILE) or b"[]", type=Holders)
        self._added = {(node, holder.process): 0 for node, holder in self.holders}
        """The revision since which each worker is in the file."""

    def update(self) -> None:
        """Rewrite the file if the lease holders from `current` have changed."""
        if len(self.holders) <= PROMPT_HOLDERS_MAX:
            self._write()
        elif not self._is_write_due:
            self._is_write_due = True
            self._loop.call_later(WRITE_DELAY_S, self._write)

    async def until_written(
        self, node: PlainNodeId, process: str, has_copies: Callable[[], bool]
    ) -> None:
        """Write the file now, and wait until it contains the worker.

        If `has_copies` says that another host knows the worker, wait at most `WRITE_TIMEOUT_S`.
        """
        self._write()
        wanted = self._added.get((node, process), self._revision)
        while self._written.value < wanted:
            await wait_at_most(WRITE_TIMEOUT_S, self._written.until(lambda now: now >= wanted))
            if has_copies():
                return

    def _write(self) -> None:
        self._is_write_due = False
        if (holders := self._current()) != self.holders:
            is_idle = self._written.value == self._revision
            self.holders = holders
            self._revision += 1
            keys = ((node, holder.process) for node, holder in holders)
            self._added = {key: self._added.get(key, self._revision) for key in keys}
            if is_idle:
                writing = self._store_changes()
                self._tasks.spawn(TaskKind.BACKGROUND, "store lease holders", writing, self._ended)

    async def _store_changes(self) -> None:
        has_warned = False
        while (revision := self._revision) != self._written.value:
            try:
                await self._disk.in_thread(partial(self._store, self.holders))
            except StoreError as error:
                if not has_warned:
                    logger.warning("lease holders not stored yet", reason=str(error))
                has_warned = True
                await asyncio.sleep(RETRY_PAUSE_S)
            else:
                self._written.set(revision)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if task.cancelled():  # The node stops. Its next start must not wait for former workers.
            with suppress(StoreError):
                self._store(self.holders)
        if task.cancelled() or task.exception():  # The next change starts another task.
            self._written.set(self._revision)

    def _store(self, holders: Holders) -> None:
        self._disk.write_file(HOLDERS_FILE, msgspec.json.encode(holders))
