"""The processes of an application on simulated machines. Each has the product's
`ReconnectingClient`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from random import Random
from typing import Final

from restate_node.client.api.client import IngressClient
from restate_node.client.connection.reconnecting_client import ReconnectingClient
from restate_node.client.errors import EmbeddingError
from restate_node.client.steps.attempt_runner import HandlerConfig
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream
from restate_node.sim.workers.dialer import SimDialer
from restate_node.sim.workers.shop import Shop
from restate_node.sim.world import World
from restate_node.types.workers.link import CHECK_HEADER, INVOCATION_HEADER, LEASE, ServeRequest

APPLICATION: Final = "shop"
STOP_TIMEOUT_S: Final = 1.0
SLOTS: Final = (1, 1, 2, 3, None)


class ObservedClient(ReconnectingClient):
    """The product's client, which also tells K1 what its links carry."""

    def __init__(self, dialer: SimDialer, handlers: HandlerConfig | None) -> None:
        super().__init__(dialer, handlers)
        self._leased = defaultdict[LinkConnection, set[str]](set)
        """The invocations that have got a lease on each link. The process may have returned one
        already, while an attempt for it is on its way."""

    def _on_request(self, link: LinkConnection, stream: LinkStream) -> None:
        if stream.head[1] == LEASE:
            self._leased[link].add(dict(stream.head[2])[INVOCATION_HEADER])
        super()._on_request(link, stream)

    def attempts_without_lease(self, link: LinkConnection) -> set[str]:
        """The invocations with an open attempt on the link that never had a lease there."""
        heads = (dict(one.head[2]) for one in link.served.values() if one.head[0] == "POST")
        attempts = (one for one in heads if INVOCATION_HEADER in one and CHECK_HEADER not in one)
        return {one[INVOCATION_HEADER] for one in attempts} - self._leased[link]


class ShopProcess:
    """One simulated worker process, from start to end. Without a version, it only makes calls."""

    def __init__(
        self, world: World, host: str, shop: Shop, version: str | None, rng: Random
    ) -> None:
        self._loop = world.loop
        self._found: Callable[[str], None] = world.on_finding
        self.life = world.loop.boot(host)
        nodes = rng.sample(world.hosts, len(world.hosts))
        self._dialer = SimDialer(world.network, self.life, nodes, APPLICATION)
        self._steps = shop.steps
        process = shop.steps.add_process(self.life)
        self._offer = ServeRequest(version, rng.choice(SLOTS), STOP_TIMEOUT_S, process=process)
        handlers = version and HandlerConfig(shop.application(self._check_slots), self._offer)
        self._link = self.life.context.copy().run(ObservedClient, self._dialer, handlers or None)
        self.ingress = IngressClient(self._link, rng.randbytes)
        self.is_linked = False
        self._main = world.loop.spawn(self.life, self._live(), "main")

    async def stop(self) -> None:
        """Stop the process as SIGTERM does. Returns when the process has ended."""
        self._steps.stopping.add(self.life)
        self._main.cancel()
        await asyncio.wait([self._main])
        self._loop.kill(self.life)

    async def _live(self) -> None:
        try:
            await self._link.open()
            self.is_linked = True
            try:
                await asyncio.Event().wait()
            finally:
                await self._link.leave()
        except EmbeddingError as error:
            self._found(f"{self.life!r} has ended by itself: {error}")
        finally:
            await self._link.close()

    def _check_slots(self, running: int) -> None:
        """Check K1: the worker neither runs nor receives more attempts than it has slots.

        A surplus attempt would wait in the process unnoticed, so the attempts on its links are
        counted, too. An attempt for a lease is exempt: it needs no free concurrency slot.
        """
        sent = max(map(len, map(self._link.attempts_without_lease, self._dialer.pipes)), default=0)
        if (slots := self._offer.slots) is not None and max(running, sent) > slots:
            text = f"{self.life!r} has {slots} slots, runs {running} attempts, and has got {sent}"
            self._found(f"K1 violated: {text}")
