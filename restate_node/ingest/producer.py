"""A client of the ingestion stream that delivers each record exactly once.

    send ─▶ unsent ─▶ within the window ─▶ unacknowledged ─▶ on_committed
               ▲                                 │
               └──── the stream broke: open one at the next node

The cluster drops the records that it gets twice. `protocol.ingestion.stream` is the other side.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import cycle
from typing import Final, TypeAlias
from urllib.parse import urlsplit

import grpc
import structlog

from restate_node.runtime.tasks import task_group
from restate_node.types.messages.ingestion import FIRST_WINDOW_BYTES
from restate_node.wire.ingestion import PATH
from restate_node.wire.pb import ingestion_pb2 as pb

logger = structlog.get_logger(__name__)

Call: TypeAlias = "grpc.aio.StreamStreamCall[pb.IngestionRequest, pb.IngestionResponse]"

PAUSE_S_MIN: Final = 0.1
PAUSE_S_MAX: Final = 5.0
_TEMPORARY: Final = (pb.ERROR_KIND_UNKNOWN, pb.ERROR_KIND_SHUTTING_DOWN)
_PERMANENT: Final = (
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.PERMISSION_DENIED,
)
_CHANNEL_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 2_000),
)
"""Pings find a node that has vanished without closing its connections."""


class CannotIngest(Exception):
    """A retry would fail, too. The text is one line for the operator."""


def open_channel(url: str, authorities: bytes | None = None) -> grpc.aio.Channel:
    """A channel to an ingress. Without `authorities`, TLS trusts the usual public ones."""
    address = urlsplit(url)
    if address.scheme == "https":
        credentials = grpc.ssl_channel_credentials(authorities)
        return grpc.aio.secure_channel(address.netloc, credentials, _CHANNEL_OPTIONS)
    target = address.netloc if address.port else f"{address.netloc}:80"
    return grpc.aio.insecure_channel(target, _CHANNEL_OPTIONS)


class Producer:
    """One sequence of records. Its owner runs `run` as a task, and bounds `pending_bytes`."""

    def __init__(
        self,
        channels: Sequence[grpc.aio.Channel],
        start: pb.IngestionStart,
        on_committed: Callable[[int], None],
    ) -> None:
        """`on_committed` gets the offset up to which the records are durable."""
        self._channels = channels
        self._start = start
        self._on_committed = on_committed
        self._unsent: deque[pb.IngestionInvocation] = deque()
        self._unacknowledged: deque[pb.IngestionInvocation] = deque()
        self._window_bytes = FIRST_WINDOW_BYTES
        self._may_write = asyncio.Event()
        self._pause_s = PAUSE_S_MIN
        self.pending_bytes = 0

    def send(self, record: pb.IngestionInvocation) -> None:
        """Queue a record. Offsets MUST rise."""
        self._unsent.append(record)
        self.pending_bytes += record.ByteSize()
        self._may_write.set()

    async def run(self) -> None:
        """Deliver records until cancelled. Raises CannotIngest."""
        name = self._start.producer_id
        for channel in cycle(self._channels):
            reason, is_temporary = await self._stream(channel)
            if not is_temporary:
                raise CannotIngest(f"{name}: {reason}")
            logger.warning("stream ended, retrying", producer=name, reason=reason)
            self._unsent.extendleft(reversed(self._unacknowledged))
            self._unacknowledged.clear()
            self._window_bytes = FIRST_WINDOW_BYTES
            await asyncio.sleep(self._pause_s)
            self._pause_s = min(self._pause_s * 2, PAUSE_S_MAX)

    async def _stream(self, channel: grpc.aio.Channel) -> tuple[str, bool]:
        """Returns why the stream has ended, and whether another one may succeed."""
        encode, decode = pb.IngestionRequest.SerializeToString, pb.IngestionResponse.FromString
        call: Call = channel.stream_stream(PATH, encode, decode)()
        async with task_group() as group:
            writing = group.create_task(self._write(call))
            try:
                return await self._read(call)
            except grpc.aio.AioRpcError as error:
                return f"{error.code().name}: {error.details()}", error.code() not in _PERMANENT
            finally:
                writing.cancel()
                call.cancel()

    async def _write(self, call: Call) -> None:
        """The reader reports the end of the call."""
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await call.write(pb.IngestionRequest(start=self._start))
            while True:
                self._may_write.clear()
                while self._unsent and self._window_bytes > 0:
                    record = self._unsent.popleft()
                    self._unacknowledged.append(record)
                    self._window_bytes -= record.ByteSize()
                    await call.write(pb.IngestionRequest(invocation=record))
                await self._may_write.wait()

    async def _read(self, call: Call) -> tuple[str, bool]:
        async for response in call:
            if response.HasField("last_committed"):
                self._acknowledge(response.last_committed)
            if response.HasField("error"):
                return _text_of(response.error), response.error.kind in _TEMPORARY
            self._window_bytes += response.window_update.increment_bytes
            self._may_write.set()
        return "the node closed it", True

    def _acknowledge(self, offset: int) -> None:
        while self._unacknowledged and self._unacknowledged[0].offset <= offset:
            self.pending_bytes -= self._unacknowledged.popleft().ByteSize()
        self._pause_s = PAUSE_S_MIN
        self._on_committed(offset)


def _text_of(error: pb.Error) -> str:
    if error.HasField("invocation_offset"):
        return f"offset {error.invocation_offset}: {error.message}"
    return error.message
