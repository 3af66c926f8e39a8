"""Tells all other nodes which workers this node has, and stores their reports in turn.

This is soft state: a node sends it to each new generation of the others, and what a dead node has
said does not count. A cluster without workers sends nothing, and runs no task for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, TypeAlias

import msgspec

from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.fabric import Peer, RpcFailure
from restate_node.types.messages.workers import (
    Ack,
    LeaseHolder,
    WorkerDisconnect,
    WorkerGroup,
    WorkerReport,
)

RETRY_S: Final = 0.5

Groups: TypeAlias = tuple[WorkerGroup, ...]
_NOTHING: Final = WorkerReport(())


class Presence:
    """Exchanges worker reports with the other nodes, so that each leader finds all workers."""

    def __init__(
        self,
        me: GenerationalNodeId,
        fabric: Fabric,
        alive: Watch[frozenset[GenerationalNodeId]],
        tasks: TaskCenter,
        on_change: Callable[[], None],
    ) -> None:
        """`on_change` runs when `others` may have changed."""
        self._me = me
        self._fabric = fabric
        self.alive = alive
        self._tasks = tasks
        self._on_change = on_change
        self._own = Watch(_NOTHING)
        self._heard: dict[PlainNodeId, tuple[GenerationalNodeId, WorkerReport]] = {}
        self._confirmed: dict[PlainNodeId, tuple[GenerationalNodeId, int | None]] = {}
        """The version that each node has. None if a message may or may not have arrived."""
        self._sending: set[PlainNodeId] = set()
        self._task: asyncio.Task[None] | None = None
        fabric.router.on(WorkerReport, self._hear)

    def others(self) -> Iterator[tuple[GenerationalNodeId, Groups]]:
        """The workers of the other living nodes."""
        return ((node, report.groups) for node, report in self.reports())

    def reports(self) -> Iterator[tuple[GenerationalNodeId, WorkerReport]]:
        """The latest worker report of each other living node."""
        return (heard for heard in self._heard.values() if heard[0] in self.alive.value)

    @property
    def own(self) -> WorkerReport:
        return self._own.value

    def informed(self, version: int) -> Iterator[GenerationalNodeId]:
        """The other living nodes that have confirmed this version of the report `own`, or later."""
        for node, known in self._confirmed.values():
            if known is not None and known >= version and node in self.alive.value:
                yield node

    def announce(
        self,
        groups: Groups,
        holders: tuple[LeaseHolder, ...],
        departures: tuple[WorkerDisconnect, ...],
    ) -> None:
        """Tell the other nodes that this node now has these workers."""
        if WorkerReport(groups, holders, self.own.version, departures) != self.own:
            self._own.set(WorkerReport(groups, holders, self.own.version + 1, departures))
            self._start()

    def hear(self, node: GenerationalNodeId, report: WorkerReport) -> None:
        """Store the worker report of another node, unless a newer report has already arrived."""
        sender, known = self._heard.get(node.id, (node, _NOTHING))
        if (node.generation, report.version) >= (sender.generation, known.version):
            self._heard[node.id] = node, report
            self._start()
            self._on_change()

    def _start(self) -> None:
        if self._task is None:
            self._task = self._tasks.spawn(TaskKind.MEMBERSHIP, "presence", self._run())

    async def _run(self) -> None:
        alive = None
        while True:
            seen = revisions(self.alive, self._own)
            if alive != self.alive.value:
                alive = self.alive.value
                self._on_change()
            for node in sorted(self.alive.value, key=lambda node: node.id):
                self._send(node)
            await first_change(*seen)

    def _send(self, node: GenerationalNodeId) -> None:
        """Send this node's worker report to `node`, if that node lacks the latest version.

        Only one report is in flight at a time, so that an older one cannot arrive last.
        """
        generation, known = self._confirmed.get(node.id, (node, 0))
        is_news = self.own.version != (known if generation == node else 0)
        if is_news and node.id != self._me.id and node.id not in self._sending:
            self._sending.add(node.id)
            self._fabric.submit(node, self.own, partial(self._sent, node, self.own.version))

    def _sent(
        self, node: GenerationalNodeId, version: int, answer: msgspec.Struct | RpcFailure
    ) -> None:
        has_failed = isinstance(answer, RpcFailure)
        self._confirmed[node.id] = node, None if has_failed else version
        asyncio.get_running_loop().call_later(RETRY_S if has_failed else 0, self._send_again, node)

    def _send_again(self, node: GenerationalNodeId) -> None:
        self._sending.discard(node.id)
        self._own.touch()

    def _hear(self, peer: Peer, message: WorkerReport, reply: Reply) -> None:
        reply(Ack())
        if peer.node is not None:
            self.hear(peer.node, message)
