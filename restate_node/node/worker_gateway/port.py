"""The connections of the workers' port, of any kind.

    accepted ─▶ a stranger ─ shows a token ─▶ a guest ─▶ may serve
                  └ too many, or too slow: closed   └ silent, or its token is revoked: closed

A node that stops, or is cut off from the others, asks its guests to move to another node. Their
running steps may end first.

`node.serving.workers_port` gives it the sockets.
"""

from __future__ import annotations

import asyncio
from typing import Final, Protocol

import structlog

from restate_node.node.node import Node
from restate_node.node.shutdown_deadlines import ShutdownDeadlines
from restate_node.node.worker_gateway.admission import AdmissionController
from restate_node.node.worker_gateway.apis import LinkApis
from restate_node.node.worker_gateway.compatibility_check import CompatibilityChecker
from restate_node.node.worker_gateway.session import AdmissionError
from restate_node.runtime.connection_slots import ConnectionSlots
from restate_node.runtime.tasks import TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.workers.link import NOT_NOW
from restate_node.workers.worker import Worker

logger = structlog.get_logger(__name__)

TICK_S: Final = 1.0
TICKS_PER_TURN_MAX: Final = 256
STRANGERS_MAX: Final = 256
STRANGER_TICKS_MAX: Final = 5
GUESTS_MAX: Final = 10_000
UNSENT_BYTES_MAX: Final = 256 * 1024 * 1024
NAME_CHARACTERS_MAX: Final = 128
MOVE_S_MAX: Final = 60.0
"""How long steps may go on at a node that is cut off."""


class ConnectionHandler(Protocol):
    """One connection."""

    @property
    def worker(self) -> Worker | None:
        """None unless it serves."""
        ...

    def tick(self) -> None:
        """Check its token and its silence. Called each second, once it has shown a token."""
        ...

    async def move(self) -> None:
        """Ask it to connect elsewhere, and wait until its attempts have ended."""
        ...

    def close(self) -> None:
        """End the connection. Its attempts have not failed. It then calls `forget`."""
        ...


class WorkersPort:
    """The port of a node that is ready."""

    def __init__(self, node: Node, guests_max: int = GUESTS_MAX) -> None:
        self.node = node
        self.admission = AdmissionController(node)
        self.apis = LinkApis(node, node.live.authenticators.workers)
        self._first_checks = CompatibilityChecker(node)
        self._guests_max = guests_max
        self._strangers = ConnectionSlots[ConnectionHandler](STRANGERS_MAX)
        self._ticks: dict[ConnectionHandler, int] = {}
        """Of each stranger."""
        self._guests: dict[ConnectionHandler, None] = {}
        self._moving: set[ConnectionHandler] = set()
        self._is_stopping = False

    def receive(self, stranger: ConnectionHandler) -> None:
        """Count a new connection. With one too many, the oldest stranger is closed."""
        self._ticks[stranger] = 0
        if (oldest := self._strangers.take(stranger)) is not None:
            oldest.close()

    def welcome(self, guest: ConnectionHandler) -> None:
        """Keep a connection that has shown its token. Raises AdmissionError."""
        if self._is_stopping:
            raise AdmissionError(NOT_NOW, "this node is stopping")
        if (reason := self.node.parts.contact.cut_off()) is not None:
            raise AdmissionError(NOT_NOW, reason)
        if len(self._guests) >= self._guests_max:
            text = f"this node has {self._guests_max} workers: add nodes, or raise `ulimit -n`"
            raise AdmissionError(NOT_NOW, text)
        self.forget(guest)
        self._guests[guest] = None

    def employ(self, guest: ConnectionHandler, worker: Worker) -> None:
        """Give attempts to a worker that `admission` has admitted. Raises AdmissionError."""
        if guest in self._moving or guest not in self._guests:
            raise AdmissionError(NOT_NOW, "this node gives up its workers")
        self._first_checks.add(worker)
        logger.info("worker connected", **_described(worker))

    def dismiss(self, worker: Worker) -> None:
        """Give the worker no further attempts. Idempotent."""
        self._first_checks.cancel(worker)
        if worker.is_in_pool:
            self.node.workers.local.remove(worker)
            logger.info("worker has left", **_described(worker))

    def forget(self, guest: ConnectionHandler) -> None:
        """Its connection has ended. Idempotent."""
        self._strangers.leave(guest)
        self._ticks.pop(guest, None)
        self._guests.pop(guest, None)
        self._moving.discard(guest)

    async def run(self) -> None:
        """Watch the connections until cancelled. Then let the guests move."""
        if self.node.workers.leases is not None:
            self.node.workers.leases.open_port()
        try:
            while True:
                await asyncio.sleep(TICK_S)
                await self._tick()
        finally:
            self._is_stopping = True
            for stranger in list(self._ticks):
                stranger.close()
            time_s = ShutdownDeadlines.of(self.node.options).requests_s
            if moves := [self._move(guest, time_s) for guest in self._guests]:
                await asyncio.wait(moves)

    async def _tick(self) -> None:
        for stranger in list(self._ticks):
            self._ticks[stranger] += 1
            if self._ticks[stranger] > STRANGER_TICKS_MAX:
                stranger.close()
        guests = list(self._guests)
        for start in range(0, len(guests), TICKS_PER_TURN_MAX):
            self._watch(guests[start : start + TICKS_PER_TURN_MAX])
            await asyncio.sleep(0)

    def _watch(self, guests: list[ConnectionHandler]) -> None:
        is_cut_off = self.node.parts.contact.cut_off() is not None
        registered = {one.uri for one in self.node.cache.schema.value.deployments.values()}
        for guest in filter(self._guests.__contains__, guests):
            guest.tick()
            # A worker whose deployment was removed registers it again when it returns.
            is_lost = guest.worker is not None and guest.worker.uri not in registered
            if (is_cut_off or is_lost) and guest in self._guests and guest not in self._moving:
                self._move(guest, MOVE_S_MAX)

    def _move(self, guest: ConnectionHandler, time_s: float) -> asyncio.Task[None]:
        async def move() -> None:
            await wait_at_most(time_s, guest.move())

        self._moving.add(guest)
        return self.node.tasks.spawn(TaskKind.CONNECTION, "move", move(), lambda _: guest.close())


def _described(worker: Worker) -> dict[str, object]:
    origin = worker.origin
    return {"uri": worker.uri, "worker": origin.name, "from": origin.address, "who": origin.token}
