"""The file in which a node remembers the workers that may hold leases, for its own restart.

It has no invocations, so it changes only when a worker comes or goes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeAlias

import msgspec

from restate_node.runtime.ports import Disk, StoreError
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.workers import LeaseHolder
from restate_node.types.texts.decoding import UNDECODABLE

HOLDERS_FILE: Final = ".workers"
PROMPT_HOLDERS_MAX: Final = 16
WRITE_DELAY_S: Final = 1.0
"""A file with more workers is written with this delay, for many changes at once."""

Holders: TypeAlias = list[tuple[PlainNodeId, LeaseHolder]]


class HolderFile:
    """A missing or corrupt file counts as empty."""

    def __init__(self, disk: Disk, current: Callable[[], Holders]) -> None:
        self._disk = disk
        self._current = current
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

    def _write(self) -> None:
        self._is_write_due = False
        if (holders := self._current()) != self.holders:
            self.holders = holders
            with suppress(StoreError):  # A full disk must not keep workers out.
                self._disk.write_file(HOLDERS_FILE, msgspec.json.encode(holders))
