"""Gathers the chunks of one writer, and sends them in order.

    first chunk ─▶ at once        later ones ─▶ at the next tick, or when they fill a request

All writers of a process have the same ticks, so that their requests share the node's fsync.

Invariants: one request is open at a time, and it is repeated unchanged. After `end`, the log has
all chunks before any later result of the attempt. The blocks of one step write to a part in order.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from itertools import count
from typing import Final
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

from restate_node.application.errors import StreamError
from restate_node.application.streams.carriers import Carrier
from restate_node.runtime import python_sdk
from restate_node.runtime.link.requests import LinkResponse
from restate_node.runtime.terminal import visible
from restate_node.types.execution.streams import ADDRESSES, CHUNK_BYTES_MAX, WRITE_CHUNKS_MAX

TICK_S: Final = 0.075
GATHERED_BYTES_MAX: Final = 32 * 1024
PATIENCE_S: Final = 10.0
"""Until then, a failed request is repeated."""
ANSWER_S_MAX: Final = 40.0
"""Longer than the ingress waits for a leader."""
PAUSE_S: Final = 0.1
_PASSING: Final = (408, 429, 502, 503, 504)

_numbers: Final = count()
_latest: Final[WeakValueDictionary[tuple[str, str, str | None], Passage]] = WeakValueDictionary()
"""The passage that has written last, by address, part and step."""
_encode: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False).encode


def encode_chunk(chunk: object) -> bytes:
    """The chunk as JSON. Raises TerminalError: a retry would write the same."""
    try:
        encoded = _bytes_of(_encode(chunk))
    except (TypeError, ValueError, RecursionError) as error:
        raise python_sdk.terminal_error(f"a chunk must be text or JSON: {error}", 400) from None
    if len(encoded) > CHUNK_BYTES_MAX and not (
        isinstance(chunk, str) and len(_bytes_of(chunk)) <= CHUNK_BYTES_MAX
    ):
        text = f"a chunk is larger than {CHUNK_BYTES_MAX} bytes: divide it"
        raise python_sdk.terminal_error(text, 413)
    return encoded


def _bytes_of(text: str) -> bytes:
    """A model may divide an emoji between two chunks. Each half becomes an escape of JSON."""
    return text.encode(errors="backslashreplace")


class Passage:
    """What one block writes. It belongs to the loop of its handler. Methods raise StreamError, and
    TerminalError if the stream is full.
    """

    def __init__(
        self, carrier: Carrier, address: str, part: str, step: str | None, number: int | None
    ) -> None:
        """`step` and `number` are as `running_step` and `step_number` of `python_sdk` return."""
        self._carrier = carrier
        self._path = address[address.rfind(ADDRESSES) :]
        self._host = urlsplit(address).netloc
        fields = {"part": part, "writer": str(next(_numbers)), "step": step or ""}
        position = {"stepNumber": number, "replayed": step is None}
        self._fields = json.dumps(fields | position).encode().removesuffix(b"}")
        self._key = address, part, step
        self._sequence = 0
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._due_s = 0.0
        """The tick after the first gathered chunk. It may pass while a request is open."""
        self._sending: asyncio.Task[None] | None = None
        self._tick: asyncio.TimerHandle | None = None
        self._error: Exception | None = None
        self._is_broken = False
        """The node may or may not have the last request, so no other can follow it."""

    async def write(self, chunk: bytes) -> None:
        """Add a chunk. This waits for the first one, while a full request cannot leave, and if
        the writer has kept the loop from sending earlier ones.
        """
        if (latest := _latest.get(self._key)) is not self:
            if latest is not None:
                await latest.send_gathered()
            _latest[self._key] = self
        while self._is_full and self._error is None:
            await self._flush()
        if self._error is not None:
            raise self._error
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
        """Wait until the node has the chunks so far. An error stays for this passage's writer."""
        if self._sending is not None:
            await asyncio.wait([self._sending])
        if self._gathered and self._error is None:
            await asyncio.wait([self._sending or self._begin_sending()])

    async def end(self) -> None:
        """Send the rest, and tell the node that the passage is whole."""
        while self._sending is not None:
            await asyncio.shield(self._sending)
        self._cancel_tick()
        if self._error is not None:
            self._gathered.clear()
        if not self._is_broken and (self._sequence or self._gathered):
            sequence = self._sequence
            await self._send(is_last=True)
            if self._sequence == sequence and not self._is_broken:
                await self._send(is_last=True)  # The stream is full, and keeps what it has.
        self._raise_error()

    def close(self) -> None:
        """Send nothing more."""
        self._error = StreamError("the block of this stream has ended: write within it")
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
        """Wait for the open request, or for a new one. A cancellation does not break it off."""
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
            await self._send(is_last=False)
        finally:
            self._sending = None
        if self._gathered and self._error is None:
            self._set_tick()

    async def _send(self, *, is_last: bool) -> None:
        """Send what is gathered, and keep any error for the caller."""
        chunks, self._gathered, self._gathered_bytes = b",".join(self._gathered), [], 0
        rest = self._sequence, b"true" if is_last else b"false", chunks
        self._is_broken = True
        try:
            answer = await self._post(
                self._fields + b',"sequence":%d,"end":%b,"chunks":[%b]}' % rest
            )
        except Exception as error:
            self._error = error
            return
        self._is_broken = answer.status not in (204, 413)
        if answer.status == 204:
            self._sequence += 1
        elif answer.status == 413:
            self._error = python_sdk.terminal_error(_reason_of(answer), 413)
        else:
            self._error = StreamError(_reason_of(answer))

    async def _post(self, body: bytes) -> LinkResponse:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + PATIENCE_S
        while True:
            try:
                async with asyncio.timeout(ANSWER_S_MAX):
                    answer = await self._carrier.post(self._path, body)
                if answer.status not in _PASSING or loop.time() >= deadline_s:
                    return answer
            except OSError as error:
                if loop.time() >= deadline_s:
                    raise StreamError(
                        f"the stream cannot be written at {self._host} ({error!r}): "
                        "give the nodes an ingress.advertised-address that this service reaches"
                    ) from None
            await asyncio.sleep(PAUSE_S)


def _reason_of(answer: LinkResponse) -> str:
    with suppress(ValueError, LookupError, TypeError):
        return visible(json.loads(answer.body)["message"])
    return f"a write to the stream got the status {answer.status}"
