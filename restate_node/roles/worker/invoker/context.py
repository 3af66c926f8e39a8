"""What the runs of a worker share: the transport to services, the registry, and the options."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from restate_node.protocol.invocation.session import ServiceCodec
from restate_node.protocol.partition.machine import JournalCodec
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.meters import Meters
from restate_node.runtime.services import ServiceTransport
from restate_node.runtime.tracing import Tracer
from restate_node.runtime.watch import Watch
from restate_node.types.data_format import HIGHEST_FORMAT
from restate_node.types.large_values import Piece
from restate_node.types.options import InvokerOptions
from restate_node.types.partitions import PartitionTable
from restate_node.types.schema import HandlerDefaults, Schema
from restate_node.types.wal import AttemptProgress, SendingRun


@dataclass(frozen=True, slots=True)
class Services:
    """Given to every partition of a worker."""

    transport: ServiceTransport
    schema: Watch[Schema]
    partition_table: Watch[PartitionTable]
    defaults: HandlerDefaults
    options: InvokerOptions
    journal: JournalCodec
    frames: ServiceCodec
    memory: MemoryBudget
    meters: Meters = field(default_factory=Meters, kw_only=True)
    tracer: Tracer | None = field(default=None, kw_only=True)
    cluster_format: Callable[[], int] = lambda: HIGHEST_FORMAT


class Reporter(Protocol):
    """Where an attempt reports to: its run."""

    async def room(self) -> None:
        """Wait until there is room for another report. Cancellation-safe."""
        ...

    def report(self, progress: AttemptProgress) -> None:
        """Write it; reports keep their order. Raises RecordTooLarge."""
        ...

    @property
    def takes_pieces(self) -> bool:
        """As in `RunLog`."""
        ...

    async def write_piece(self, piece: Piece) -> None:
        """As in `RunLog`."""
        ...


class RunLog(Protocol):
    """Where runs report to: the partition's log."""

    async def room(self) -> None:
        """Wait until there is room for another report. Cancellation-safe."""
        ...

    def report(self, progress: AttemptProgress, written: Callable[[], None]) -> None:
        """Write it; reports keep their order. `written` is called once, later: when it is in the
        log, or will never be. Raises RecordTooLarge.
        """
        ...

    @property
    def takes_pieces(self) -> bool:
        """Whether all members of the cluster know large values."""
        ...

    async def write_piece(self, piece: Piece, run: SendingRun) -> None:
        """Write it in order with the reports, and wait until it is in the log, or will never be.
        Raises RecordTooLarge.
        """
        ...
