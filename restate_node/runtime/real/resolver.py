"""Resolves host names, so that a slow name delays only those who ask for it.

The system's `getaddrinfo` blocks, and cannot be cancelled. Event loops run it on a small pool of
threads, which the retries for one unanswered name soon fill. Here each lookup has its own thread,
and equal lookups share one. The end of the process waits for no lookup.

Only a slow answer is kept, for as long as it took: its callers may have timed out, and their
retries would time out again.

Nodes, workers and tools call it from any loop, so it MUST need only the standard library.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

LOOKUPS_MAX: Final = 1024
SLOW_S: Final = 1.0
FIRST_TURN_S: Final = 0.5
"""For one of several addresses. It doubles, so that a slow connection succeeds, too."""

AddressInfo: TypeAlias = tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]
_Query: TypeAlias = tuple[bytes | str | None, bytes | str | int | None, int, int, int, int]
Connection = TypeVar("Connection")

_lookups: dict[_Query, Future[list[AddressInfo]]] = {}
"""Those that have a thread. Each access is one atomic operation."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_lookups.clear)  # The child lacks their threads.


async def getaddrinfo(
    host: bytes | str | None,
    port: bytes | str | int | None,
    *,
    family: int = 0,
    type: int = 0,
    proto: int = 0,
    flags: int = 0,
) -> list[AddressInfo]:
    """Like the method of an event loop. Raises OSError, UnicodeError."""
    query = host, port, family, type, proto, flags
    if isinstance(host, str) and _is_ip_address(host):
        return list(socket.getaddrinfo(*query))
    return list(await asyncio.wrap_future(_lookup(query)))


def use_resolver(loop: asyncio.AbstractEventLoop) -> None:
    """Make libraries on a loop of ours resolve names here."""
    loop.getaddrinfo = getaddrinfo


async def connect_to_host(
    host: str, port: int, connect: Callable[[str, int], Awaitable[Connection]]
) -> Connection:
    """Call `connect` with each IP address of the host, until one accepts. Raises UnicodeError, or
    an OSError with the reasons of all.

    A silent address goes to the end of the queue, because a firewall may drop all of IPv6. The
    caller limits the total time.
    """
    errors: list[OSError] = []
    untried = deque(await getaddrinfo(host, port, type=socket.SOCK_STREAM))
    turn_s = FIRST_TURN_S
    while untried:
        info = untried.popleft()
        # This keeps the zone of a link-local address.
        ip, _ = socket.getnameinfo(info[-1], socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)
        turn = asyncio.timeout(turn_s if untried else None)
        try:
            async with turn:
                return await connect(ip, port)
        except ssl.SSLError:
            raise
        except OSError as error:
            if turn.expired():
                untried.append(info)
                turn_s *= 2
            else:
                errors.append(error)
    reasons = dict.fromkeys(map(str, errors))
    raise errors[0] if len(reasons) == 1 else OSError(", ".join(reasons))


async def open_connection(
    host: str, port: int, tls: ssl.SSLContext | bool = False
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Like `asyncio.open_connection`."""
    name = host if tls else None
    connect = partial(asyncio.open_connection, ssl=tls or None, server_hostname=name)
    return await connect_to_host(host, port, connect)


def _is_ip_address(host: str) -> bool:
    with suppress(OSError, ValueError):
        return bool(socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host))
    return False


def _lookup(query: _Query) -> Future[list[AddressInfo]]:
    if len(_lookups) >= LOOKUPS_MAX and query not in _lookups:
        raise socket.gaierror(socket.EAI_AGAIN, f"{LOOKUPS_MAX} DNS lookups have no answer yet")
    new = Future[list[AddressInfo]]()
    new.set_running_or_notify_cancel()  # A caller's timeout must not cancel it for the others.
    lookup = _lookups.setdefault(query, new)
    if lookup is new:
        try:
            threading.Thread(target=_run, args=(query,), name="resolver", daemon=True).start()
        except RuntimeError as error:
            _lookups.pop(query).set_exception(socket.gaierror(socket.EAI_AGAIN, str(error)))
    return lookup


def _run(query: _Query) -> None:
    began_s = time.monotonic()
    try:
        found = socket.getaddrinfo(*query)
    except Exception as error:
        _lookups.pop(query).set_exception(error)
        return
    if (took_s := time.monotonic() - began_s) < SLOW_S:
        _lookups.pop(query).set_result(list(found))
    else:
        _lookups[query].set_result(list(found))
        time.sleep(took_s)
        del _lookups[query]
