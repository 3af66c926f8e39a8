"""Keeps the table of leases, and lets the leases of absent workers expire.

Each node reports the workers that are connected to it, and those that it waits for: after their
link has dropped, after their node has died, and after its own restart. For the last case it keeps
a `HolderFile`. That also has the workers of the other nodes, in case these do not return from an
outage of all.

Drives `protocol.workers.leases`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.workers.leases import DEAD_NODE_LEASE_S, GONE, LEASE_S, LeaseTable
from restate_node.runtime.ports import Disk
from restate_node.runtime.services import DispatchInfo
from restate_node.runtime.task_center import TaskCenter
from restate_node.runtime.watch import Watch
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.fabric import Peer, RpcFailure
from restate_node.types.messages.workers import (
    FenceAttempts,
    HolderState,
    LeaseHolder,
    ReleaseLease,
    WorkerReport,
    WorkerState,
)
from restate_node.types.workers.link import RELEASED
from restate_node.worker_pool.holder_file import HolderFile, Holders
from restate_node.worker_pool.local_workers import LocalWorkers
from restate_node.worker_pool.presence import Presence
from restate_node.worker_pool.worker import Worker

logger = structlog.get_logger(__name__)

SHOWN_ID_CHARACTERS: Final = 8
GONE_KEPT_S: Final = 60.0
"""How long a crashed worker is still reported, so that a new leader learns of the crash."""
FENCE_TIMEOUT_S: Final = 1.0
FENCE_PAUSE_S: Final = 0.1


class LeaseManager:
    """Tracks the leases of all workers, as one node knows them."""

    def __init__(
        self,
        me: GenerationalNodeId,
        fabric: Fabric,
        disk: Disk,
        tasks: TaskCenter,
        local: LocalWorkers,
        presence: Presence,
        on_change: Callable[[], None],
    ) -> None:
        """`on_change` MUST call `refresh`, and so must each change of `presence`."""
        self.me = me
        self._fabric = fabric
        self._local = local
        self._presence = presence
        self._on_change = on_change
        self._loop = asyncio.get_running_loop()
        self._file = HolderFile(disk, tasks, self._holders_to_store)
        stored = self._file.holders
        self._absent = {holder.process: holder for node, holder in stored if node == me.id}
        self._unheard = [(node, holder) for node, holder in stored if node != me.id]
        """The lease holders at other nodes that this node has not seen alive since its own
        start."""
        self._superseded: dict[str, LeaseHolder] = {}
        """The workers that are absent here, and connected to another node. Its report may reach a
        third node after ours, so we go on reporting them for `LEASE_S`: no table may lack their
        leases meanwhile."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._is_port_closed = False
        self._is_refresh_due = False
        self.table = Watch(LeaseTable())
        fabric.router.on(FenceAttempts, self._on_fence)
        fabric.router.on(ReleaseLease, self._on_release)
        for holder in list(self._absent.values()):  # In case no port opens for them any more.
            self._await(holder, DEAD_NODE_LEASE_S)

    # ------------------------------------------------------------ workers

    def open_port(self) -> None:
        """Record that the port is open, so that the workers from before the restart can
        reconnect.
        """
        for node, holder in self._file.holders:
            if node == self.me.id and self._absent.get(holder.process) == holder:
                self._timers.pop(holder.process).cancel()
                self._await(holder, LEASE_S)

    def close_port(self) -> None:
        """Record that the node stops, and refuses workers.

        They may know no other node, so no lease expires here from now on.
        """
        self._is_port_closed = True

    def connect(self, worker: Worker, invocations: Iterable[str]) -> None:
        """Record the leases that an admitted worker reports."""
        assert worker.process is not None and worker.process.id is not None
        process, connection = worker.process.id
        known = self._local.holders.get(process)
        newest = _report_of(known) if known else self._absent.get(process)
        # A link that the process has given up may be admitted after its next one. In that one's
        # place, it would take the newer leases out of the table, and the process out of each fence.
        if newest is not None and newest.connection > connection:
            return
        self._local.holders[process] = worker
        worker.process.on_leases = self._changed
        for invocation in invocations:
            worker.process.add_lease(invocation)
        self._on_change()

    async def until_stored(
        self, process: str, is_on_other_host: Callable[[GenerationalNodeId], bool]
    ) -> None:
        """Wait until the worker is in this node's holder file, or is known to another host.

        The worker is then remembered even if this node crashes.
        """
        informed = partial(self._presence.informed, self._presence.own.version)
        await self._file.until_written(
            self.me.id, process, lambda: any(map(is_on_other_host, informed()))
        )

    def disconnect(self, worker: Worker, lease_s: float) -> None:
        """Record that a worker's link has closed. It keeps its leases for `lease_s`."""
        holder = _report_of(worker)
        if self._local.holders.get(holder.process) is worker:
            del self._local.holders[holder.process]
            if holder.invocations and lease_s:
                self._await(replace(holder, state=HolderState.DISCONNECTED), lease_s)
            elif holder.process in self._absent:
                self._forget(holder.process)
            self._on_change()

    def renew(self, process: str) -> None:
        """Extend the leases of a process by `LEASE_S`, because it is alive, even if silent."""
        if (holder := self.table.value.living(process)) is not None:
            is_known = holder.state is HolderState.DISCONNECTED
            self._await(holder if is_known else _missing(holder), LEASE_S)
            self._changed()

    def revoke(self, process: str) -> None:
        """End the leases of a process that has ended, so that nothing waits for it."""
        if (holder := self.table.value.living(process)) is not None:
            self._await(replace(holder, state=HolderState.DEAD), GONE_KEPT_S)
            self._changed()

    # ------------------------------------------------------------ leaders

    async def fence(self, partition: int, epoch: int, fenced: set[GenerationalNodeId]) -> None:
        """Fence the attempts of the partition's earlier leaders on all living nodes.

        Returns when no such attempt runs, and the lease table has their leases. Each node that has
        confirmed is added to `fenced`.
        """
        request = FenceAttempts(partition, epoch)
        while nodes := self.unfenced(fenced):
            node = min(nodes, key=lambda node: node.id)
            try:
                report = await self._fabric.call(
                    node, request, WorkerReport, timeout_s=FENCE_TIMEOUT_S
                )
            except RpcFailure:
                await asyncio.sleep(FENCE_PAUSE_S)
                continue
            if node != self.me:
                self._presence.hear(node, report)
            fenced.add(node)
        self._adopt_unheard_workers()
        self._on_change()

    def unfenced(self, fenced: set[GenerationalNodeId]) -> frozenset[GenerationalNodeId]:
        return (self._presence.alive.value | {self.me}) - fenced

    def release(
        self, holder: LeaseHolder, invocation: str, leader: DispatchInfo, note: str = ""
    ) -> None:
        """Tell a lease holder that it may stop the invocation's steps. The message may be lost."""
        node = self.table.value.nodes[holder.process]
        message = ReleaseLease(holder.process, invocation, leader.partition, leader.epoch, note)
        self._fabric.notify(node, message)

    def _on_fence(self, _: Peer, request: FenceAttempts, reply: Reply) -> None:
        self._local.fence(request.partition, request.epoch)
        self._on_change()
        reply(self._presence.own)

    def _on_release(self, _: Peer, request: ReleaseLease, reply: Reply) -> None:
        reply(None)
        if self._local.is_fenced(DispatchInfo(request.partition, request.epoch)):
            return
        worker = self._local.holders.get(request.process)
        if worker and worker.process and (lease := worker.process.leases.get(request.invocation)):
            if request.note:
                lease.note(request.note)
            else:
                lease.abort(RELEASED)

    # ------------------------------------------------------------ the table

    def refresh(self) -> None:
        """Rebuild the lease table, and send this node's lease holders to the other nodes."""
        self._is_refresh_due = False
        others = dict(self._presence.reports())
        self._adopt_workers_of_dead_nodes({self.me, *others})
        connected = tuple(map(_report_of, self._local.holders.values()))
        reports = [(node, holder) for node, report in others.items() for holder in report.holders]
        reports += ((self.me, holder) for holder in (*connected, *self._absent.values()))
        table = LeaseTable(reports)
        self._follow_reconnections(table)
        own = (*connected, *self._absent.values(), *self._superseded.values())
        self._presence.announce(self._local.groups, own, self._local.departures)
        self.table.set(table)
        self._file.update()

    def _changed(self) -> None:
        if not self._is_refresh_due:
            self._is_refresh_due = True
            self._loop.call_soon(self._on_change)

    def _follow_reconnections(self, table: LeaseTable) -> None:
        for process, holder in list(self._absent.items()):
            if table.supersedes(holder):
                self._forget(process)
                self._superseded[process] = holder
                self._loop.call_later(LEASE_S, self._stop_reporting, holder)
        for process, holder in list(self._superseded.items()):
            if not table.supersedes(holder) or table.nodes[process] == self.me:
                del self._superseded[process]

    def _stop_reporting(self, holder: LeaseHolder) -> None:
        if self._superseded.get(holder.process) is holder:
            del self._superseded[holder.process]
            self._changed()

    def _adopt_workers_of_dead_nodes(self, living: set[GenerationalNodeId]) -> None:
        table = self.table.value
        for process, holder in table.holders.items():
            if table.nodes[process] in living or holder.state in GONE:
                continue
            if holder.state is HolderState.CONNECTED:
                self._await(_missing(holder), DEAD_NODE_LEASE_S)
            else:
                self._await(holder, LEASE_S)

    def _adopt_unheard_workers(self) -> None:
        self._forget_heard_nodes()
        for _, holder in self._unheard:
            if holder.process not in self.table.value.holders:
                self._await(holder, DEAD_NODE_LEASE_S)
        self._unheard = []

    def _forget_heard_nodes(self) -> None:
        alive = {node.id for node in self._presence.alive.value}
        self._unheard = [(node, holder) for node, holder in self._unheard if node not in alive]

    def _await(self, holder: LeaseHolder, seconds: float) -> None:
        """Keep reporting an absent lease holder for at least `seconds`, before it expires."""
        due_s = self._loop.time() + seconds
        if (timer := self._timers.get(holder.process)) is not None:
            former = self._absent[holder.process].state
            if former is HolderState.DEAD:
                return
            if former is not HolderState.EXPIRED:
                due_s = max(due_s, timer.when())
            timer.cancel()
        self._absent[holder.process] = holder
        self._timers[holder.process] = self._loop.call_at(due_s, partial(self._expire, holder))

    def _forget(self, process: str) -> None:
        del self._absent[process]
        self._timers.pop(process).cancel()

    def _expire(self, holder: LeaseHolder) -> None:
        self._forget(holder.process)
        living = self.table.value.living(holder.process)
        if holder.state not in GONE and living and living.state is not HolderState.CONNECTED:
            if self._is_port_closed:
                self._await(holder, LEASE_S)
                return
            self._await(replace(living, state=HolderState.EXPIRED), GONE_KEPT_S)
            process = holder.process[:SHOWN_ID_CHARACTERS]
            logger.info("lease of a worker has expired", uri=holder.uri, process=process)
        self._on_change()

    def _holders_to_store(self) -> Holders:
        own = {one.process: one for one in self._presence.own.holders if one.state not in GONE}
        own = {process: own[process] for process in sorted(own.keys() - self._superseded)}
        self._forget_heard_nodes()
        table = self.table.value
        holders = self._unheard + [(self.me.id, _missing(holder)) for holder in own.values()]
        holders += (
            (table.nodes[process].id, _missing(holder))
            for process, holder in sorted(table.holders.items())
            if process not in own and holder.state not in GONE
        )
        return holders


def _report_of(worker: Worker) -> LeaseHolder:
    assert worker.process is not None and worker.process.id is not None
    process, connection = worker.process.id
    leases = tuple(worker.process.leases)
    is_stopping = worker.process.is_leaving or worker.departure is WorkerState.RECONNECTING
    return LeaseHolder(process, connection, worker.uri, HolderState.CONNECTED, leases, is_stopping)


def _missing(holder: LeaseHolder) -> LeaseHolder:
    return replace(holder, state=HolderState.MISSING, invocations=None)
