"""What the connections of a simulated network share: time, randomness, links, and a trace.

Timers of the network belong to the world, and callbacks that enter a process run in its context.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextvars import Context

from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.links import LinkTable, NetworkOptions
from restate_node.runtime.simulated.trace import Tracer


class NetworkContext:
    """The time, randomness, links and trace that all connections of one network share."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        randomness: random.Random,
        options: NetworkOptions,
        tracer: Tracer | None,
    ) -> None:
        self.randomness = randomness
        self.options = options
        self.links = LinkTable(options.link)
        self._loop = loop
        self._tracer = tracer
        self._world = Context()

    def now(self) -> float:
        return self._loop.time()

    def at(self, when: float, callback: Callable[[], None]) -> None:
        """Run a callback at the time `when`, outside of any simulated process."""
        self._loop.call_at(when, callback, context=self._world)

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run a callback of the network itself after this many seconds."""
        self.at(self.now() + seconds, callback)

    def soon(
        self,
        callback: Callable[..., None],
        incarnation: Incarnation | None = None,
        *arguments: str,
    ) -> None:
        """Schedule a callback soon, in the given simulated process or else outside of any."""
        context = self._world if incarnation is None else incarnation.context
        self._loop.call_soon(callback, *arguments, context=context)

    def chance(self, probability: float) -> bool:
        return probability > 0 and self.randomness.random() < probability

    def retransmit_seconds(self) -> float:
        """How long TCP waits before it sends a lost segment again."""
        options = self.options
        return self.randomness.uniform(
            options.retransmit_seconds_min, options.retransmit_seconds_max
        )

    def trace(self, text: str) -> None:
        if self._tracer is not None:
            self._tracer(f"network {text}")
