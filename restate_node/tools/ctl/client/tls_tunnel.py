"""TLS to a node whose certificate the operator accepts, but gRPC does not.

    gRPC, in plaintext ─▶ a unix socket that only this user can reach ─▶ Python's TLS ─▶ node

gRPC always demands a host name in the certificate, and does not know the CAs of the system.
The tunnel accepts:

    --insecure-skip-tls-verify   any certificate
    --tls-ca                     one that these CAs have signed, with only a SPIFFE id
    neither                      one for the host, from a CA that the system trusts

Used by `tools.ctl.client.node_client`.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from restate_node.runtime.real.resolver import open_connection
from restate_node.runtime.task_center import task_group
from restate_node.runtime.trust_store import load_authorities, load_identity, with_usual_trust
from restate_node.tools.ctl.client.address import Address
from restate_node.tools.ctl.settings import Credentials

PIECE_BYTES_MAX: Final = 256 * 1024


class TlsTunnel:
    """A local socket that forwards to a node over TLS. `open` it, and `close` it in any case."""

    def __init__(self, address: Address, tls: Credentials) -> None:
        host, _, port = address.authority.rpartition(":")
        self._host, self._port, self._tls = host.strip("[]"), port, tls
        self._resources = ExitStack()

    async def open(self) -> str | None:
        """Open the tunnel, and return the local socket as a gRPC target.

        None if the node cannot be reached this way, either.
        """
        try:
            _, trial = await self._connect()
            trial.transport.abort()
            path = Path(self._resources.enter_context(TemporaryDirectory())) / "tunnel"
            self._resources.callback((await asyncio.start_unix_server(self._relay, path)).close)
        except OSError:
            return None
        return f"unix:{path}"

    async def close(self) -> None:
        """End all connections to the node, and remove the socket."""
        self._resources.close()
        await asyncio.sleep(0)  # transports close their sockets in the next turn

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Python 3.11 logs a traceback if the end of the program cancels a connection's task.
        with closing(writer), suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await self._connect()
            async with task_group() as group:
                group.create_task(_copy(reader, to_node, to_node.transport.abort))
                await _copy(from_node, writer, writer.close)

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect with TLS. Raises OSError, also for a certificate that is not accepted."""
        context = client_context(self._tls)
        context.set_alpn_protocols(["h2"])
        reader, writer = await open_connection(self._host, int(self._port), context)
        self._resources.callback(writer.transport.abort)
        if context.verify_mode is ssl.CERT_REQUIRED and not context.check_hostname:
            names = writer.get_extra_info("peercert").get("subjectAltName", ())
            if not names or not all(name.startswith("spiffe://") for _, name in names):
                writer.transport.abort()
                raise ssl.CertificateError
        return reader, writer


def client_context(tls: Credentials) -> ssl.SSLContext:
    """The context for connections to nodes. Raises OSError."""
    context = with_usual_trust(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    context.check_hostname = tls.ca is None and not tls.is_anybody_trusted
    if tls.is_anybody_trusted:
        context.verify_mode = ssl.CERT_NONE
    elif tls.ca is None:
        context.load_default_certs()
    else:
        load_authorities(context, tls.ca)
    if tls.certificate is not None:
        load_identity(context, tls.certificate, tls.key)
    return context


async def _copy(
    source: asyncio.StreamReader, target: asyncio.StreamWriter, end: Callable[[], None]
) -> None:
    with suppress(OSError):
        while piece := await source.read(PIECE_BYTES_MAX):
            target.write(piece)
            await target.drain()
    end()
