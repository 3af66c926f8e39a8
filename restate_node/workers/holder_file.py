"""The file in which a node remembers the workers that may hold leases, for its own restart.

It has no invocations, so it changes only when a worker comes or goes. A thread writes it, so that a
slow or hung disk does not block the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from operator import not_
from typing import Final, TypeAlias

import msgspec

from restate_node.runtime.ports import Disk, StoreError
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.workers import LeaseHolder
from restate_node.types.texts.decoding import UNDECODABLE

HOLDERS_FILE: Final = ".workers"
PROMPT_HOLDERS_MAX: Final = 16
WRITE_DELAY_S: Final = 1.0
"""A file with more workers is written with this delay, for many changes at once."""
WRITE_TIMEOUT_S: Final = 1.0
"""A hung disk must not keep workers out."""

Holders: TypeAlias = list[tuple[PlainNodeId, LeaseHolder]]


class HolderFile:
    """A missing or corrupt file counts as empty."""

    def __init__(self, disk: Disk, tasks: TaskCenter, current: Callable[[], Holders]) -> None:
        self._disk = disk
        self._tasks = tasks
        self._current = current
        self._is_writing = Watch(False)
        self._loop = asyncio.get_running_loop()
        self._is_write_due = False
        self.holders: Holders = []
        with suppress(StoreError, *UNDECODABLE):
            self.holders = msgspec.json.decode(disk.read_file(HOLDERS_FILE) or b"[]", type=Holders)

    def update(self) -> None:
        """The `current` holders may have changed."""
        if len(self.holders) <= PROMPT_HOLDERS_MAX:
            self._write()
        elif not self._is_write_due:
            self._is_write_due = True
            self._loop.call_later(WRITE_DELAY_S, self._write)

    async def until_written(self) -> None:
        """Wait for the writes that have begun, at most for `WRITE_TIMEOUT_S`."""
        await wait_at_most(WRITE_TIMEOUT_S, self._is_writing.until(not_))

    def _write(self) -> None:
        self._is_write_due = False
        if (holders := self._current()) != self.holders:
            self.holders = holders
            if not self._is_writing.value:
                self._start_write()

    def _start_write(self) -> None:
        holders = self.holders

        def ended(task: asyncio.Task[None]) -> None:
            if task.cancelled():  # The node stops. Its next start must not wait for former workers.
                self._store(self.holders)
            elif holders is not self.holders:
                self._start_write()
                return
            self._is_writing.set(False)

        self._is_writing.set(True)
        writing = self._disk.in_thread(lambda: self._store(holders))
        self._tasks.spawn(TaskKind.BACKGROUND, "store lease holders", writing, ended)

    def _store(self, holders: Holders) -> None:
        with suppress(StoreError):  # A full disk must not keep workers out.
            self._disk.write_file(HOLDERS_FILE, msgspec.json.encode(holders))
