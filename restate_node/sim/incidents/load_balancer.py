"""A load balancer with HAProxy's defaults. Without a healthy node it refuses all calls."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from itertools import cycle
from typing import Final

from restate_node.node.node import Node
from restate_node.node.serving.ingress_api import cut_off
from restate_node.sim.restoring.site import NodeDied, Site

CHECK_SECONDS: Final = 2.0
"""The interval of health checks, and their timeout."""
FALL: Final = 3
RISE: Final = 2


class LoadBalancer:
    """Takes turns between the nodes that pass their health checks."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._turns = cycle(site.world.hosts)
        self._up = set(site.world.hosts)
        self.refusals: set[str] = set()
        """The reasons that failed health checks have given."""

    def next_host(self) -> str | None:
        """A node for the next call. One that refuses the connection is skipped."""
        machines = self._site.world.machines
        hosts = (next(self._turns) for _ in machines)
        return next((one for one in hosts if one in self._up and machines[one].life), None)

    async def run(self) -> None:
        """Check all nodes until cancelled."""
        await asyncio.gather(*map(self._follow, self._site.world.hosts))

    async def _follow(self, host: str) -> None:
        results = deque([True] * FALL, maxlen=FALL)
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            results.appendleft(await self._is_healthy(host))
            if not any(results):
                self._up.discard(host)
            elif all(results[index] for index in range(RISE)):
                self._up.add(host)

    async def _is_healthy(self, host: str) -> bool:
        async def check(node: Node) -> bool:
            if not node.ready.value:
                return False
            if (reason := cut_off(node)) is not None:
                self.refusals.add(reason)
            return reason is None

        with suppress(TimeoutError, NodeDied):
            async with asyncio.timeout(CHECK_SECONDS):
                return await self._site.ask(host, check)
        return False
