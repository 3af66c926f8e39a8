"""`Transport` over TCP and unix sockets: length-prefixed frames, many per system call.

    connecting side    "RSTN" version:u8 │ length:u32le frame │ length:u32le frame │ ...
    accepting side                         length:u32le frame │ ...

The port is shared with the control plane: the multiplexer reads the first bytes, and when they
are the magic it hands the open connection over with what it has read
(`DataPlane.accept_connection`).

A message of 128 bytes costs more to transport than to create. These choices make it fast:

    sending      frames of one turn of the loop are joined: one system call, no copy of large ones
    receiving    every complete frame of a read goes up in one call
    partial      chunks wait in a list until the frame is whole: no buffer to grow or to shrink

Invariants
    1. A length is checked as soon as its four bytes are there, before memory is allocated for the
       frame. The first frame has a lower limit, because its peer is not authenticated yet.
    2. `connection_lost` is called exactly once, and no frame afterwards.
    3. A closed connection ends: if the peer does not read the rest in time, the connection is cut.

The kernel finds connections whose other end is gone. Whether a node is alive is decided by gossip.

Driven by the event loop; `fabric` is the only user.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from struct import Struct
from typing import Final, cast
from urllib.parse import urlsplit

from restate_node.runtime.ports import (
    CertificateRefused,
    ConnectionRefused,
    FrameAcceptor,
    FrameConnection,
    FrameLimits,
    FrameReceiver,
    NameNotResolved,
    Route,
    Swimlane,
    Unreachable,
)
from restate_node.runtime.real.resolver import connect_to_host, getaddrinfo
from restate_node.runtime.real.sockets.keep_alive import keep_alive, limit_unacknowledged
from restate_node.runtime.real.sockets.routes import best_route, is_own_address
from restate_node.runtime.real.sockets.tls import ClientTls
from restate_node.runtime.waiters import Waiters

MAGIC: Final = b"RSTN"
VERSION: Final = 1
PREFACE: Final = MAGIC + bytes((VERSION,))
DEFAULT_PORT: Final = 5122

LENGTH: Final = Struct("<I")
LENGTH_BYTES: Final = LENGTH.size
LOOKUP_TIMEOUT_S: Final = 2.5
"""The timeout of a DNS lookup. It is shorter than that of connecting, so that the error for silent
name servers names them."""


@dataclass(frozen=True, slots=True)
class DataPlaneOptions:
    """Limits of the connections of a node."""

    frames: FrameLimits = field(default_factory=FrameLimits)
    connect_timeout_ms: int = 3_000
    """The time to open a connection, and the time for a client to send the preface of this
    protocol.
    """
    keep_alive_interval_ms: int = 5_000
    """A silent connection is probed after this."""
    keep_alive_timeout_ms: int = 10_000
    """How long a probe may stay without an answer."""
    close_timeout_ms: int = 3_000
    """The time in which a closed connection may send its queue."""
    unsent_high_bytes: int = 4 * 1024 * 1024
    """Above this backlog, `drained` waits."""
    unsent_low_bytes: int = 1024 * 1024
    """Below this backlog, a waiting `drained` returns."""
    joined_bytes_max: int = 64 * 1024
    """Frames are joined up to this size. A longer queue is sent at once."""

    def validate(self) -> None:
        """Check that the limits fit together."""
        assert 0 < self.unsent_low_bytes < self.unsent_high_bytes
        assert 0 < self.joined_bytes_max <= self.unsent_high_bytes
        assert 0 < self.frames.first_frame_bytes_max <= self.frames.frame_bytes_max < 2**32


# ---------------------------------------------------------------- addresses


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The address of a node: a unix socket if `path` is set, otherwise host and port."""

    host: str = ""
    port: int = 0
    path: str = ""
    is_secure: bool = False
    ip: str = ""
    """The pinned IP address. If it is set, the host is not looked up (`types.nodes.pinned`)."""


def parse_address(address: str) -> Endpoint:
    """Understand `http[s]://host:port/`, `host:port` and `unix:/path`; raises ValueError."""
    if address.startswith("unix:"):
        path = address.removeprefix("unix:")
        return Endpoint(path="/" + path.lstrip("/"))
    parts = urlsplit(address if "://" in address else f"http://{address}")
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"address {address}: use http://host:port, host:port or unix:/path")
    if not parts.hostname:
        raise ValueError(f"address {address} names no host")
    return Endpoint(
        parts.hostname,
        parts.port or DEFAULT_PORT,
        is_secure=parts.scheme == "https",
        ip=parts.fragment,
    )


def addresses_of(name: str, hosts: Sequence[str]) -> tuple[str, ...]:
    """Turn the address `name` into one address for each of the `hosts` that it resolves to.

    With only one host, `name` is returned unchanged.
    """
    different = dict.fromkeys(hosts)
    if len(different) == 1:
        return (name,)
    endpoint = parse_address(name)
    scheme = "https" if endpoint.is_secure else "http"
    written = (f"[{host}]" if ":" in host else host for host in different)
    return tuple(f"{scheme}://{host}:{endpoint.port}/" for host in written)


# ---------------------------------------------------------------- one connection


class _Connection(asyncio.Protocol):
    """A `FrameConnection` that is also the asyncio protocol, which saves one call per read and
    write.
    """

    def __init__(self, options: DataPlaneOptions, peer: str) -> None:
        self._options = options
        self._loop = asyncio.get_running_loop()
        self._peer = peer
        self._transport: asyncio.Transport | None = None
        self._receiver: FrameReceiver | None = None
        self._close_reason = ""
        self._cut_off: asyncio.TimerHandle | None = None
        # Receiving.
        self._chunks: list[bytes] = []
        self._chunks_bytes = 0
        self._wanted_bytes = LENGTH_BYTES
        self._frame_bytes_max = options.frames.first_frame_bytes_max
        # Sending.
        self._queue: list[bytes] = []
        self._queue_bytes = 0
        self._paused = False
        self._drain_waiters = Waiters()

    # ------------------------------------------------------------ FrameConnection

    @property
    def peer(self) -> str:
        return self._peer

    @property
    def unsent_bytes(self) -> int:
        if self._transport is None:
            return 0
        return self._queue_bytes + self._transport.get_write_buffer_size()

    def send(self, frame: bytes) -> None:
        if self._transport is None or self._close_reason:
            return
        length = len(frame)
        if length > self._options.frames.frame_bytes_max:
            raise ValueError(f"frame of {length} bytes: split it, the limit of the peer is lower")
        queue = self._queue
        if not queue:
            self._loop.call_soon(self._flush)
        queue.append(LENGTH.pack(length))
        queue.append(frame)
        self._queue_bytes += LENGTH_BYTES + length
        if self._queue_bytes > self._options.joined_bytes_max:
            self._flush()

    async def drained(self) -> None:
        while self._paused:
            await self._drain_waiters.wait()

    def close(self, reason: str) -> None:
        if self._transport is None or self._close_reason:
            return
        self._flush()
        self._close_reason = reason or "closed"
        self._chunks.clear()
        self._cut_off = self._loop.call_later(
            self._options.close_timeout_ms / 1000, self._transport.abort
        )
        self._transport.close()

    # ------------------------------------------------------------ asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports have the methods but not the base class.
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(
            self._options.unsent_high_bytes, self._options.unsent_low_bytes
        )
        connected = transport.get_extra_info("socket")
        if connected is not None and connected.family != socket.AF_UNIX:
            interval_ms = self._options.keep_alive_interval_ms
            timeout_ms = self._options.keep_alive_timeout_ms
            keep_alive(connected, interval_ms, timeout_ms)
            limit_unacknowledged(connected, interval_ms + timeout_ms)

    def deliver_to(self, receiver: FrameReceiver) -> None:
        """Set the receiver of the frames. This MUST happen before any data is read."""
        self._receiver = receiver

    def data_received(self, data: bytes) -> None:
        if self._close_reason:
            return
        frames: list[bytes] = []
        position = 0
        if self._chunks:
            missing_bytes = self._wanted_bytes - self._chunks_bytes
            if len(data) < missing_bytes:
                self._chunks.append(data)
                self._chunks_bytes += len(data)
                return
            if self._wanted_bytes == LENGTH_BYTES:
                data = b"".join((*self._chunks, data))
            else:
                position = missing_bytes
                frames.append(self._whole_frame(memoryview(data)[:position]))
            self._chunks.clear()
        position = self._split(data, position, frames)
        if position < len(data):
            # Copy only the incomplete tail, so that 3 bytes do not keep a whole read in memory.
            self._chunks.append(data[position:])
            self._chunks_bytes = len(data) - position
        if frames:
            assert self._receiver is not None
            self._receiver.frames_received(frames)

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self._drain_waiters.wake()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._transport is None:
            return
        self._transport = None
        self._paused = False
        self._queue.clear()
        self._chunks.clear()
        if self._cut_off is not None:
            self._cut_off.cancel()
        self._drain_waiters.wake()
        if self._receiver is not None:
            self._receiver.connection_lost(self._close_reason or _why(exc))

    # ------------------------------------------------------------ small parts

    def _whole_frame(self, rest: memoryview) -> bytes:
        """Join the chunks of a frame with a single copy, without the frame's length prefix."""
        first, *others = self._chunks
        self._frame_bytes_max = self._options.frames.frame_bytes_max
        return b"".join((memoryview(first)[LENGTH_BYTES:], *others, rest))

    def _split(self, data: bytes, position: int, frames: list[bytes]) -> int:
        """Add the complete frames from a position, and return where the rest begins. Closes the
        connection if a frame is too large.
        """
        available = len(data)
        self._wanted_bytes = LENGTH_BYTES
        while available - position >= LENGTH_BYTES:
            (length,) = LENGTH.unpack_from(data, position)
            if length > self._frame_bytes_max:
                self.close(f"frame of {length} bytes, {self._frame_bytes_max} allowed")
                return available
            start = position + LENGTH_BYTES
            if available - start < length:
                self._wanted_bytes = LENGTH_BYTES + length
                break
            position = start + length
            frames.append(data[start:position])
            self._frame_bytes_max = self._options.frames.frame_bytes_max
        return position

    def _flush(self) -> None:
        """Pass the queue to the transport. Has no effect if the queue is empty."""
        if self._transport is None or not self._queue:
            return
        queue, self._queue = self._queue, []
        queue_bytes, self._queue_bytes = self._queue_bytes, 0
        if queue_bytes <= self._options.joined_bytes_max:
            self._transport.write(b"".join(queue))
        else:
            self._transport.writelines(queue)


def _kind_of(error: Exception) -> type[Unreachable]:
    if isinstance(error, socket.gaierror):
        return NameNotResolved
    if isinstance(error, ssl.SSLCertVerificationError):
        return CertificateRefused
    # For a name with several addresses, the error has the texts of all.
    return ConnectionRefused if f"[Errno {errno.ECONNREFUSED}]" in str(error) else Unreachable


def _why(error: Exception | None) -> str:
    return "the peer closed the connection" if error is None else f"connection failed: {error}"


class _OutboundConnection(_Connection):
    """The connecting side. It sends the preface first."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        cast("asyncio.Transport", transport).write(PREFACE)


class _InboundConnection(_Connection):
    """The accepting side. It expects the preface before the first frame."""

    def __init__(
        self, options: DataPlaneOptions, peer: str, acceptor: FrameAcceptor | None
    ) -> None:
        super().__init__(options, peer)
        self._acceptor = acceptor
        self._preface = b""
        self._opened = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        timeout_s = self._options.connect_timeout_ms / 1000
        self._cut_off = self._loop.call_later(timeout_s, transport.close)

    def data_received(self, data: bytes) -> None:
        if self._opened:
            super().data_received(data)
            return
        self._preface += data
        if len(self._preface) >= len(PREFACE):
            self._open(self._preface)

    def _open(self, received: bytes) -> None:
        self._preface = b""
        self._opened = True
        if self._cut_off is not None:
            self._cut_off.cancel()
        if self._acceptor is None:
            self.close("this node does not take connections yet")
        elif not received.startswith(PREFACE):
            self.close(f"expected preface {PREFACE!r}: run the same version on all nodes")
        else:
            self.deliver_to(self._acceptor(self))
            if rest := received[len(PREFACE) :]:
                super().data_received(rest)


# ---------------------------------------------------------------- the transport


class DataPlane:
    """The connections of one node. It opens the outgoing ones, and gets the incoming ones from the
    multiplexer.
    """

    def __init__(
        self, options: DataPlaneOptions | None = None, tls: ClientTls | None = None
    ) -> None:
        """Create the data plane. Without `tls`, it cannot reach https:// addresses."""
        self._options = options or DataPlaneOptions()
        self._options.validate()
        self._tls = tls
        self._acceptor: FrameAcceptor | None = None
        self._neighbours: dict[str, Callable[[], socket.socket]] = {}

    def add_neighbour(self, address: str, connect: Callable[[], socket.socket]) -> None:
        """Register how to reach another process of this node at `address`.

        `connect` opens the socket, and may raise OSError.
        """
        self._neighbours[address] = connect

    async def resolve(self, address: str) -> tuple[str, ...]:
        """The current addresses of a name. See `Transport.resolve`."""
        hosts = await self._look_up(address)
        return addresses_of(address, hosts) if hosts else (address,)

    async def route(self, address: str) -> Route | None:
        """How this machine reaches an address. See `Transport.route`."""
        return best_route(await self._look_up(address), DEFAULT_PORT)

    def is_own(self, ip: str) -> bool:
        """Implements `Transport.is_own`."""
        return is_own_address(ip)

    async def _look_up(self, address: str) -> list[str]:
        """The IP addresses of the host; none for a unix socket. Raises Unreachable."""
        try:
            endpoint = parse_address(address)
            if endpoint.path:
                return []
            found = await getaddrinfo(
                endpoint.ip or endpoint.host,
                endpoint.port,
                type=socket.SOCK_STREAM,
                verifies_peer=True,
            )
        except (OSError, ValueError) as error:
            raise NameNotResolved(f"cannot resolve {address}: {error}") from error
        return [str(socket_address[0]) for *_, socket_address in found]

    async def connect(
        self, address: str, lane: Swimlane, receiver: FrameReceiver
    ) -> FrameConnection:
        """Open a separate connection for `lane`. Raises Unreachable within the connect timeout.

        This call does not send the lane: the handshake, which is the first frame, names it.
        """
        connection = _OutboundConnection(self._options, address)
        connection.deliver_to(receiver)
        try:
            async with asyncio.timeout(self._options.connect_timeout_ms / 1000):
                await self._open(address, lambda: connection)
        except TimeoutError as error:
            raise Unreachable(
                f"{address} does not answer within {self._options.connect_timeout_ms} ms"
            ) from error
        except (OSError, ValueError) as error:
            raise _kind_of(error)(f"cannot connect to {address}: {error}") from error
        return connection

    async def _open(self, address: str, factory: Callable[[], asyncio.Protocol]) -> None:
        loop, tls = asyncio.get_running_loop(), self._tls
        if address in self._neighbours:
            await loop.create_unix_connection(factory, sock=self._neighbours[address]())
        elif (endpoint := parse_address(address)).path:
            await loop.create_unix_connection(factory, endpoint.path)
        elif tls is not None and (endpoint.is_secure or tls.is_required):
            connect = partial(
                loop.create_connection, factory, ssl=tls.context(), server_hostname=endpoint.host
            )
            transport, _ = await connect_to_host(
                endpoint.ip or endpoint.host,
                endpoint.port,
                connect,
                LOOKUP_TIMEOUT_S,
                verifies_peer=True,
            )
            tls.check(transport)
        elif endpoint.is_secure:
            raise ValueError("the address begins with https://, and tls.mode is off here")
        else:
            # Both event loops set TCP_NODELAY on their own.
            connect = partial(loop.create_connection, factory)
            await connect_to_host(
                endpoint.ip or endpoint.host,
                endpoint.port,
                connect,
                LOOKUP_TIMEOUT_S,
                verifies_peer=True,
            )

    def accept(self, acceptor: FrameAcceptor) -> None:
        """Pass every incoming connection to `acceptor` from now on."""
        self._acceptor = acceptor

    async def accept_socket(self, connected: socket.socket) -> None:
        """Take over a connection from another process of this node."""
        connection = _InboundConnection(self._options, "a process of this node", self._acceptor)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, connected)

    def accept_connection(
        self,
        transport: asyncio.Transport,
        already_read: bytes,
        acceptor: FrameAcceptor | None = None,
    ) -> asyncio.Protocol:
        """Take over an open connection whose first bytes, including the magic, were already read.

        The returned protocol is already set on the transport; setting it again does no harm.
        `acceptor` replaces the usual one for this connection.
        """
        acceptor = acceptor or self._acceptor
        connection = _InboundConnection(self._options, _peer_name(transport), acceptor)
        connection.connection_made(transport)
        transport.set_protocol(connection)
        if already_read:
            connection.data_received(already_read)
        return connection


class LoopbackTransport(DataPlane):
    """The transport of a node without a port. It reaches only that node itself."""

    def __init__(self, own_address: str) -> None:
        super().__init__()
        self._own_address = own_address

    async def _open(self, address: str, factory: Callable[[], asyncio.Protocol]) -> None:
        if address != self._own_address:
            raise ValueError("this node has no port, and talks to no other")
        near, far = socket.socketpair()
        await self.accept_socket(far)
        await asyncio.get_running_loop().create_unix_connection(factory, sock=near)


def _peer_name(transport: asyncio.Transport) -> str:
    name: object = transport.get_extra_info("peername")
    if isinstance(name, tuple):
        host, port = cast("tuple[object, ...]", name)[:2]
        return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"
    return "unix socket"
