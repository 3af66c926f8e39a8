"""Finds the node of this process, and makes the calls of `node_calls` on its loop.

The process of a job has no node. It passes each call to its worker.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import ClassVar, Protocol, TypeAlias, TypeVar

from restate_node.embedding import ConfigurationError, EmbeddedNode, OpenNode, current_node

Result = TypeVar("Result")
NodeCall: TypeAlias = Callable[[EmbeddedNode], Awaitable[Result]]
"""A function of `node_calls`, as a `partial` with all its other arguments."""


class Relay(Protocol):
    """Makes a call in another process."""

    def __call__(self, call: NodeCall[Result], /) -> Result: ...


class NodeAccess:
    """How this process reaches a node that it has not opened."""

    relay: ClassVar[Relay | None] = None
    """Set in the process of a job."""


def ask(call: NodeCall[Result], *, needs_handlers: bool = False) -> Result:
    """Make the call, and block until it returns. See `OpenNode.run`."""
    if NodeAccess.relay is not None:
        return NodeAccess.relay(call)
    return current_node().run(call, needs_handlers=needs_handlers)


async def aask(call: NodeCall[Result]) -> Result:
    """As `ask`, without blocking the caller's loop."""
    if NodeAccess.relay is not None:
        return await asyncio.to_thread(ask, call)
    return await current_node().arun(call)


def open_node() -> OpenNode | None:
    """The node that this process has opened. A service over HTTP has none."""
    with suppress(ConfigurationError):
        return current_node()
    return None


def now_s() -> float:
    """Seconds since 1970, in virtual time under the test fixture."""
    return time.time() if (node := open_node()) is None else node.time()


def is_virtual() -> bool:
    """Whether jobs run under the test fixture, in virtual time."""
    return (node := open_node()) is not None and node.is_virtual
