"""How a process reaches a cluster: it dials the workers' port of any of its nodes.

    all addresses of all names, shuffled ─▶ TCP ─▶ TLS ─▶ `MAGIC` ─▶ `JOIN` with the token

It resolves all names at once, so a slow one delays no other. It reads the files of the token and of
the authorities for each join, and sends a renewed token on the open link.
"""

from __future__ import annotations

import asyncio
import os
import random
import socket
import ssl
import threading
from collections.abc import Callable, Collection
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from restate_node import __version__
from restate_node.application.cluster_access import ClusterAccess, NodeAddress
from restate_node.application.dialer import LinkOwner, accepted, encoded
from restate_node.application.errors import EmbeddingError, NotNow
from restate_node.application.node_log import logger
from restate_node.application.socket_pipe import SocketPipe
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import StreamBroken
from restate_node.runtime.real.resolver import AddressInfo, getaddrinfo
from restate_node.types.workers.link import JOIN, MAGIC, PING_S, REDIAL_S, TOKEN, Joining

RESOLUTION_DELAY_S: Final = 0.05
RESOLVE_S_MAX: Final = 3.0
"""The lookup goes on after that, and the next join gets its result."""
CONNECT_S_MAX: Final = 3.0
JOIN_S_MAX: Final = 5.0
TICK_S: Final = 1.0

Result = TypeVar("Result")


class ClusterDialer:
    """The `Dialer` of one process, for a cluster."""

    first_patience_s = 15.0
    """Nodes that start together with their workers are ready by then."""
    patience_s = 60.0
    takes_attempts_back = True

    def __init__(self, access: ClusterAccess, application: str) -> None:
        self._access = access
        self._application = application
        self._random = random.SystemRandom()
        self._sent: str | None = None
        """The header with the token, as the node has last got it."""

    @property
    def pause_s(self) -> float:
        return self._random.uniform(0.2, 1.0)

    async def join(self, owner: LinkOwner) -> tuple[LinkConnection, int]:
        """See `Dialer`. One node's refusal is not final: a new token may not have reached all."""
        self._sent, problems = self._access.authorization(), list[Exception]()
        lookups = {asyncio.create_task(_resolve(one)): one for one in self._access.addresses}
        try:
            while lookups:
                lookup = await self._any_finished(lookups)
                address = lookups.pop(lookup)
                if isinstance(resolved := lookup.result(), NotNow):
                    problems.append(resolved)
                    continue
                for target in self._shuffled(resolved):
                    try:
                        return await self._join_at(address, target, owner.new_link()), 0
                    except (NotNow, EmbeddingError) as problem:
                        problems.append(problem)
        finally:
            for lookup in lookups:
                lookup.cancel()
        raise max(problems, key=lambda problem: isinstance(problem, EmbeddingError))

    async def watch(self, link: LinkConnection) -> None:
        """See `Dialer`."""
        while link.count_silence() < REDIAL_S:
            await asyncio.sleep(TICK_S)
            with suppress(EmbeddingError, StreamBroken, TimeoutError):  # The file may be half new.
                if (token := self._access.authorization()) not in (self._sent, None):
                    await self._renew(link, str(token))
        link.close()

    def report_loss(self, reason: str | None) -> None:
        """See `Dialer`."""
        if reason is None:
            logger.warning("the link to the cluster is lost, and is opened again")
        else:
            logger.warning("%s", reason)

    def report_return(self) -> None:
        """See `Dialer`. A log that shows the loss MUST show this, too."""
        logger.warning("the link to the cluster is open again")

    def _shuffled(self, items: tuple[Result, ...]) -> list[Result]:
        return self._random.sample(items, len(items))

    async def _any_finished(self, tasks: Collection[asyncio.Task[Result]]) -> asyncio.Task[Result]:
        """A random one of the fast ones: the very first would lead all workers to one node."""
        done, _ = await asyncio.wait(tasks, timeout=RESOLUTION_DELAY_S)
        if not done:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return self._random.choice(list(done))

    async def _renew(self, link: LinkConnection, token: str) -> None:
        """A token that the node refuses is sent again: the node may not know it yet."""
        async with asyncio.timeout(TICK_S):
            if (await ask(link, "POST", TOKEN, [("authorization", token)])).status == 200:
                self._sent = token

    async def _join_at(
        self, address: NodeAddress, target: tuple[Any, ...], link: LinkConnection
    ) -> LinkConnection:
        connected = await _in_thread(partial(_connect, address, target, self._access))
        pipe = SocketPipe(connected, link)
        pipe.write(MAGIC)
        headers = [] if self._sent is None else [("authorization", self._sent)]
        joining = Joining(__version__, self._application, socket.gethostname(), os.getpid())
        try:
            async with asyncio.timeout(JOIN_S_MAX):
                accepted(await ask(link, "POST", JOIN, headers, encoded(joining)))
        except BaseException as error:
            link.close()
            raise _explained(error, address, link) from None
        pipe.ping_each(PING_S)
        return link


def _explained(error: BaseException, address: NodeAddress, link: LinkConnection) -> BaseException:
    """The error of a join, with the address and the remedy."""
    check = "check that this is the workers.bind-port of a node with 0.5.0 or newer"
    if not address.has_tls:
        check += ", and write https:// if it has TLS"
    if link.is_foreign:
        return EmbeddingError(f"{address} answers in another protocol: {check}")
    if isinstance(error, StreamBroken | TimeoutError):
        return NotNow(f"{address} does not answer the join: if its node is not stopping, {check}")
    if isinstance(error, NotNow | EmbeddingError):
        return type(error)(f"{address} refuses this process: {error}")
    return error


async def _resolve(address: NodeAddress) -> tuple[AddressInfo, ...] | NotNow:
    try:
        async with asyncio.timeout(RESOLVE_S_MAX):
            return tuple(await getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM))
    except TimeoutError:
        return NotNow(f"the DNS lookup for {address} has timed out: check the name server")
    except (OSError, UnicodeError) as error:
        return NotNow(f"the name of {address} is not known ({error}): correct it")


def _connect(address: NodeAddress, target: tuple[Any, ...], access: ClusterAccess) -> socket.socket:
    """Blocks. Raises NotNow, EmbeddingError."""
    family, kind, protocol, _, numeric = target
    context = access.tls_context() if address.has_tls else None
    try:
        with socket.socket(family, kind, protocol) as plain:
            plain.settimeout(CONNECT_S_MAX)
            plain.connect(numeric)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if context is None:
                return plain.dup()
            return context.wrap_socket(plain, server_hostname=address.host)
    except ssl.SSLCertVerificationError as error:
        raise EmbeddingError(
            f"the certificate of {address} is not trusted ({error.verify_message}): use a name "
            "that it has, and give its authority as ca_file="
        ) from None
    except OSError as error:
        if isinstance(error, ssl.SSLError) and error.reason == "WRONG_VERSION_NUMBER":
            text = f"{address} does not use TLS: write http://, or set workers.tls-mode at the node"
            raise EmbeddingError(text) from None
        raise NotNow(
            f"cannot reach {address} ({error.strerror or error}): check that a node runs there, "
            "with workers.bind-port, and with tokens if it is on another machine"
        ) from None


async def _in_thread(work: Callable[[], Result]) -> Result:
    """Run it in a thread of its own: steps may fill the loop's pool, and Python may close it."""
    result = Future[Result]()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(work())
            except Exception as error:
                result.set_exception(error)

    threading.Thread(target=run, name="restate_node dials", daemon=True).start()
    return await asyncio.wrap_future(result)
