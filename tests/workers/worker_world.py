"""Whole nodes in virtual time, and workers with the real SDK, which dial them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Literal

from restate_node.client.api.client import IngressClient, sdk_client
from restate_node.client.api.node import EmbeddedNode
from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.sdk.python_sdk import set_up_services
from restate_node.client.steps.attempt_runner import HandlerConfig
from restate_node.node.worker_gateway.port import WorkersPort
from restate_node.roles.admin.discovery import DeploymentAddress
from restate_node.roles.admin.registry import Registration, SchemaRegistry
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.sim.workers.dialer import SimDialer, open_port
from restate_node.testing.asgi import AsgiService
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.workers.link import ServeRequest
from tests.node.node_world import NodeWorld
from tests.waiting import until

NAMES = ("node-1", "node-2", "node-3")


@dataclass
class WorkerProcess:
    """One process of an application."""

    loop: SimLoop
    life: Incarnation
    link: ReconnectingClient
    node: EmbeddedNode

    def run(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        return self.loop.spawn(self.life, work)

    async def stop(self) -> None:
        await self.run(self.link.leave())
        await self.run(self.link.close())

    def kill(self) -> None:
        self.loop.kill(self.life, CrashKind.KILLED)

    def vanish(self) -> None:
        """Its machine loses its power."""
        self.loop.kill(self.life, CrashKind.POWER_LOST)


class WorkerWorld(NodeWorld):
    """Nodes with a port for workers."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.ports: dict[str, WorkersPort] = {}
        self._process_count = 0
        self._options: dict[str, Any] = {}

    async def cluster(self, count: int = 1, **changes: Any) -> None:
        """Start so many nodes, and wait until each leads a partition."""
        copies = ReplicationProperty.of_nodes(min(count, 2))
        self._options = {
            "default_num_partitions": 2 * count,
            "default_replication": copies,
            **changes,
        }
        for name in NAMES[:count]:
            self.start(name, **self._options)
        await self.ready(*NAMES[:count])
        for name in NAMES[:count]:
            await self.run(name, self._open_port(name))
        await until(lambda: all(map(self.leads, NAMES[:count])), 300)

    async def restart(self, name: str, **changes: Any) -> None:
        """Start a killed node of the cluster again, or a further one."""
        self.start(name, **self._options, **changes)
        await self.ready(name)
        await self.run(name, self._open_port(name))

    def kill(self, name: str, kind: CrashKind = CrashKind.KILLED) -> None:
        del self.ports[name]
        super().kill(name, kind)

    def fail_disk(self, name: str, fault: Literal["full", "hung"], seconds: float) -> None:
        volume = self.volume(name)
        if fault == "hung":
            volume.stall(seconds)
        else:
            volume.capacity_bytes = 0
            self.loop.call_later(seconds, setattr, volume, "capacity_bytes", None)

    async def connect(
        self,
        app: Any,
        *nodes: str,
        name: str = "shop",
        version: str = "v1",
        slots: int | None = None,
        token: str | None = None,
        request_timeout_s: float | None = None,
        digest: str = "",
        settle_s: float = 0.5,
        **offer: Any,
    ) -> WorkerProcess:
        """Start a process, as `ClientConfig.opened` does. Raises EmbeddingError."""
        self._process_count += 1
        life = self.loop.boot(f"worker-{self._process_count}")
        life.keeps_order = True
        dialer = SimDialer(self.network, life, nodes or NAMES, name, token)

        async def start() -> WorkerProcess:
            link = ReconnectingClient(
                dialer,
                app
                and HandlerConfig(
                    app, ServeRequest(version, slots, digest=digest, process=life.host, **offer)
                ),
                request_timeout_s,
            )
            ingress = IngressClient(link, self.loop.streams.stream(life.host).randbytes)
            node = EmbeddedNode(link, ingress, await sdk_client(ingress, app))
            await link.open()
            try:
                await set_up_services(app, node)
            except BaseException:
                await link.close()
                raise
            return WorkerProcess(self.loop, life, link, node)

        process = await self.loop.spawn(life, start())
        await asyncio.sleep(settle_s)  # All nodes hear of it.
        return process

    async def serve_over_http(self, app: Any) -> None:
        """Start a service that the nodes call, and register it."""
        self._process_count += 1
        life, node = self.loop.boot(f"service-{self._process_count}"), self.nodes["node-1"]
        life.keeps_order = True
        self.services.serve(
            uri := f"http://{life.host}", AsgiService(app, self.loop, life, None, None)
        )
        registry = SchemaRegistry(
            node.cache, node.client, node.workers, node.clock, node.ports.stream()
        )
        wanted = Registration(address=DeploymentAddress(uri, False, {}))
        await self.run("node-1", registry.register(wanted))

    async def _open_port(self, name: str) -> None:
        self.ports[name] = open_port(self.nodes[name], self._lives[name], self.network)


def run(story: Callable[[WorkerWorld], Awaitable[None]], seed: int = 1) -> None:
    WorkerWorld.tell(story, [seed])
