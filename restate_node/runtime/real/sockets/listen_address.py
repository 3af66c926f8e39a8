"""Addresses that a node listens on, and the error when it cannot.

`::` means all addresses of both families. Each family has its own socket, so a client of IPv4 never
appears as `::ffff:a.b.c.d`, and a family that the machine lacks is left out.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any, Final

BOTH_FAMILIES: Final = "::"
_NOT_HERE: Final = (errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EADDRNOTAVAIL)
_ATTEMPTS_MAX: Final = 16
"""How often a bind is tried: a port that the system chooses for one family may be in use in the
other."""


class BindError(Exception):
    """The node cannot listen on this address. The message is one line that says what to change."""


def loopback_host() -> str:
    """127.0.0.1, unless this machine has only IPv6."""
    for host in ("127.0.0.1", "::1"):
        with suppress(BindError):
            ListenAddress(host, 0).check_free()
            return host
    return "127.0.0.1"


def free_port(host: str = "") -> int:
    """A free port that the system gives to no other socket for about a minute.

    The system may choose a released port again at once, even for the next call of this function.
    So this leaves a closed connection on the port (TIME_WAIT). A listener can still bind it.
    """
    reachable = host or loopback_host()
    with ExitStack() as stack:
        servers = list(map(stack.enter_context, ListenAddress(host or BOTH_FAMILIES, 0).bind()))
        server = servers[-1 if ":" in reachable else 0]
        server.listen()
        port = server.getsockname()[1]
        with socket.create_connection((reachable, port)):
            server.accept()[0].close()
        return port


@dataclass(frozen=True, slots=True)
class ListenAddress:
    """A TCP address to bind. Port 0 lets the system choose."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def check_free(self) -> None:
        """Check that the address is free, by binding and releasing it. Raises BindError."""
        for bound in self.bind():
            bound.close()

    def bind(self) -> list[socket.socket]:
        """Bind a socket for each IP address of the host, all on one port. Raises BindError.

        It blocks while it resolves a host name.
        """
        if self.host in (BOTH_FAMILIES, ""):
            found = [(socket.AF_INET, ("0.0.0.0", 0)), (socket.AF_INET6, ("::", 0))]
        else:
            try:
                infos = socket.getaddrinfo(self.host, None, type=socket.SOCK_STREAM)
            except (OSError, UnicodeError) as error:
                raise BindError(f"cannot listen on {self}: {error}") from error
            found = list(dict.fromkeys((info[0], info[4]) for info in infos))
        for _ in range(0 if self.port else _ATTEMPTS_MAX):
            with suppress(BindError):
                return _bind_all(found, 0)
        return _bind_all(found, self.port)


def _bind_all(found: Sequence[tuple[int, tuple[Any, ...]]], port: int) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    problem, cause = "", None
    with ExitStack() as undo:
        for family, (host, _, *scope) in found:
            try:
                sockets.append(undo.enter_context(_bind(family, (host, port, *scope))))
                port = sockets[-1].getsockname()[1]
            except OSError as error:
                problem = f"cannot listen on {ListenAddress(host, port)}: {error.strerror}"
                cause = error
                if error.errno not in _NOT_HERE:
                    raise BindError(problem) from cause
        if not sockets:
            raise BindError(problem) from cause
        undo.pop_all()
    return sockets


def _bind(family: int, address: tuple[Any, ...]) -> socket.socket:
    bound = socket.socket(family, socket.SOCK_STREAM)
    try:
        if os.name == "posix":
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bound.bind(address)
    except OSError:
        bound.close()
        raise
    return bound
