"""How a process reaches a cluster: it dials the workers' port of any of its nodes.

    all addresses of all names, shuffled ─▶ `happy_eyeballs` ─▶ `cluster_sockets` ─▶ `JOIN`

It resolves all names at once, so a slow one delays no other. It reads the files of the token and of
the CAs for each join, and sends a renewed token on the open link.
"""

from __future__ import annotations

import asyncio
import os
import random
import socket
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, TypeVar

from restate_node.client.connection.cluster_sockets import (
    Route,
    direct_route,
    open_socket,
    proxy_route,
    unanswered,
)
from restate_node.client.connection.connect_options import ConnectOptions, NodeAddress
from restate_node.client.connection.dialer import DialerCallbacks, accepted, encoded
from restate_node.client.connection.happy_eyeballs import Dials, first_link
from restate_node.client.connection.socket_pipe import SocketPipe
from restate_node.client.errors import EmbeddingError, TransientConnectError
from restate_node.client.host.log_forwarding import logger
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import StreamBroken
from restate_node.runtime.real.resolver import AddressInfo, getaddrinfo
from restate_node.types.backoff import Backoff
from restate_node.types.workers.link import JOIN, LEASE_S, PING_S, REDIAL_S, TOKEN, JoinRequest
from restate_node.version import __version__

RESOLUTION_DELAY_S: Final = 0.05
RESOLVE_S_MAX: Final = 3.0
"""How long a join waits for a DNS lookup. The lookup goes on, and the next join gets its result."""
JOIN_S_MAX: Final = 5.0
TICK_S: Final = 1.0
BACKOFF: Final = Backoff(0.3, 2.0, factor=1.1)
"""The backoff between joins. Its longest pause still lets a worker reach a restarted node within
its lease."""

Result = TypeVar("Result")


class ClusterDialer:
    """The `Dialer` of one process, for a cluster."""

    connect_timeout_s = 15.0
    """How long the first join is retried. Nodes that start together with their workers are ready by
    then."""
    reconnect_timeout_s = 60.0
    takes_attempts_back = True

    def __init__(self, access: ConnectOptions, application: str) -> None:
        self._access = access
        self._application = application
        self._random = random.SystemRandom()
        self._is_patient = self.connect_timeout_s == inf
        """Whether a refused WebSocket upgrade counts as an outage. It always does after the first
        join. See `open_socket`."""
        self._failures = 0
        self._refusals: dict[tuple[NodeAddress, bool], tuple[float, str]] = {}
        """Until when each address is not dialled, through the proxy or directly, and why."""
        self._lease_end_s = -inf
        """When this process's leases expire. Until then a dial may save running steps, so
        `Retry-After` is ignored."""
        self._uses_proxy = True
        """Whether the next join tries the proxy first. `HTTPS_PROXY` may be meant only for other
        hosts."""
        self._sent: str | None = None
        """The authorization header that was last sent to the node."""

    @property
    def pause_s(self) -> float:
        return BACKOFF.pause_s(self._failures, self._random)

    async def join(self, owner: DialerCallbacks) -> tuple[LinkConnection, int]:
        """Connect to any node of the cluster, and join it.

        One node's refusal is not final, because a new token may not have reached all nodes.
        """
        self._sent = self._access.authorization()
        problems: list[Exception] = []
        for uses_proxy in (self._uses_proxy, not self._uses_proxy):
            dials = self._proxy_dials(owner) if uses_proxy else self._direct_dials(owner, problems)
            if (link := await first_link(dials, problems)) is not None:
                self._uses_proxy = uses_proxy
                self._is_patient = True
                self._failures = 0
                return link, 0
        self._failures += 1
        raise max(problems, key=lambda problem: isinstance(problem, EmbeddingError))

    async def _proxy_dials(self, owner: DialerCallbacks) -> Dials:
        for address in self._shuffled(self._access.addresses):
            if (route := proxy_route(address)) is not None:
                yield partial(self._join_at, address, route, owner, uses_proxy=True)

    async def _direct_dials(self, owner: DialerCallbacks, problems: list[Exception]) -> Dials:
        lookups = {asyncio.create_task(_resolve(one)): one for one in self._access.addresses}
        try:
            while lookups:
                lookup = await self._any_finished(lookups)
                address = lookups.pop(lookup)
                if isinstance(resolved := lookup.result(), TransientConnectError):
                    problems.append(resolved)
                    continue
                for target in self._shuffled(resolved):
                    yield partial(self._join_at, address, direct_route(target), owner)
        finally:
            for lookup in lookups:
                lookup.cancel()

    async def watch(self, link: LinkConnection) -> None:
        """Implements `Dialer.watch`."""
        while link.count_silence() < REDIAL_S:
            await asyncio.sleep(TICK_S)
            with suppress(EmbeddingError, StreamBroken, TimeoutError):  # The file may be half new.
                if (token := self._access.authorization()) not in (self._sent, None):
                    await self._renew(link, str(token))
        link.close()

    def report_loss(self, reason: str | None) -> None:
        """Implements `Dialer.report_loss`."""
        if reason is None:
            self._lease_end_s = asyncio.get_running_loop().time() + LEASE_S
            logger.warning("the link to the cluster is lost, and is opened again")
        else:
            logger.warning("%s", reason)

    def report_return(self) -> None:
        """Log that the link is back. A log that shows the loss MUST show this, too."""
        logger.warning("the link to the cluster is open again")

    def _shuffled(self, items: Sequence[Result]) -> list[Result]:
        return self._random.sample(items, len(items))

    async def _any_finished(self, tasks: Collection[asyncio.Task[Result]]) -> asyncio.Task[Result]:
        """Wait briefly for the name lookups, and pick one of the finished ones at random.

        Always taking the fastest lookup would send all workers to the same node.
        """
        done, _ = await asyncio.wait(tasks, timeout=RESOLUTION_DELAY_S)
        if not done:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return self._random.choice(list(done))

    async def _renew(self, link: LinkConnection, token: str) -> None:
        """Send a renewed token on the link.

        A refused token is sent again later, because the node may not know it yet.
        """
        async with asyncio.timeout(TICK_S):
            if (await ask(link, "POST", TOKEN, [("authorization", token)])).status == 200:
                self._sent = token

    async def _join_at(
        self,
        address: NodeAddress,
        route: Route,
        owner: DialerCallbacks,
        *,
        uses_proxy: bool = False,
    ) -> LinkConnection:
        now_s, is_patient = asyncio.get_running_loop().time, self._is_patient
        until_s, reason = self._refusals.get((address, uses_proxy), (-inf, ""))
        if now_s() < until_s:
            raise TransientConnectError(reason)
        try:
            connected, websocket = await _in_thread(
                partial(open_socket, address, route, self._access, is_patient=is_patient),
                discard=lambda opened: opened[0].close(),
            )
        except TransientConnectError as error:
            if error.retry_after_s and now_s() > self._lease_end_s:
                self._refusals[address, uses_proxy] = now_s() + error.retry_after_s, str(error)
            raise
        link = owner.new_link()
        pipe = SocketPipe(connected, link, websocket)
        headers = [] if self._sent is None else [("authorization", self._sent)]
        joining = JoinRequest(__version__, self._application, socket.gethostname(), os.getpid())
        try:
            async with asyncio.timeout(JOIN_S_MAX):
                accepted(await ask(link, "POST", JOIN, headers, encoded(joining)))
        except BaseException as error:
            link.close()
            raise _explained(error, address) from None
        pipe.ping_each(PING_S)
        return link


def _explained(error: BaseException, address: NodeAddress) -> BaseException:
    """Add the node's address and a remedy to the error of a failed join."""
    if isinstance(error, StreamBroken | TimeoutError):
        return unanswered(address)
    if isinstance(error, TransientConnectError | EmbeddingError):
        return type(error)(f"{address} refuses this process: {error}")
    return error


async def _resolve(address: NodeAddress) -> list[AddressInfo] | TransientConnectError:
    try:
        async with asyncio.timeout(RESOLVE_S_MAX):
            return await getaddrinfo(
                address.host, address.port, type=socket.SOCK_STREAM, verifies_peer=address.has_tls
            )
    except TimeoutError:
        return TransientConnectError(
            f"the DNS lookup for {address} has timed out: check the name server"
        )
    except (OSError, UnicodeError) as error:
        return TransientConnectError(f"the name of {address} is not known ({error}): correct it")


async def _in_thread(work: Callable[[], Result], discard: Callable[[Result], None]) -> Result:
    """Run blocking work in a new thread, and return its result.

    The loop's pool is not used, because steps may fill it and Python may close it. If the result
    arrives after a cancellation, it is passed to `discard`.
    """
    result = Future[Result]()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(work())
            except Exception as error:
                result.set_exception(error)

    threading.Thread(target=run, name="restate_node dials", daemon=True).start()
    try:
        return await asyncio.wrap_future(result)
    except asyncio.CancelledError:
        if not result.cancel():
            result.add_done_callback(lambda late: late.exception() or discard(late.result()))
        raise
