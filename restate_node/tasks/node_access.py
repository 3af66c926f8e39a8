"""Finds the node of this process, and makes the calls of `node_calls` on its loop.

The process of a job has no node. It passes each call to its worker.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Protocol, TypeAlias, TypeVar

from restate_node.embedding import ConfigurationError, EmbeddedNode, OpenNode, current_node

Result = TypeVar("Result")
NodeCall: TypeAlias = Callable[[EmbeddedNode], Awaitable[Result]]
"""A function of `node_calls`, as a `partial` with all its other arguments."""


class Relay(Protocol):
    """A callback that forwards a call to the node through another process."""

    def __call__(self, call: NodeCall[Result], /) -> Result: ...


@dataclass(slots=True)
class NodeAccess:
    """How this process reaches a node that it has not opened."""

    relay: Relay | None = None
    """Set in the process of a job."""
    opener: Callable[[], None] | None = None
    """Opens the node that Django's settings name."""
    openings: dict[int, Future[None]] = field(default_factory=dict[int, Future[None]])
    """The attempt of `open_once` that is under way, by process id: a fork has its own."""


ACCESS: Final = NodeAccess()


def ask(call: NodeCall[Result], *, needs_handlers: bool = False) -> Result:
    """Make the call, and block until it returns. See `OpenNode.run`."""
    if ACCESS.relay is not None:
        return ACCESS.relay(call)
    if ACCESS.opener is not None and _lacks_node():
        ACCESS.opener()
    return current_node().run(call, needs_handlers=needs_handlers)


async def aask(call: NodeCall[Result]) -> Result:
    """Make a call to this process's node, without blocking the caller's event loop."""
    if ACCESS.relay is not None:
        return await asyncio.to_thread(ask, call)
    if ACCESS.opener is not None and _lacks_node():
        await asyncio.to_thread(ACCESS.opener)
    return await current_node().arun(call)


def open_once(start: Callable[[], object]) -> None:
    """Open a node with `start`, unless this process has one. Threads that call at the same time
    share one attempt and its error, so none queues behind the others.
    """
    if not _lacks_node():
        return
    own = Future[None]()
    if (attempt := ACCESS.openings.setdefault(os.getpid(), own)) is own:
        try:
            if opened_node() is None:  # Otherwise another thread has just opened it.
                start()
            own.set_result(None)
        except BaseException as error:
            own.set_exception(error)
        finally:
            del ACCESS.openings[os.getpid()]
    attempt.result()


def _lacks_node() -> bool:
    """Whether this process has neither a relay nor a node whose opening has succeeded."""
    return ACCESS.relay is None and (opened_node() is None or os.getpid() in ACCESS.openings)


def opened_node() -> OpenNode | None:
    """The node that this process has opened. A service over HTTP has none."""
    with suppress(ConfigurationError):
        return current_node()
    return None


def now_s() -> float:
    """Seconds since 1970, in virtual time under the test fixture."""
    return time.time() if (node := opened_node()) is None else node.time()


def is_virtual() -> bool:
    """Whether jobs run under the test fixture, in virtual time."""
    return (node := opened_node()) is not None and node.is_virtual
