"""Gathers the chunks of one writer, and sends them in order.

    first chunk ─▶ at once        later ones ─▶ at the next tick, or when they fill a request

All writers of a process have the same ticks, so that their requests share the node's fsync.

Invariants: one request is open at a time, and it is repeated unchanged. After `end`, the log has
all chunks before any later result of the attempt. The blocks of one step write to a part in order.
Text that the node does not take is dropped with a warning.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from itertools import count
from typing import Final
from weakref import WeakValueDictionary

from restate_node.client.errors import StreamError
from restate_node.client.streams.destination import StreamDestination
from restate_node.client.streams.transports import (
    CANCELLED,
    DONE,
    FULL,
    STALE,
    TRANSIENT,
    StreamTransport,
)
from restate_node.runtime.link.requests import LinkResponse
from restate_node.runtime.terminal import visible
from restate_node.types.execution.streams import WRITE_CHUNKS_MAX, Amendment

TICK_S: Final = 0.075
GATHERED_BYTES_MAX: Final = 32 * 1024
RETRY_TIMEOUT_S: Final = 10.0
"""How long a failed request is retried."""
PAUSE_S: Final = 0.1
BLOCK_ENDED: Final = "the block of this stream has ended: write within it"

_numbers: Final = count()
_latest: Final[WeakValueDictionary[tuple[str, str, str | None], ChunkBatcher]] = (
    WeakValueDictionary()
)
"""The batcher that has written last, by address, part and step."""


class ChunkBatcher:
    """Batches and sends the chunks of one stream block.

    It belongs to the loop of its handler. Methods raise StreamError if the attempt or the block has
    ended.
    """

    is_cancelled = False
    """Whether the node has reported that the step is cancelled."""
    is_refused = False
    """Whether the node has refused the text, so that all further chunks are dropped."""
    is_closed = False

    def __init__(
        self,
        transport: StreamTransport,
        destination: StreamDestination,
        part: str,
        step: str | None,
        number: int | None,
        name: str | None = None,
    ) -> None:
        """Create the batcher for one stream block.

        `step` comes from `python_sdk.running_step`, and `number` from `step_number`. `name`
        replaces the generated name of the block. It is used for text written outside of steps, and
        to amend the text of an earlier batcher.
        """
        self._transport = transport
        self._destination = destination
        self.name = destination.name_block(part, step) if name is None else name
        fields = {"part": part, "writer": str(next(_numbers)), "step": self.name}
        position = {"stepNumber": number, "replayed": step is None, "cancellable": True}
        self._fields = json.dumps(fields | position).encode().removesuffix(b"}")
        self._key = destination.path, part, step
        self._sequence = 0
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._due_s = 0.0
        """The tick after the first gathered chunk. It may pass while a request is open."""
        self._sending: asyncio.Task[None] | None = None
        self._tick: asyncio.TimerHandle | None = None
        self._error: Exception | None = None
        self._is_broken = False
        """Whether the outcome of the last request is unknown, so that no other can follow it."""

    @property
    def is_empty(self) -> bool:
        return not (self._sequence or self._gathered or self._sending)

    async def write(self, chunk: bytes) -> None:
        """Add a chunk to the current batch.

        The call waits in three cases: until the very first chunk is sent, while the buffer is full,
        and if the writer has blocked the loop so long that earlier chunks are overdue.
        """
        if (latest := _latest.get(self._key)) is not self:
            if latest is not None:
                await latest.send_gathered()
            _latest[self._key] = self
        while self._is_full and self._error is None:
            await self._flush()
        if self._error is not None:
            raise self._error
        if self.is_refused or self._destination.is_unreachable:
            return
        now_s = asyncio.get_running_loop().time()
        if not self._gathered:
            self._due_s = now_s + TICK_S - now_s % TICK_S
        self._gathered.append(chunk)
        self._gathered_bytes += len(chunk)
        if not self._sequence and self._sending is None:
            await self._flush()
            self._raise_error()
        elif now_s > self._due_s + TICK_S:  # A client without `await` may block between words.
            await (self._flush() if self._sending is None else asyncio.sleep(0))
        elif self._tick is None and self._sending is None:
            self._set_tick()

    async def send_gathered(self) -> None:
        """Wait until the node has all chunks that were written so far.

        An error is not raised here, but kept for this batcher's writer.
        """
        if self._sending is not None:
            await asyncio.wait([self._sending])
        if self._gathered and self._error is None:
            await asyncio.wait([self._sending or self._begin_sending()])

    async def end(self, amendment: Amendment | None = None) -> None:
        """Send the remaining chunks, and tell the node that the text is complete."""
        while self._sending is not None:
            await asyncio.shield(self._sending)
        self._cancel_tick()
        if self._error is not None:
            self._gathered.clear()
        can_send = not self._is_broken and (self._sequence or not self._destination.is_unreachable)
        if can_send and (amendment or not self.is_empty):
            ending = b',"end":true,"amend":%b' % json.dumps(amendment).encode()
            sequence = self._sequence
            await self._send(ending)
            if self._sequence == sequence and not self._is_broken:
                await self._send(ending)  # The stream is full, and keeps what it has.
        self._raise_error()

    def close(self) -> None:
        """Send nothing more."""
        self.is_closed = True
        self._error = StreamError(BLOCK_ENDED)
        self._cancel_tick()
        if self._sending is not None:
            self._sending.cancel()

    @property
    def _is_full(self) -> bool:
        return self._gathered_bytes >= GATHERED_BYTES_MAX or len(self._gathered) >= WRITE_CHUNKS_MAX

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error

    async def _flush(self) -> None:
        """Wait for the request in flight; send a request first if there is none.

        Cancelling the caller does not cancel the request.
        """
        await asyncio.shield(self._sending or self._begin_sending())

    def _set_tick(self) -> None:
        loop = asyncio.get_running_loop()
        self._tick = loop.call_later(max(0.0, self._due_s - loop.time()), self._begin_sending)

    def _cancel_tick(self) -> None:
        if self._tick is not None:
            self._tick.cancel()
            self._tick = None

    def _begin_sending(self) -> asyncio.Task[None]:
        self._cancel_tick()
        self._sending = asyncio.create_task(self._send_and_go_on())
        return self._sending

    async def _send_and_go_on(self) -> None:
        try:
            await self._send()
        finally:
            self._sending = None
        if self._gathered and self._error is None:
            self._set_tick()

    async def _send(self, ending: bytes = b"") -> None:
        """Send the buffered chunks in one request, and store any error for the writer."""
        rest = b',"sequence":%d,"chunks":[%b]' % (self._sequence, self._take_gathered())
        self._is_broken = True
        try:
            self._take_answer(await self._post(self._fields + rest + ending + b"}"))
        except OSError as error:
            self._give_up(
                f"it cannot be written at {self._destination.host} ({error!r}): "
                "give the nodes an ingress.advertised-address that this service reaches"
            )
        except Exception as error:
            self._error = error

    def _take_gathered(self) -> bytes:
        chunks = b",".join(self._gathered)
        self._gathered = []
        self._gathered_bytes = 0
        return chunks

    def _take_answer(self, answer: LinkResponse) -> None:
        is_cancelled = answer.status == CANCELLED and b'"cancelled"' in answer.body
        if answer.status == DONE or is_cancelled:
            self._is_broken = False
            self._sequence += 1
            self.is_cancelled |= is_cancelled
        elif answer.status == STALE:
            self._error = StreamError(_reason_of(answer))
        else:
            self._is_broken = answer.status != FULL
            self._give_up(_reason_of(answer))

    def _give_up(self, reason: str) -> None:
        self.is_refused = True
        self._take_gathered()
        self._destination.is_unreachable |= self._is_broken
        self._destination.warn_of_loss(reason)

    async def _post(self, body: bytes) -> LinkResponse:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + RETRY_TIMEOUT_S
        while True:
            try:
                answer = await self._transport.post(self._destination.path, body)
                if answer.status not in TRANSIENT or loop.time() >= deadline_s:
                    return answer
            except OSError:
                if loop.time() >= deadline_s:
                    raise
            await asyncio.sleep(PAUSE_S)


def _reason_of(answer: LinkResponse) -> str:
    with suppress(ValueError, LookupError, TypeError):
        return visible(json.loads(answer.body)["message"])
    return f"a write to the stream got the status {answer.status}"
