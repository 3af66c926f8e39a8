"""The socket below a link, in a process of an application.

It is not a transport of asyncio, because a second thread must be able to write to it. A handler may
block the loop for minutes. The pings of that thread tell the node that the process still lives, so
that its steps are not started elsewhere.

A forked child closes its copies of these sockets. Otherwise the node would not notice the parent's
end.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final
from weakref import WeakSet

from restate_node.runtime.link.connection import PING_FRAME, LinkConnection

if TYPE_CHECKING:
    from restate_node.runtime.link.websocket import WebSocket

READ_BYTES: Final = 256 * 1024
_NOT_READY: Final = (BlockingIOError, InterruptedError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

_sockets = WeakSet[socket.socket]()


class SocketPipe:
    """A `runtime.link.connection.Pipe` over a connected socket, which it owns."""

    def __init__(
        self, connected: socket.socket, link: LinkConnection, websocket: WebSocket | None = None
    ) -> None:
        self._websocket = websocket
        self._socket = connected
        self._link = link
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        """Guards the socket and `_unsent`: two threads must not use one TLS connection at once."""
        self._buffer = memoryview(bytearray(READ_BYTES))
        """The buffer that all reads reuse. Without it, Python would map new memory for each read.
        """
        self._unsent = bytearray()
        self._is_waiting = False
        self._closed = threading.Event()
        _sockets.add(connected)
        connected.setblocking(False)
        self._loop.add_reader(connected.fileno(), self._read)
        link.attach(self)

    def ping_each(self, seconds: float) -> None:
        """Send pings until the pipe is closed."""

        def ping() -> None:
            while not self._closed.wait(seconds):
                with self._lock, suppress(OSError, RuntimeError):  # The loop reports the loss.
                    if not self._send(PING_FRAME):
                        self._loop.call_soon_threadsafe(self.write, b"")

        threading.Thread(target=ping, name="restate_node pings", daemon=True).start()

    def write(self, data: bytes) -> None:
        if self._closed.is_set():
            return
        try:
            with self._lock:
                is_sent = self._send(data)
        except OSError:
            # The node's last answer may still be unread. The next read then reports the loss.
            is_sent = True
            self._unsent.clear()
        if is_sent == self._is_waiting:
            self._is_waiting = not is_sent
            if is_sent:
                self._loop.remove_writer(self._socket.fileno())
            else:
                self._loop.add_writer(self._socket.fileno(), self.write, b"")

    def abort(self) -> None:
        if not self._closed.is_set():
            self._closed.set()
            self._loop.remove_reader(self._socket.fileno())
            self._loop.remove_writer(self._socket.fileno())
            with self._lock:
                self._socket.close()
            self._link.connection_lost(None)

    def is_closing(self) -> bool:
        return self._closed.is_set()

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def _send(self, data: bytes) -> bool:
        """Write as much as the socket accepts, and buffer the rest. Raises OSError.

        Returns True if nothing is left to send.
        """
        unsent = self._unsent
        unsent += self._websocket.encode(data) if self._websocket and data else data
        try:
            while unsent:
                del unsent[: self._socket.send(unsent)]
        except _NOT_READY:
            return False
        return True

    def _read(self) -> None:
        """Read from the socket once.

        The buffer holds any TLS record, so no decrypted data stays behind.
        """
        try:
            with self._lock:
                count = self._socket.recv_into(self._buffer)
                data = bytes(self._buffer[:count])
                if self._websocket is not None and count:
                    data = self._websocket.decode(data, self._unsent.extend)
        except _NOT_READY:
            return
        except OSError:
            self.abort()
            return
        if self._unsent and not self._is_waiting:  # A pong.
            self.write(b"")
        if data:
            self._link.data_received(data)
        elif not count:
            self.abort()


def _close_in_child() -> None:
    """Close the parent's sockets in a fork.

    The descriptors stay valid, since objects refer to them.
    """
    with open(os.devnull, "rb") as nothing:
        for inherited in _sockets:
            if inherited.fileno() >= 0:
                os.dup2(nothing.fileno(), inherited.fileno(), inheritable=False)
    _sockets.clear()


os.register_at_fork(after_in_child=_close_in_child)
