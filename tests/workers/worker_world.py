"""Whole nodes in virtual time, and workers with the real SDK, which dial them in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any

from restate_node import __version__
from restate_node.application.attempts import Handlers
from restate_node.application.client import LinkedIngress, sdk_client
from restate_node.application.dialer import LinkOwner, accepted, encoded
from restate_node.application.errors import NotNow
from restate_node.application.kept_link import KeptLink
from restate_node.application.node import EmbeddedNode
from restate_node.node.linking.link_guest import LinkGuest
from restate_node.node.linking.port import WorkersPort
from restate_node.runtime.link.connection import PING_FRAME, LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import StreamBroken
from restate_node.runtime.simulated.hosts import Death, Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.tasks import TaskKind
from restate_node.types.link import JOIN, PING_S, SILENT_S_MAX, Joining, Offer
from restate_node.types.log.replication import ReplicationProperty
from tests.node.node_world import NodeWorld
from tests.waiting import until

NAMES = ("node-1", "node-2", "node-3")


@dataclass
class MemoryPipe:
    """Delivers to the other end in the next turn, as that end's process."""

    other: LinkConnection
    context: Context
    is_cut: bool = False
    """Bytes vanish, and so does the end of the connection."""
    is_closed: bool = False

    def write(self, data: bytes) -> None:
        self._deliver(self.other.data_received, data)

    def abort(self) -> None:
        self._deliver(self.other.connection_lost, None)
        self.is_closed = True

    def is_closing(self) -> bool:
        return self.is_closed

    def get_write_buffer_size(self) -> int:
        return 0

    def _deliver(self, receive: Callable[[Any], None], value: object) -> None:
        if not (self.is_cut or self.is_closed):
            asyncio.get_running_loop().call_soon(receive, value, context=self.context)


@dataclass
class MemoryDialer:
    """Dials the first of its nodes that runs."""

    world: WorkerWorld
    life: Incarnation
    nodes: tuple[str, ...]
    application: str
    token: str | None
    pipes: dict[LinkConnection, tuple[MemoryPipe, MemoryPipe]] = field(default_factory=dict)
    first_patience_s = patience_s = 60.0
    pause_s = 0.1

    async def join(self, owner: LinkOwner) -> tuple[LinkConnection, int]:
        for name in self.nodes:
            if name in self.world.ports and self.world.nodes[name].ready.value:
                link = await self._dial(name, owner)
                headers = [("authorization", f"Bearer {self.token}")] if self.token else []
                joining = Joining(__version__, self.application, self.life.host)
                try:
                    accepted(await ask(link, "POST", JOIN, headers, encoded(joining)))
                    return link, 0
                except (NotNow, StreamBroken):
                    link.close()
        raise NotNow("no node runs")

    async def watch(self, link: LinkConnection) -> None:
        while link.count_silence() * PING_S < SILENT_S_MAX:
            self.pipes[link][0].write(PING_FRAME)
            await asyncio.sleep(PING_S)
        link.close()

    def report_loss(self, reason: str | None) -> None:
        pass

    async def _dial(self, name: str, owner: LinkOwner) -> LinkConnection:
        async def accept() -> LinkConnection:
            return LinkGuest(self.world.ports[name], "10.0.0.1").link

        near, far = owner.new_link(), await self.world.run(name, accept())
        node = self.world.life_of(name)
        to_node = MemoryPipe(far, node.context.copy())
        to_worker = MemoryPipe(near, self.life.context.copy())
        near.attach(to_node)
        far.attach(to_worker)
        node.at_death(lambda _: to_worker.abort())
        self.life.at_death(lambda _: to_node.abort())
        self.pipes[near] = to_node, to_worker
        return near


@dataclass
class WorkerProcess:
    """One process of an application."""

    loop: SimLoop
    dialer: MemoryDialer
    link: KeptLink
    node: EmbeddedNode

    def run(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        return self.loop.spawn(self.dialer.life, work)

    async def stop(self) -> None:
        await self.run(self.link.leave())
        await self.run(self.link.close())

    def kill(self) -> None:
        self.loop.kill(self.dialer.life, Death.KILLED)

    def vanish(self) -> None:
        """Its machine loses its power."""
        for pipes in self.dialer.pipes.values():
            for pipe in pipes:
                pipe.is_cut = True
        self.kill()


class WorkerWorld(NodeWorld):
    """Nodes with a port for workers."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.ports: dict[str, WorkersPort] = {}
        self._process_count = 0

    async def cluster(self, count: int = 1, **changes: Any) -> None:
        """Start so many nodes, and wait until each leads a partition."""
        copies = ReplicationProperty.of_nodes(min(count, 2))
        for name in NAMES[:count]:
            self.start(
                name, default_num_partitions=2 * count, default_replication=copies, **changes
            )
        await self.ready(*NAMES[:count])
        for name in NAMES[:count]:
            await self.run(name, self._open_port(name))
        await until(lambda: all(map(self.leads, NAMES[:count])), 300)

    def life_of(self, name: str) -> Incarnation:
        return self._lives[name]

    def kill(self, name: str) -> None:
        del self.ports[name]
        super().kill(name)

    async def connect(
        self,
        app: Any,
        *nodes: str,
        name: str = "shop",
        version: str = "v1",
        slots: int | None = None,
        token: str | None = None,
    ) -> WorkerProcess:
        """Start a process. Raises EmbeddingError."""
        self._process_count += 1
        life = self.loop.boot(f"worker-{self._process_count}")
        dialer = MemoryDialer(self, life, nodes or NAMES, name, token)

        async def start() -> WorkerProcess:
            link = KeptLink(dialer, app and Handlers(app, Offer(version, slots)))
            ingress = LinkedIngress(link)
            node = EmbeddedNode(link, ingress, await sdk_client(ingress, app))
            await link.open()
            return WorkerProcess(self.loop, dialer, link, node)

        process = await self.loop.spawn(life, start())
        await asyncio.sleep(0.5)  # All nodes hear of it.
        return process

    async def _open_port(self, name: str) -> None:
        port = self.ports[name] = WorkersPort(self.nodes[name])
        port.node.tasks.spawn(TaskKind.INGRESS, "workers", port.run())


def run(story: Callable[[WorkerWorld], Awaitable[None]], seed: int = 1) -> None:
    WorkerWorld.tell(story, [seed])
