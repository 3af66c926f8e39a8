"""Reads the eager state: the state of an object that an attempt gets at its start.

    a b c │ d e f │ g h i        one page for each turn of the loop
    ▲ ▲   ▲
    read  `_next`                a commit changes b: the copy gets the change at once
                                 a commit changes h: a later page contains the change

The partition applies records between two pages. So the copy follows each commit, and it equals the
stored state as soon as the last page is read.

Driven by a run.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from restate_node.protocol.invocation.preload import ENTRY_BYTES_MIN
from restate_node.protocol.partition.rows.tables import (
    STATE,
    StateOwner,
    TableReader,
    owner_prefix,
    successor,
)
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.protocol.partition.rows.value_table import size_of
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.replica.read_ahead import NAMES_MAX
from restate_node.runtime.memory_budget import Reservation

PAGE_ROWS_MAX: Final = 128
"""The rows that one turn of the loop reads. Each large entry may need a read of the disk."""
READ_BYTES_PER_TURN_MAX: Final = 1024 * 1024
"""After a larger page, the loop gets a turn."""


async def is_large(context: RunContext, owner: StateOwner) -> bool:
    """Whether the state exceeds `lazy-state-threshold`. Reads no more than that."""
    store, start = context.store, owner_prefix(STATE, owner)
    left_bytes = context.services.options.lazy_state_threshold_bytes
    if start not in store.cached_states:
        await _load(context, owner.service, start)
    if (small := store.small_state(start)) is not None:
        return _weight(store, small.all()) > left_bytes
    end = successor(start)
    while page := await context.read(partial(store.scan, start, end, rows_max=PAGE_ROWS_MAX)):
        left_bytes -= _weight(store, page)
        if left_bytes < 0:
            return True
        start = page[-1][0] + b"\x00"
        del page
        await asyncio.sleep(0)
    return False


async def _load(context: RunContext, service: str, prefix: bytes) -> None:
    """Bring a state into the store's cache, if it is small."""
    store = context.store
    await store.read_ahead.state(service, prefix)
    if (small := await context.read(partial(store.small_state, prefix))) is not None:
        _note_names(context, service, prefix, small.all())


def _note_names(
    context: RunContext, service: str, prefix: bytes, rows: list[tuple[bytes, bytes]]
) -> None:
    if rows:
        names = [key[len(prefix) :] for key, _ in rows[:NAMES_MAX]]
        context.store.read_ahead.note_names(service, names)


def _weight(store: TableReader, rows: list[tuple[bytes, bytes]]) -> int:
    return sum(max(ENTRY_BYTES_MIN, size_of(store, value)) for _, value in rows)


class EagerState:
    """A copy of the entries that fit into `eager-state-size-limit`. Call `close` at the end."""

    def __init__(
        self, context: RunContext, owner: StateOwner, names: tuple[str, ...] | None
    ) -> None:
        """Prepare to copy the state entries in `names`, or all entries if `names` is None."""
        self._store = context.store
        self._context = context
        self._service = owner.service
        self._encode = context.services.frames.state_entry
        self._limit_bytes = context.services.options.eager_state_size_limit_bytes
        self._prefix = self._next = prefix = owner_prefix(STATE, owner)
        self._end = successor(prefix)
        self._wanted = None if names is None else sorted({prefix + name.encode() for name in names})
        self._entries: dict[bytes, bytes] = {}
        self._sizes: dict[bytes, int] = {}
        """The size of each entry, as it counts for the limit. A large value counts with all its
        pieces.
        """
        self._size_bytes = 0
        self._is_full = False
        self._store.commit_listeners.append(self._follow)

    @property
    def is_partial(self) -> bool:
        """Whether the object may have entries that this copy lacks."""
        return self._is_full or self._wanted is not None

    def encoded(self) -> bytes:
        """The entries in the encoding of the service protocol, for `SessionStart.state`."""
        return b"".join(self._entries.values())

    async def read(self, memory: Reservation) -> None:
        """Read all pages of the state, and reserve memory for them. A small, cached state needs
        neither.
        """
        if self._wanted is not None:
            await self._store.read_ahead.rows(self._wanted[:NAMES_MAX])
        elif self._prefix not in self._store.cached_states:
            await _load(self._context, self._service, self._prefix)
        if self._wanted is None and (small := self._store.small_state(self._prefix)) is not None:
            if page := small.all():
                self._add(page)
            if not self._is_full:
                self._next = self._end
            return
        while not self._is_full and (page := await self._context.read(self._page)):
            page_bytes = sum(len(key) + len(value) for key, value in page)
            kept_bytes = min(page_bytes, self._limit_bytes - self._size_bytes)
            if not memory.hold_now(held_bytes := memory.payload_bytes + kept_bytes):
                del page  # others need the memory
                await memory.hold(held_bytes)
                memory.reuse(kept_bytes)
                continue
            if self._next == self._prefix:
                _note_names(self._context, self._service, self._prefix, page)
            self._add(page)
            if len(page) == PAGE_ROWS_MAX or page_bytes > READ_BYTES_PER_TURN_MAX:
                del page
                await asyncio.sleep(0)
        if not self._is_full:
            self._next = self._end

    def close(self) -> None:
        """Stop updating the copy from the store's commits."""
        self._store.commit_listeners.remove(self._follow)

    def _page(self) -> list[tuple[bytes, bytes]]:
        if self._wanted is None:
            return self._store.scan(self._next, self._end, rows_max=PAGE_ROWS_MAX)
        rows = ((key, self._store.get(key)) for key in self._wanted if key >= self._next)
        return [(key, value) for key, value in rows if value is not None]

    def _add(self, page: list[tuple[bytes, bytes]]) -> None:
        for key, value in page:
            self._put(key, value)
            if self._is_full:
                break
        self._next = page[-1][0] + b"\x00"

    def _follow(self, committed: Transaction) -> None:
        if committed.is_cleared(self._prefix):
            self._entries, self._sizes, self._size_bytes = {}, {}, 0
        for key, value in committed.changes.items():
            if self._prefix <= key < self._next and (self._wanted is None or key in self._wanted):
                self._put(key, value)

    def _put(self, key: bytes, value: bytes | None) -> None:
        if self._entries.pop(key, None) is not None:
            self._size_bytes -= self._sizes.pop(key)
        if value is None:
            return
        name = key[len(self._prefix) :]
        size_bytes = len(name) + size_of(self._store, value)
        if self._size_bytes + size_bytes > self._limit_bytes:
            self._is_full = True
            return
        self._entries[key], self._sizes[key] = self._encode(name, value), size_bytes
        self._size_bytes += size_bytes
