"""The connections to one address, shared by all exchanges with it.

    stream ─▶ a connection with room?  ─ yes ─▶ open there
                  │ no
                  ├─ enough being opened for those who wait? ─ no, and below the limit ─▶ open one
                  └─ wait in line until a slot, a connection or a failure is there ─▶ look again

A caller that needs a connection opens it in its own task: no task runs in the background. The line
holds a future for each waiting caller. A woken caller looks for room again; if it was cancelled, it
wakes the next one instead.

Only a few connections are opened at a time. A saturated service accepts them slowly, so it gets
more exchanges only slowly, and the others wait here.

A firewall or a failover can silence all open connections, while new ones work. So when a connection
receives nothing for seconds after a request, the pool *suspects* each connection that has received
nothing since that request. New exchanges avoid these connections. Running exchanges stay, because
the service may only be slow, and would otherwise repeat its steps.

Invariants
    1. At most `connections_max` connections, `waiting_exchanges_max` in line; one more is refused.
    2. If a connection cannot be opened, each caller that waited for it gets one error. They keep
       waiting if the service may only be slow: its other connections have had room meanwhile, or
       one is suspected and has not timed out yet.
    3. A slot is never lost: cancelled, failed, or served, the next in line is woken.

Driven by `transport`.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

from restate_node.runtime.meters import Meters
from restate_node.runtime.real.services.connector import connect
from restate_node.runtime.real.services.stream import (
    Peer,
    ServiceConnection,
    ServiceStream,
    ServiceTransportOptions,
)
from restate_node.runtime.services import (
    FailureCause,
    HttpVersion,
    RequestHead,
    ServiceUnreachable,
)
from restate_node.types.monitoring import metrics

FIRST_CONNECTIONS: Final = 64
"""How many connections to an address get `first_streams_max`. If all did, 16,400 calls would use
up the 1,024 open files that a service usually has, and its steps could open no file or socket."""
SLOTS_OPENING_MAX: Final = 256
"""The most slots for exchanges on all connections that are being opened."""
WOKEN_AT_ONCE_MAX: Final = 32
"""A new connection gets this many waiting callers in each turn of the loop."""


class ServicePool:
    """The connections to one address.

    The transport calls `stream`. Connections report their changes through `PoolCallbacks`.
    """

    def __init__(
        self,
        peer: Peer,
        options: ServiceTransportOptions,
        security: Callable[[], Awaitable[ssl.SSLContext]] | None,
        meters: Meters | None = None,
    ) -> None:
        self.peer = peer
        self.headers = options.additional_headers + peer.credentials
        """The headers that end each request to this address."""
        self.waiting_exchanges_max = options.waiting_exchanges_max
        self._options = options
        self._security = security
        self._connections: list[ServiceConnection] = []
        self._opening_count = 0
        self._line = OrderedDict[asyncio.Future[None], None]()
        http1 = peer.address.http_version is HttpVersion.HTTP_1_1
        self._capacity = 1 if http1 else options.first_streams_max or options.streams_max
        """The expected number of exchanges on the next connection. The last one had this many."""
        self._connections_max = (
            not http1 and options.http2_connections_max
        ) or options.connections_max
        self._exchange_count = 0
        self._closed = False
        self._silence_check: asyncio.TimerHandle | None = None
        self._counts = (meters or Meters()).counts

    @property
    def is_unused(self) -> bool:
        """Whether the pool has no connections and no waiting callers."""
        return not (self._connections or self._opening_count or self._line)

    @property
    def connections(self) -> tuple[ServiceConnection, ...]:
        """The open connections."""
        return tuple(self._connections)

    async def stream(self, head: RequestHead) -> ServiceStream:
        """Open an exchange on a connection with spare capacity, connecting or waiting if needed.

        Cancellation-safe. Raises ServiceUnreachable.
        """
        has_waited = False
        while True:
            if self._closed:
                raise self.peer.unreachable(FailureCause.CLOSED, "this node is stopping")
            for connection in reversed(self._connections):  # The newest most likely has room.
                if connection.room > 0:
                    # The next in line may find room here too: one wake-up each is enough.
                    stream = connection.open_stream(head)
                    self._exchange_count += 1
                    if self._silence_check is None:
                        self._check_silence_later()
                    if self._line and (connection.room > 0 or self._another_is_needed()):
                        self._wake_next()
                    return stream
            if self._another_is_needed():
                await self._open_connection()
            else:
                await self._wait_in_line(first=has_waited)
            has_waited = True

    def close(self, reason: str) -> None:
        """Abort all exchanges, and reject new ones."""
        self._closed = True
        if self._silence_check is not None:
            self._silence_check.cancel()
        for connection in list(self._connections):
            connection.close(reason)
        while self._line:
            self._wake_next()

    # ------------------------------------------------------------ PoolCallbacks

    def room_changed(self) -> None:
        if self._line:
            self._wake_next()

    def connection_closed(self, connection: ServiceConnection) -> None:
        if connection in self._connections:
            self._connections.remove(connection)
            self._counts[metrics.CONNECTIONS_CLOSED] += 1
            self._wake_next()

    # ------------------------------------------------------------ silent connections

    def _check_silence_later(self) -> None:
        wait_s = self._options.silence_ms_max / 1000
        self._silence_check = asyncio.get_running_loop().call_later(wait_s, self._check_silence)

    def _check_silence(self) -> None:
        """Mark connections as suspect if they received nothing since an overdue request began."""
        self._silence_check = None
        limit = asyncio.get_running_loop().time() - self._options.silence_ms_max / 1000
        asked = [at for one in self._connections if (at := one.unanswered_since) is not None]
        overdue = max((at for at in asked if at <= limit), default=-math.inf)
        for connection in self.connections:
            if connection.last_heard <= overdue:
                connection.suspect()
        if any(at > limit for at in asked):
            self._check_silence_later()

    # ------------------------------------------------------------ small parts

    def _another_is_needed(self) -> bool:
        count = len(self._connections) + self._opening_count
        # A caller that opens a connection takes a slot on it, too.
        seeking = len(self._line) + self._opening_count
        enough = self._opening_count * self._capacity
        has_room = count < self._connections_max and enough < SLOTS_OPENING_MAX
        return has_room and seeking >= enough

    async def _open_connection(self) -> None:
        self._opening_count += 1
        exchange_count, options = self._exchange_count, self._options
        is_first = len(self._connections) + self._opening_count <= FIRST_CONNECTIONS
        if is_first and options.first_streams_max is not None:
            options = replace(options, streams_max=options.first_streams_max)
        try:
            security = None if self._security is None else await self._security()
            connection = await connect(self.peer, options, self, security)
        except ServiceUnreachable as error:
            self._opening_count -= 1
            self._counts[metrics.CONNECTIONS_FAILED] += 1
            has_room = any(connection.room > 0 for connection in self._connections)
            is_serving = has_room or self._exchange_count > exchange_count
            may_be_blocked = any(connection.is_suspected for connection in self._connections)
            if (is_serving or may_be_blocked) and error.cause is FailureCause.TIMEOUT:
                return
            self._fail_line(error)
            raise
        except BaseException:
            self._opening_count -= 1
            self._wake_next()
            raise
        self._opening_count -= 1
        if self._closed:
            connection.close("this node is stopping")
            return
        self._capacity = max(1, connection.capacity)
        self._connections.append(connection)
        self._counts[metrics.CONNECTIONS_OPENED] += 1
        # If it holds fewer streams than expected, waiters need more connections.
        for _ in range(min(self._capacity, WOKEN_AT_ONCE_MAX)):
            self._wake_next()

    def _fail_line(self, error: ServiceUnreachable) -> None:
        """Fail all callers in line, unless another connection is being opened for them."""
        if self._opening_count:
            return
        for waiter in self._line:
            if not waiter.done():
                waiter.set_exception(self.peer.unreachable(error.cause, error.detail))
        self._line.clear()

    async def _wait_in_line(self, *, first: bool) -> None:
        if len(self._line) >= self.waiting_exchanges_max:
            detail = f"{len(self._line)} exchanges wait for a connection; try again later"
            raise self.peer.unreachable(FailureCause.OVERLOADED, detail)
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._line[waiter] = None
        self._line.move_to_end(waiter, last=not first)
        try:
            await waiter
        except asyncio.CancelledError:
            self._line.pop(waiter, None)
            if waiter.done() and not waiter.cancelled():
                # This caller was woken and cancelled in one turn: wake the next instead.
                self._wake_next()
            raise

    def _wake_next(self) -> None:
        while self._line:
            waiter, _ = self._line.popitem(last=False)
            if not waiter.done():
                waiter.set_result(None)
                return
