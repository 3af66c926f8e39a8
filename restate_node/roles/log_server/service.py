"""The log server role: keeps loglets for the sequencers of the cluster.

    Store, Seal, … ─▶ LogServer ─▶ LogletWorker per loglet ─▶ Writer ─▶ one database, one fsync

A server that lost its data starts *awaiting repair*. It returns the records that it has, and takes
records of repairs. It does not answer messages about tails and seals, nor stores of sequencers,
because others would rely on the answers. `repair.RepairTarget` brings it back.

The first message about a loglet creates it here; if it has no records, requests get the answer of
an empty loglet. The number of loglets in memory is limited; idle ones are dropped first and loaded
again when needed.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Final, TypeVar

import msgspec
import structlog

from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.roles.log_server.log_store import CorruptStore, DeleteRange, LogStore
from restate_node.roles.log_server.loglet_worker import LogletWorker
from restate_node.roles.log_server.reclaim import SpaceReclaimer
from restate_node.roles.log_server.start import StartMode
from restate_node.roles.log_server.writer import Writer
from restate_node.runtime.ports import StoreError
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.watch import Watch
from restate_node.types.ids import LogId, LogletId, SegmentIndex
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.log import (
    GetChecksums,
    GetDigest,
    GetLogletInfo,
    GetRecords,
    Seal,
    Status,
    Store,
    TailUpdate,
    TrimLoglet,
    TrimReply,
    WaitForTail,
)

logger = structlog.get_logger(__name__)

Read = TypeVar("Read", GetRecords, GetDigest, GetChecksums)

SERVED: Final = (
    Store,
    TailUpdate,
    Seal,
    TrimLoglet,
    WaitForTail,
    GetLogletInfo,
    GetDigest,
    GetRecords,
    GetChecksums,
)
LOGLETS_IN_MEMORY_MAX: Final = 10_000
WAIT_SWEEP_S: Final = 0.5


class LogServerState(Enum):
    """The state of the role, as it reports it."""

    STARTING_UP = 2
    READY = 1
    FAIL_SAFE = 3
    """The disk failed. The log server accepts nothing more, and still returns its records."""
    STOPPING = 4


class LogServer:
    """Serves the messages of `types.messages.log` that go to log servers."""

    def __init__(self, store: LogStore, fabric: Fabric, tasks: TaskCenter) -> None:
        self.state = LogServerState.STARTING_UP
        self.failure = Watch[StoreError | None](None)
        """Why the state is FAIL_SAFE."""
        self._store = store
        self._fabric = fabric
        self._tasks = tasks
        self.corruption = store.corruption
        self.writer = Writer(store.store, self._disk_failed, store.corruption.note_files)
        self.reclaimer = SpaceReclaimer()
        self._workers: OrderedDict[LogletId, LogletWorker] = OrderedDict()
        self._loop = asyncio.get_running_loop()
        self._waited_for: set[LogletId] = set()
        self._sweep: asyncio.TimerHandle | None = None

    def start(self, mode: StartMode = StartMode.WHOLE) -> None:
        """Start serving messages. In repair mode, serve only repairs until `serve_wholly`."""
        router = self._fabric.router
        router.on(Store, self._on_store)
        self._serve_reads(GetDigest, LogletWorker.digest)
        self._serve_reads(GetRecords, LogletWorker.records)
        self._serve_reads(GetChecksums, LogletWorker.checksums)
        self._tasks.spawn(TaskKind.LOG_SERVER, "log server writer", self.writer.run())
        reclaiming = self.reclaimer.run(self._store.store)
        self._tasks.spawn(TaskKind.BACKGROUND, "log server disk", reclaiming)
        if mode is StartMode.WHOLE:
            self.serve_wholly()

    def serve_wholly(self) -> None:
        """Serve all messages from now on, including those of sequencers. Idempotent."""
        if self.state is not LogServerState.STARTING_UP:
            return
        router = self._fabric.router
        router.on(TailUpdate, self._on_tail_notice)
        router.on(Seal, lambda _, seal, reply: self.worker(seal.loglet).handle_seal(seal, reply))
        router.on(
            TrimLoglet, lambda _, trim, reply: self.worker(trim.loglet).handle_trim(trim, reply)
        )
        router.on(WaitForTail, self._on_wait_for_tail)
        router.on(GetLogletInfo, lambda _, ask, reply: reply(self.worker(ask.loglet).info()))
        self.state = LogServerState.READY

    async def close_logs(self, through: Mapping[LogId, SegmentIndex]) -> None:
        """Durably end each log's loglets up to its segment in `through`. Raises StoreError.

        Ended loglets accept only the records of repairs, even after a restart.
        """
        await self._store.write_ends(through)
        for loglet, worker in self._workers.items():
            if self._store.has_ended(loglet):
                worker.state.ended()

    async def trim(self, request: TrimLoglet) -> Status:
        """Trim the records that a repair found to be trimmed on other log servers. Raises
        RpcFailure.
        """
        answered: asyncio.Future[msgspec.Struct | RpcFailure | None] = self._loop.create_future()
        self.worker(request.loglet).handle_trim(request, answered.set_result)
        answer = await answered
        assert isinstance(answer, TrimReply), f"a trim is answered with {answer}"
        return answer.header.status

    def delete(self, rows: DeleteRange) -> None:
        """Delete records that no log has any more, and free their disk space."""
        self.writer.stage([rows], lambda _: self.reclaimer.note(rows))

    @property
    def is_ready(self) -> bool:
        """Whether the log server accepts records."""
        return self.state is LogServerState.READY and not self.writer.is_paused

    def worker(self, loglet: LogletId) -> LogletWorker:
        """The worker of a loglet, loaded if necessary. Raises RpcFailure if it cannot be read."""
        worker = self._workers.get(loglet)
        if worker is not None:
            self._workers.move_to_end(loglet)
            return worker
        try:
            worker = LogletWorker(
                self._store.load(loglet), self._store, self.writer, self.reclaimer.note
            )
        except (CorruptStore, StoreError) as error:
            raise RpcFailure(RpcCode.FAILED, str(error)) from None
        if self.state is LogServerState.FAIL_SAFE:
            worker.fail_safe()
        self._evict()  # First, or it could drop the new worker, which its caller is about to use.
        self._workers[loglet] = worker
        return worker

    def loaded(self) -> list[LogletWorker]:
        """The loglets in memory, by id."""
        return [self._workers[loglet] for loglet in sorted(self._workers)]

    async def close(self) -> None:
        """Close the database, after the tasks of the role have ended."""
        self.state = LogServerState.STOPPING
        for request in SERVED:
            self._fabric.router.forget(request)
        self.writer.stop()
        await self._store.store.close()

    @property
    def size_bytes(self) -> int:
        """The approximate size of the log store on disk."""
        return self._store.store.size_bytes

    def _on_store(self, peer: Peer, store: Store, reply: Reply) -> None:
        if peer.node is None:
            raise RpcFailure(RpcCode.FORBIDDEN, "only nodes of the cluster may store records")
        worker = self.worker(store.loglet)
        if self.state is LogServerState.STARTING_UP and not store.repair:
            # This server may have lost a seal, and could give a former sequencer a write quorum.
            reply(worker.state.header(Status.DISABLED))
            return
        worker.handle_store(store, peer.node, reply)

    def _on_tail_notice(self, _: Peer, notice: TailUpdate, reply: Reply) -> None:
        self.worker(notice.loglet).handle_tail_notice(notice)
        reply(None)

    def _on_wait_for_tail(self, _: Peer, wait: WaitForTail, reply: Reply) -> None:
        self.worker(wait.loglet).wait_for_tail(wait, reply, self._loop.time())
        self._waited_for.add(wait.loglet)
        if self._sweep is None:
            self._sweep = self._loop.call_later(WAIT_SWEEP_S, self._expire_waits)

    def _expire_waits(self) -> None:
        now = self._loop.time()
        workers = ((loglet, self._workers.get(loglet)) for loglet in sorted(self._waited_for))
        waiting = [loglet for loglet, worker in workers if worker and worker.expire_waits(now)]
        self._waited_for = set(waiting)
        self._sweep = None
        if waiting:
            self._sweep = self._loop.call_later(WAIT_SWEEP_S, self._expire_waits)

    def _serve_reads(
        self, kind: type[Read], read: Callable[[LogletWorker, Read], msgspec.Struct]
    ) -> None:
        """Serve one kind of read. An unreadable row fails the read, so its caller asks
        elsewhere.
        """

        def handle(_: Peer, request: Read, reply: Reply) -> None:
            try:
                reply(read(self.worker(request.loglet), request))
            except (CorruptStore, StoreError) as error:
                raise RpcFailure(RpcCode.FAILED, str(error)) from None

        self._fabric.router.on(kind, handle)

    def _evict(self) -> None:
        if len(self._workers) < LOGLETS_IN_MEMORY_MAX:
            return
        idle = next((loglet for loglet, worker in self._workers.items() if worker.is_idle), None)
        if idle is not None:
            del self._workers[idle]

    def _disk_failed(self, error: StoreError) -> None:
        self.state = LogServerState.FAIL_SAFE
        self.failure.set(error)
        for worker in self._workers.values():
            worker.fail_safe()
