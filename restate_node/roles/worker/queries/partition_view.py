"""What a leader reads to answer a query."""

from __future__ import annotations

from typing import Protocol

import msgspec

from restate_node.protocol.partition.invocation_groups import IndexReader
from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.object_index import ObjectIndex
from restate_node.roles.worker.invoker.context import InvokerServices
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.roles.worker.leader.handover.incoming import Takeover


class QueryTables(IndexReader, Protocol):
    """Tables for queries, which read a limited number of bytes at once, or only keys."""

    def scan_some(
        self, start: bytes, end: bytes, *, rows_max: int, bytes_max: int, keys_only: bool
    ) -> list[tuple[bytes, bytes]]:
        """Rows as from `scan`, up to either limit, at least one. With `keys_only`, values are
        empty.
        """
        ...


class PartitionView(msgspec.Struct, frozen=True):
    """The sources of a partition's SQL rows: its tables, its indexes and the leader's invoker."""

    store: QueryTables
    index: InvocationIndex
    invoker: Invoker
    services: InvokerServices
    now_ms: int = 0
    objects: ObjectIndex | None = None
    takeover: Takeover | None = None
