"""`current_node`: the node that this process has opened, for code that is not given one.

A handler gets the node that runs it. Other code gets the node that was opened last, if all open
nodes have one destination. The cluster of a test takes the place of them all.
"""

from __future__ import annotations

import asyncio
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

from restate_node.client.api.node import EmbeddedNode
from restate_node.client.errors import ConfigurationError
from restate_node.client.streams.transports import TRANSPORT

Result = TypeVar("Result")

NONE_OPEN: Final = (
    "this process has not opened a node: first call restate_node.embedded(…).start(), or "
    "restate_node.connect(…).start()"
)
WOULD_BLOCK: Final = (
    "this call would block the event loop of its own node: await its async form, such as adelay"
)


class OpenNode(ABC):
    """The interface of the node that `current_node` returns. Any thread and any loop may use it."""

    is_virtual: bool = False
    """Whether it is the cluster of a test in virtual time."""

    @abstractmethod
    def run(
        self, call: Callable[[EmbeddedNode], Awaitable[Result]], *, needs_handlers: bool = False
    ) -> Result:
        """Make a call on the event loop of the node, and block until it returns.

        Args:
            call: Gets the async form of the node.
            needs_handlers: Whether the call waits for a handler. The master of a web server then
                has to run the handlers.

        Raises:
            ConfigurationError: The caller runs on that event loop.
        """

    @abstractmethod
    async def arun(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        """Run `call` on the node's event loop, and await its result without blocking the caller's
        loop.
        """

    def time(self) -> float:
        """The current time in seconds since 1970. In a test, it may be virtual time."""
        return time.time()


class LoopNode(OpenNode):
    """The `OpenNode` for a node that runs on an event loop."""

    def __init__(self, node: EmbeddedNode, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        self.pid = os.getpid()

    def run(
        self, call: Callable[[EmbeddedNode], Awaitable[Result]], *, needs_handlers: bool = False
    ) -> Result:
        if self.is_on_loop():
            raise ConfigurationError(WOULD_BLOCK)
        result = asyncio.run_coroutine_threadsafe(self._make(call), self._loop)
        try:
            return result.result()
        finally:
            result.cancel()

    async def arun(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        if self.is_on_loop():
            return await call(self._node)
        result = asyncio.run_coroutine_threadsafe(self._make(call), self._loop)
        return await asyncio.wrap_future(result)

    def is_on_loop(self) -> bool:
        with suppress(RuntimeError):
            return asyncio.get_running_loop() is self._loop
        return False

    async def _make(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        return await call(self._node)


blocking_nodes: Final[dict[OpenNode, object]] = {}
"""The open blocking nodes, with their destinations. They also work in a fork, and before they have
a link."""
test_clusters: Final[list[OpenNode]] = []
_linked: Final[dict[object, tuple[LoopNode, object]]] = {}
"""The nodes that are open on an event loop, with their destinations, by link."""


def current_node() -> OpenNode:
    """The node that this process has opened with `embedded` or `connect`. Within a handler or a
    step, it is the node that runs the handler. Under the test fixture, it is the test's cluster.

    Raises:
        ConfigurationError: No node is open, or the nodes of several clusters are.
    """
    if test_clusters:
        return test_clusters[-1]
    linked = {link: one for link, one in _linked.copy().items() if one[0].pid == os.getpid()}
    if (own := linked.get(TRANSPORT.get(None))) is not None:
        return own[0]
    found = dict[OpenNode, object](linked.values())
    found |= blocking_nodes
    if not found:
        raise ConfigurationError(NONE_OPEN)
    latest = next(reversed(found))
    if any(destination != found[latest] for destination in found.values()):
        raise ConfigurationError("this process has opened several nodes: close all but one")
    return latest


@contextmanager
def offered(link: object, node: EmbeddedNode, destination: object) -> Generator[None]:
    """Let `current_node` find a node of the running loop."""
    _linked[link] = LoopNode(node, asyncio.get_running_loop()), destination
    try:
        yield
    finally:
        del _linked[link]
