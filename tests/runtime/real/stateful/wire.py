"""A transport without a socket, whose bytes move only when a test says so.

protocol ─ write ─▶ unsent ─ move ─▶ peer.feed
protocol ◀─ data_received ◀─ move ─ peer.out, unless reading is paused
"""

from __future__ import annotations

import asyncio

KERNEL_BYTES = 4096
"""So many unsent bytes count as written."""


class Peer:
    """The other end of a wire."""

    def __init__(self) -> None:
        self.out = bytearray()
        self.has_closed = False
        self.is_reading = True

    def feed(self, data: bytes) -> None:
        """Take bytes from the wire."""
        raise NotImplementedError

    def work(self) -> None:
        """Put into `out` whatever can be sent now."""


class Wire(asyncio.Transport):
    """Our end of a connection. It calls its protocol as the transports of asyncio do."""

    def __init__(self, peer: Peer) -> None:
        super().__init__({"socket": self})
        self.peer = peer
        self.protocol = None
        self.unsent = bytearray()
        self.is_lost = self.is_write_paused = False
        self._is_reading = True
        self._is_closing = self._has_seen_end = False
        self._high_bytes = 16_384

    @property
    def is_open(self) -> bool:
        return not self._is_closing and not self.peer.has_closed

    @property
    def is_at_rest(self) -> bool:
        """Whether it holds no byte, and is paused in neither direction."""
        return self._is_reading and not (self.is_write_paused or self.unsent or self.peer.out)

    def fileno(self) -> int:
        return -1

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True

    def is_closing(self) -> bool:
        return self._is_closing

    def can_write_eof(self) -> bool:
        return False

    def set_write_buffer_limits(self, high: int, low: int | None = None) -> None:
        self._high_bytes = high

    def get_write_buffer_size(self) -> int:
        return max(0, len(self.unsent) - KERNEL_BYTES)

    def write(self, data: bytes) -> None:
        if self.is_lost:
            return
        self.unsent += data
        if self.get_write_buffer_size() > self._high_bytes and not self.is_write_paused:
            self.is_write_paused = True
            self.protocol.pause_writing()

    def close(self) -> None:
        self._is_closing = True
        if not self.get_write_buffer_size():
            self.abort()

    def abort(self, error: Exception | None = None) -> None:
        if not self.is_lost:
            self._is_closing = self.is_lost = True
            del self.unsent[KERNEL_BYTES:]
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, error)

    def hang_up(self, kept_bytes: int, *, resets: bool) -> None:
        """The peer closes. Only so many of its last bytes arrive, or none after a reset."""
        self.peer.has_closed = True
        del self.peer.out[kept_bytes:]
        if resets:
            self.abort(ConnectionResetError())

    def move(self, out_bytes: int, in_bytes: int) -> bool:
        """Move at most so many bytes in each direction. False if nothing has happened."""
        has_sent = self._send(out_bytes)
        if self._is_closing:
            self.close()
            return has_sent
        return (self._is_reading and self._receive(in_bytes)) or has_sent

    def _send(self, bytes_max: int) -> bool:
        peer = self.peer
        sent = bytes(self.unsent[:bytes_max]) if peer.is_reading or peer.has_closed else b""
        del self.unsent[: len(sent)]
        if not peer.has_closed:
            if sent:
                peer.feed(sent)
            peer.work()
        has_room = self.get_write_buffer_size() <= self._high_bytes // 4
        if self.is_write_paused and has_room and not self.is_lost:
            self.is_write_paused = False
            self.protocol.resume_writing()
        return bool(sent)

    def _receive(self, bytes_max: int) -> bool:
        peer = self.peer
        if received := bytes(peer.out[:bytes_max]):
            del peer.out[:bytes_max]
            self.protocol.data_received(received)
            return True
        if not peer.has_closed or peer.out or self._has_seen_end:
            return False
        self._has_seen_end = True
        if not self.protocol.eof_received():
            self.close()
        return True
