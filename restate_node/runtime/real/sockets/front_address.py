"""Addresses that a node listens on, and the error when it cannot."""

from __future__ import annotations

import socket
from dataclasses import dataclass


class AddressUnusable(Exception):
    """The node cannot listen on this address. The message is one line that says what to change."""


def free_port(host: str = "") -> int:
    """A free port that the system gives to no other socket for about a minute.

    The system may choose a released port again at once, even for the next call of this function.
    So this leaves a closed connection on the port (TIME_WAIT). A listener can still bind it.
    """
    with socket.create_server((host, 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection((host or "127.0.0.1", port)):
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
        """Bind the address and release it. Raises AddressUnusable if that fails."""
        family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((self.host, self.port))
            except OSError as error:
                raise AddressUnusable(f"cannot listen on {self}: {error.strerror}") from None
