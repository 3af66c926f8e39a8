"""The fabric between the workers of `worker_world`, over which replicas get their stores."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from tests.roles.worker.worker_world import Worker, World


class PeerFabric:
    """The part of `Fabric` that a replica uses. A request to a dead worker fails at once."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._requests: list[asyncio.Future[tuple[Any]]] = []

    async def call(
        self, node: PlainNodeId, request: msgspec.Struct, *_: object, **__: object
    ) -> Any:
        worker: Worker = self._world.workers[node - 1]
        if not worker.process.alive:
            raise RpcFailure(RpcCode.UNREACHABLE, f"{worker.host} is down")
        return await worker.ask(request)

    def submit(
        self, node: PlainNodeId, request: msgspec.Struct, reply: Callable[[Any], None], **_: object
    ) -> None:
        self._requests.append(asyncio.gather(self.call(node, request), return_exceptions=True))
        self._requests[-1].add_done_callback(lambda done: reply(done.result()[0]))

    def notify(self, node: PlainNodeId, message: msgspec.Struct) -> None:
        self.submit(node, message, lambda _: None)


def connect_peers(world: World) -> None:
    """Let the workers that boot from now on reach each other."""
    world.context_fields["fabric"] = PeerFabric(world)
