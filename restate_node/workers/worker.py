"""A worker, as the node with its connection knows it, and the exchanges that hold its slots."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from restate_node.runtime.services import EndpointAddress, Exchange, RequestHead
from restate_node.runtime.waiters import Waiters


class GiveWay(StrEnum):
    """Asks an attempt to suspend, which frees its slot. The values are notes of a relay."""

    IF_WAITING = "wanted"
    """Other attempts wait for the slot. Callers must not keep it from their callees."""
    NOW = "leaving"
    """The worker or its node stops. Running steps still end."""


class WorkerConnection(Protocol):
    """A link, or the tunnel of an SDK."""

    def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        """Begin a signed exchange. If the connection is lost, the exchange says so."""
        ...

    @property
    def owes_answer(self) -> bool:
        """Whether the newest request has no answer yet."""
        ...


class SlottedExchange:
    """An `Exchange` that holds a slot until it is released or aborted."""

    def __init__(self, inner: Exchange) -> None:
        self._inner = inner
        self.send, self.drained, self.finish = inner.send, inner.drained, inner.finish
        self.response, self.receive = inner.response, inner.receive
        self.give_way: GiveWay | None = None
        self.on_give_way: Callable[[], None] | None = None
        self.at_end: list[Callable[[], None]] = []

    @property
    def unsent_bytes(self) -> int:
        return self._inner.unsent_bytes

    def ask(self, give_way: GiveWay) -> None:
        """Pass the request to the attempt, unless it has got this one or a stronger one."""
        if self.give_way not in (give_way, GiveWay.NOW):
            self.give_way = give_way
            if self.on_give_way is not None:
                self.on_give_way()

    def release(self) -> None:
        self._inner.release()
        self._end()

    def abort(self) -> None:
        self._inner.abort()
        self._end()

    def _end(self) -> None:
        self.on_give_way = None
        while self.at_end:
            self.at_end.pop()()


@dataclass(frozen=True, slots=True)
class WorkerOrigin:
    """What operators want to know of a worker."""

    kind: str = "link"
    """`link` or `tunnel`."""
    name: str = ""
    """What it calls itself, such as its host and process id."""
    address: str = ""
    token: str | None = None
    """The name of its token."""
    since_ms: int = 0


@dataclass(eq=False, slots=True)
class Worker:
    """One connection. After a change of `slots` or `is_stalled`, call `LocalWorkers.offer`."""

    connection: WorkerConnection
    uri: str
    services: frozenset[str]
    slots: int | None
    """None: any number."""
    origin: WorkerOrigin = WorkerOrigin()
    taken: int = 0
    is_stalled: bool = False
    """It has left a request unanswered for a while, and gets no further ones until it answers."""
    is_in_pool: bool = False
    exchanges: dict[SlottedExchange, None] = field(default_factory=dict[SlottedExchange, None])
    ends: Waiters = field(default_factory=Waiters)

    @property
    def has_room(self) -> bool:
        return not self.is_stalled and (self.slots is None or self.taken < self.slots)

    @property
    def is_stuck(self) -> bool:
        """Whether it is stalled, or attempts that this node no longer has hold all its slots."""
        return self.is_stalled or (self.slots is not None and self.slots <= 0)

    @property
    def owes_answer(self) -> bool:
        return self.connection.owes_answer

    def ask_all(self, give_way: GiveWay) -> None:
        for exchange in list(self.exchanges):
            exchange.ask(give_way)

    async def drain(self) -> None:
        """Ask all attempts to suspend, and wait for their ends. Remove it from the pool first."""
        self.ask_all(GiveWay.NOW)
        while self.exchanges:
            await self.ends.wait()
