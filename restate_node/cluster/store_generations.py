"""Finds stores that were replaced by older copies of themselves.

Such a store has forgotten votes and records that it had confirmed, but looks sound. With a node
that was away meanwhile it forms a majority that never saw them. So each start leaves its generation
in three places, in this order:

    1. in each store        log-store/GENERATION, replicated-metadata-server/GENERATION
    2. beside the stores    GENERATION
    3. in the cluster       `Node.stores_generation` of the nodes configuration

A store is *behind* if its number is lower than one of 2 or 3. That never happens by a crash,
because of the order, and because no number ever decreases. Data before format 3 has none of the
numbers.

A copy of the current generation has the same numbers as the original. Raft finds it if its log
has grown since (`protocol.raft.follower`), and the node then raises number 2 above its stores.
A copy whose later generations are known only to nodes that are down looks like the original.

Partition stores need no number of their own: they read what they lack from the log.

`node.identity.generations` writes the numbers. The log server and the metadata server each ask
before they serve, and the metadata server also before each message of another voter.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.ports import Disk
from restate_node.types.cluster.hosts import MEMBERS_MAX, member_directory

FILE: Final = "GENERATION"


class StoreGenerations:
    """Tracks the last node generation that each store of this node has recorded.

    A store is named by its directory.
    """

    def __init__(self, disk: Disk) -> None:
        """Read the generations on the disk. Raises StoreError."""
        self._disk = disk
        self._stores: dict[str, int] = {}
        self._required = self._read(FILE)
        self.is_new = not self._required
        """Whether no earlier process has started its stores in this directory."""
        self._writing = asyncio.Lock()
        self.outdated = asyncio.Event()
        """Set once `outdate_all` has ended."""

    def learn(self, generation: int) -> None:
        """Record that, according to the cluster, all stores of this node saw this generation."""
        self._required = max(self._required, generation)

    def is_behind(self, store: str) -> bool:
        """Whether the store has missed a start of this node. A new, empty store has missed all."""
        return self._of(store) < self._required

    def behind_text(self, store: str) -> str:
        """The text that tells operators why the store counts as an older copy."""
        return (
            f"the directory {store} is an older copy: it has seen generation {self._of(store)} of "
            f"this node, which has run as generation {self._required}"
        )

    async def record(self, store: str, generation: int) -> None:
        """Write the generation into a store, which marks the store as current.

        Call it if the store is sound or empty, or if the cluster has recorded its loss. Waits while
        the disk is full. Raises StoreError.
        """
        async with self._writing:
            await self._record(store, generation)

    async def record_start(self, stores: Iterable[str], generation: int) -> None:
        """Write the generation into the existing stores, and then into a file beside them.

        A store that is behind stays behind. Waits while the disk is full. Raises StoreError.
        """
        async with self._writing:
            for store in stores:
                if self._disk.exists(store) and not self.is_behind(store):
                    await self._record(store, generation)
            self.learn(generation)
            await self._write(FILE, self._required)

    async def outdate_all(self) -> None:
        """Mark all stores of this host as behind, also for later starts. Waits while the disk is
        full. Raises StoreError.
        """
        async with self._writing:
            # Further members are on the same disk, and have no vote that could reveal the revert.
            for number in range(2, MEMBERS_MAX + 1):
                path = f"{member_directory(number)}/{FILE}"
                if generation := self._read(path):
                    await self._write(path, generation + 1)
            self.learn(max((self._required, *self._stores.values())) + 1)
            await self._write(FILE, self._required)
        self.outdated.set()

    async def _record(self, store: str, generation: int) -> None:
        number = max(generation, self._required)
        if number > self._of(store):
            await self._write(f"{store}/{FILE}", number)
            self._stores[store] = number

    def _of(self, store: str) -> int:
        if store not in self._stores:
            self._stores[store] = self._read(f"{store}/{FILE}")
        return self._stores[store]

    def _read(self, path: str) -> int:
        text = (self._disk.read_file(path) or b"").strip()
        return int(text) if text.isdigit() else 0

    async def _write(self, path: str, number: int) -> None:
        await when_there_is_space(lambda: self._disk.write_file(path, b"%d\n" % number))
