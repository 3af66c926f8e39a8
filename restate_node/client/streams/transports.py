"""Carries the requests of a writer to a node."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Coroutine
from contextvars import ContextVar
from typing import Any, Final, Protocol
from urllib.parse import unquote, urlsplit

from restate_node.client.errors import StreamError
from restate_node.runtime.link.requests import LinkResponse
from restate_node.runtime.real.resolver import open_connection
from restate_node.types.execution.streams import ADDRESSES

DONE: Final = 204
CANCELLED: Final = 200
"""The status with which the node reports a cancelled step. The write has succeeded all the same."""
STALE: Final = 409
FULL: Final = 413
TRANSIENT: Final = (408, 429, 502, 503, 504)

CONNECT_TIMEOUT_S: Final = 5.0
ANSWER_TIMEOUT_S: Final = 40.0
"""The timeout of a request. It is longer than the ingress waits for a leader."""
REFUSAL_BYTES_MAX: Final = 4096
_STATUS: Final = re.compile(rb"HTTP/1\.[01] ([0-9]{3})")
_LENGTH: Final = re.compile(rb"\r\ncontent-length: *([0-9]{1,9})", re.IGNORECASE)


class StreamTransport(Protocol):
    """Carries the requests of a stream writer to a node."""

    async def post(self, path: str, body: bytes) -> LinkResponse:
        """Send a POST request to the ingress.

        Raises StreamError, or OSError if a retry may help.
        """
        ...

    def run_for_thread(self, work: Coroutine[Any, Any, None]) -> None:
        """Run work of a `def` step on the loop of its handler, and wait for it."""
        ...


TRANSPORT: Final = ContextVar[StreamTransport | None]("transport", default=None)
"""The transport of the current attempt. Set for attempts that come on a link, or from the cluster
of a test."""


def run_on(loop: asyncio.AbstractEventLoop | None, work: Coroutine[Any, Any, None]) -> None:
    """Run `work` on the loop from another thread, and block until it is done.

    This is `StreamTransport.run_for_thread` for real threads.
    """
    if loop is None or asyncio._get_running_loop() is loop:  # pyright: ignore[reportPrivateUsage]
        work.close()
        raise StreamError("a plain `with` is for `def` steps: use `async with` here")
    asyncio.run_coroutine_threadsafe(work, loop).result()


class HttpStreamTransport:
    """One connection of HTTP/1.1, for one request at a time. Call `close` at the end."""

    def __init__(self, address: str, loop: asyncio.AbstractEventLoop | None) -> None:
        self._url = urlsplit(address)
        self._socket_path: str | None = None
        if self._url.scheme == "unix":  # See `stream_addresses`.
            start = self._url.path.rfind(ADDRESSES)
            self._socket_path = unquote(self._url.path[:start])
            self._url = self._url._replace(netloc="localhost", path=self._url.path[start:])
        self._loop = loop
        self._connection: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def post(self, path: str, body: bytes) -> LinkResponse:
        """Implements `StreamTransport.post`."""
        async with asyncio.timeout(ANSWER_TIMEOUT_S):
            return await self._exchange(path, body)

    async def _exchange(self, path: str, body: bytes) -> LinkResponse:
        """Make one HTTP request.

        The connection is reused only after a success, which has no body.
        """
        url = self._url
        head = (
            f"POST {url.path.removesuffix(path)}{path} HTTP/1.1\r\nhost: {url.netloc}\r\n"
            f"content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n"
        )
        is_kept = False
        try:
            reader, writer = self._connection = self._connection or await self._connect()
            writer.write(head.encode() + body)
            answer = await reader.readuntil(b"\r\n\r\n")
            if (status := _STATUS.match(answer)) is None:
                raise ConnectionError("the answer is not HTTP/1.1")
            is_kept = status[1] == b"204" and b"connection: close" not in answer.lower()
            length = _LENGTH.search(answer)
            size_bytes = 0 if length is None else min(int(length[1]), REFUSAL_BYTES_MAX)
            return LinkResponse(int(status[1]), await reader.readexactly(size_bytes))
        except (EOFError, asyncio.LimitOverrunError):
            raise ConnectionError("the connection ended without an answer") from None
        finally:
            if not is_kept:
                self.close()

    def run_for_thread(self, work: Coroutine[Any, Any, None]) -> None:
        run_on(self._loop, work)

    def close(self) -> None:
        if self._connection is not None:
            self._connection[1].transport.abort()
            self._connection = None

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        is_tls = self._url.scheme == "https"
        port = self._url.port or (443 if is_tls else 80)
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            if self._socket_path is not None:
                return await asyncio.open_unix_connection(self._socket_path)
            return await open_connection(self._url.hostname or "", port, is_tls)
