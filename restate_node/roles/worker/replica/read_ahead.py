"""Predicts the rows that a leader is about to read, so that a thread can fetch them from the disk
first.

    an expiry                   the invocation and its result
    an attempt with names       those entries of the state
    any other attempt           the names that other objects of the service had

Only single rows can be read on a thread, and a scan cannot. A stored list of each object's names
would make each follower read it for each write. But most services use the same few names for all
objects, and one row that exists also brings the block with its neighbours.

All this is a hint: the reads on the loop follow as without it. Driven by the partition's store.

With more data than memory, the loop still waits for the disk at lazy reads of state, at journals,
and at the expiries of a follower. It also waits while a partition's database opens.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from restate_node.protocol.partition.rows.invocation_table import INVOCATION
from restate_node.protocol.partition.rows.large_results import RESULT
from restate_node.roles.worker.replica.buffered_rows import FAMILY
from restate_node.runtime.ports import KeyValueStore
from restate_node.types.execution.invocations import RawInvocationId

NAMES_MAX: Final = 16
NAME_BYTES_MAX: Final = 128
SERVICES_MAX: Final = 64


class ReadAhead:
    """Prefetches rows on a thread.

    Its coroutines return whether they have waited, and raise StoreError.
    """

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self._names: dict[str, dict[bytes, None]] = {}
        """The known names of state entries, by service. Both levels are ordered by their last
        use."""

    async def rows(self, keys: Sequence[bytes]) -> bool:
        return bool(keys) and await self._store.prefetch(FAMILY, keys)

    async def invocations(self, invocations: Sequence[RawInvocationId]) -> bool:
        return await self.rows([kind + one for one in invocations for kind in (INVOCATION, RESULT)])

    async def state(self, service: str, prefix: bytes) -> bool:
        """Prefetch the state of the object with this `owner_prefix`."""
        return await self.rows([prefix + name for name in self._names.get(service, ())])

    def note_names(self, service: str, names: Iterable[bytes]) -> None:
        """Record that an object of the service has state entries with these names."""
        known = self._names[service] = self._names.pop(service, {})
        for name in names:
            if len(name) <= NAME_BYTES_MAX:
                known[name] = known.pop(name, None)
        while len(known) > NAMES_MAX:
            del known[next(iter(known))]
        if len(self._names) > SERVICES_MAX:
            del self._names[next(iter(self._names))]
