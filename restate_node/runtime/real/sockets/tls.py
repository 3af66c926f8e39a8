"""TLS for connections that a port accepts, and for those to other nodes.

    accepted ─▶ first byte ─┬─ 0x16: TLS ─▶ handshake ─▶ names in the certificate ─┬▶ the protocol
                            └─ others ─▶ plaintext, unless the port requires TLS ──┘

The first byte is read without removing it, so the protocol above gets the same stream in both
cases. The function `are_allowed` decides which names a certificate may have.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, cast

from restate_node.runtime.ports import CertificateRefused

TLS_RECORD: Final = 0x16
"""The first byte of a TLS handshake record, with which every TLS connection begins. No method of
HTTP does, nor our frames."""

AreAllowed = Callable[[tuple[str, ...]], bool]
"""Whether a peer with these names in its certificate is accepted."""


class PlaintextRefused(Exception):
    """The client did not begin with TLS, which this port requires."""


@dataclass(frozen=True, slots=True)
class ServerTls:
    """The TLS settings of one port."""

    context: Callable[[], ssl.SSLContext]
    """Returns the context for a new connection."""
    is_required: bool
    are_allowed: AreAllowed | None = None
    """Checks the names in a client's certificate. None if clients show no certificate."""
    plaintext_answer: bytes = b""
    """The answer to clients that are refused for speaking plaintext."""

    async def context_for(self, connection: socket.socket) -> ssl.SSLContext | None:
        """Wait for the client's first byte, and return the TLS context, or None for plaintext.

        Raises PlaintextRefused if the port requires TLS.
        """
        first = await _first_byte(connection)
        if first and first[0] == TLS_RECORD:
            return self.context()
        if self.is_required:
            raise PlaintextRefused
        return None

    def is_allowed(self, transport: asyncio.BaseTransport) -> bool:
        """Whether the names in the client's certificate are allowed."""
        if self.are_allowed is None or transport.get_extra_info("ssl_object") is None:
            return True
        return self.are_allowed(certificate_names(transport))


@dataclass(frozen=True, slots=True)
class ClientTls:
    """The TLS settings with which this node calls others."""

    context: Callable[[], ssl.SSLContext]
    is_required: bool
    """Whether TLS is used even for addresses that begin with http://."""
    are_allowed: AreAllowed

    def check(self, transport: asyncio.BaseTransport) -> None:
        """Raise CertificateRefused if the names in the peer's certificate are not allowed."""
        names = certificate_names(transport)
        if not self.are_allowed(names):
            transport.close()
            shown = ", ".join(names) or "no name"
            raise CertificateRefused(
                f"its certificate is for {shown}: see tls.allowed-subject-names"
            )


def certificate_names(transport: asyncio.BaseTransport) -> tuple[str, ...]:
    """Common name and alternative names of the peer."""
    return tuple(_names(transport.get_extra_info("peercert") or {}))


def _names(certificate: Mapping[str, Any]) -> Iterator[str]:
    for part in cast("tuple[tuple[tuple[str, str], ...], ...]", certificate.get("subject", ())):
        yield from (value for kind, value in part if kind == "commonName")
    for _, value in cast("tuple[tuple[str, str], ...]", certificate.get("subjectAltName", ())):
        yield value


async def _first_byte(connection: socket.socket) -> bytes:
    """Peek at the first byte. Empty if the client has closed the connection."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            return connection.recv(1, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            pass
        readable = loop.create_future()
        loop.add_reader(connection, _wake, readable)
        try:
            await readable
        finally:
            loop.remove_reader(connection)


def _wake(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)
