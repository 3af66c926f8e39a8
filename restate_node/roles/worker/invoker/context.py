"""What runs share: `InvokerServices` within a worker, and a `RunContext` within one leadership
term.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Protocol, TypeAlias

import structlog

from restate_node.cluster.destination import Destination, DestinationResolver
from restate_node.protocol.cluster_format import ALL_FEATURES, ClusterFormat
from restate_node.protocol.invocation.failure_counter import FailureCounter
from restate_node.protocol.invocation.session import ServiceCodec, SessionOptions
from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.protocol.sticky_keys import Locality
from restate_node.roles.worker.burst_throttle import BurstBudget
from restate_node.roles.worker.invoker.failure_log import FailureLog
from restate_node.roles.worker.invoker.job_pacer import JobPacer
from restate_node.roles.worker.invoker.leases import TermLeases
from restate_node.roles.worker.invoker.slots import SlotPool
from restate_node.roles.worker.invoker.throttles import Throttles
from restate_node.roles.worker.loop_budget import LoopBudget, Result
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.memory_budget import MemoryBudget, Reservation
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock
from restate_node.runtime.services import Exchange, RequestHead, ServiceTransport
from restate_node.runtime.task_center import TaskCenter
from restate_node.runtime.timeouts import Timeouts
from restate_node.runtime.tracing import Tracer
from restate_node.runtime.watch import Watch
from restate_node.types.execution.attempts import AttemptFailure, SessionStart
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.large_values import Piece, ValueSender
from restate_node.types.execution.schema import HandlerDefaults, Schema
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.partitions import KeyRange, PartitionTable
from restate_node.types.wal import (
    AmendStream,
    AnnounceTimeout,
    AttemptProgress,
    DiscardUncommitted,
    EndCancelledJob,
    WriteStream,
)
from restate_node.worker_pool.pool import WorkerPool

if TYPE_CHECKING:
    from restate_node.roles.worker.invoker.reports import RunReporter

RunReport: TypeAlias = (
    AttemptProgress
    | WriteStream
    | AmendStream
    | DiscardUncommitted
    | AnnounceTimeout
    | EndCancelledJob
)


@dataclass(frozen=True, slots=True)
class InvokerServices:
    """Given to every partition of a worker."""

    transport: ServiceTransport
    schema: Watch[Schema]
    partition_table: Watch[PartitionTable]
    defaults: Watch[HandlerDefaults]
    options: InvokerOptions
    journal: JournalCodec
    frames: ServiceCodec
    memory: MemoryBudget
    slots: SlotPool = field(kw_only=True)
    throttles: Throttles = field(default_factory=Throttles, kw_only=True)
    portions: BurstBudget = field(default_factory=BurstBudget, kw_only=True)
    reads: LoopBudget = field(default_factory=LoopBudget, kw_only=True)
    meters: Meters = field(default_factory=Meters, kw_only=True)
    tracer: Tracer | None = field(default=None, kw_only=True)
    failing: FailureCounter = field(default_factory=FailureCounter, kw_only=True)
    incidents: FailureLog = field(default_factory=FailureLog, kw_only=True)
    pool: WorkerPool | None = field(default=None, kw_only=True)
    """The part of `transport` that reaches workers."""
    distance: Callable[[int], Locality] = field(default=lambda _: Locality.REMOTE, kw_only=True)
    """How far away the leader for a partition key is."""
    stream_addresses: Callable[[], str] = field(kw_only=True)
    """The beginning of the addresses at which attempts write to their streams."""
    secret_bytes: Callable[[int], bytes] = field(kw_only=True)
    cluster_format: ClusterFormat = ALL_FEATURES


class RunContext:
    """Given to every run and attempt of an invoker."""

    def __init__(
        self,
        store: PartitionStore,
        services: InvokerServices,
        log: RunLog,
        tasks: TaskCenter,
        clock: Clock,
        rng: Random,
        leases: TermLeases | None = None,
    ) -> None:
        self.leases = leases
        self.store = store
        self.services = services
        self.log = log
        self.tasks = tasks
        self.clock = clock
        self.rng = rng
        self.loop = asyncio.get_running_loop()
        self.timeouts = Timeouts(self.loop)
        self.destinations = DestinationResolver(services.schema, services.defaults)
        self.pacer = JobPacer(store, services.schema, clock)
        self.session_options = SessionOptions(services.options.message_size_limit_bytes)
        self._logger = structlog.get_logger().bind()

    def read(self, step: Callable[[], Result]) -> Awaitable[Result]:
        """For a read that may wait for the disk: many runs begin in one turn of the loop."""
        return self.services.reads.run(step, self.clock.monotonic)

    def logs_attempts(self) -> bool:
        return self._logger.is_enabled_for(logging.DEBUG)


class Run(Protocol):
    """What an attempt needs of its run."""

    invocation: RawInvocationId
    number: int
    is_inherited: bool
    attempts_cap: int | None
    deployment: str | None
    memory: Reservation
    reporter: RunReporter

    @property
    def last_failure(self) -> AttemptFailure | None: ...

    def open(self, destination: Destination, head: RequestHead) -> Awaitable[Exchange]:
        """Begin the exchange. Raises ServiceUnreachable."""
        ...

    def record_step_errors(self, errors: tuple[AttemptFailure, ...]) -> None:
        """Steps have failed for the last time. The attempt goes on."""
        ...

    def joins_thread(self, destination: Destination) -> None:
        """A thread of an earlier attempt still runs."""
        ...

    def beginning(self, destination: Destination) -> Awaitable[SessionStart]:
        """Read journal and state, and hold memory for them. Large ones take several turns of the
        loop. The result shows both as they are when it returns.
        """
        ...

    def report(self, progress: AttemptProgress) -> None:
        """Write it; reports keep their order. Raises RecordTooLarge."""
        ...


class RunLog(Protocol):
    """Where runs report to: the partition's log."""

    report_bytes_max: int
    """For entries that share a report."""

    @property
    def is_full(self) -> bool:
        """Whether reports have to wait for `room`."""
        ...

    async def room(self) -> None:
        """Wait until there is room for another report. Cancellation-safe."""
        ...

    def report(self, progress: RunReport, written: Callable[[], None]) -> None:
        """Write it; reports keep their order. `written` is called once, later: when it is in the
        log, or will never be. Raises RecordTooLarge.
        """
        ...

    def keys_for(self, service: str) -> KeyRange | None:
        """The keys of the partition, if it has room for another invocation of that service."""
        ...

    @property
    def takes_pieces(self) -> bool:
        """Whether all nodes of the cluster know large values."""
        ...

    async def write_piece(self, piece: Piece, run: ValueSender) -> None:
        """Write it in order with the reports, and wait until it is in the log, or will never be.
        Raises RecordTooLarge.
        """
        ...
