"""The text that a step has written to its invocation's stream.

The node takes a step's text back when the attempt ends. So the step keeps its requests until its
result is stored, and repeats them for each attempt that joins it. Between attempts it writes on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

from restate_node.client.errors import StreamError
from restate_node.client.streams.transports import (
    CANCELLED,
    DONE,
    FULL,
    STALE,
    TRANSIENT,
    StreamTransport,
)
from restate_node.runtime.link.requests import LinkResponse
from restate_node.types.execution.streams import ADDRESSES, STREAM_BYTES_MAX

PAUSE_S: Final = 0.1
KEPT_BYTES_MAX: Final = 4 * STREAM_BYTES_MAX
"""The limit for the requests that a step keeps. A request is larger than its text."""
_DONE: Final = LinkResponse(DONE, b"")
_FULL: Final = LinkResponse(
    FULL, b'{"message": "the stream is full: write less, or larger chunks"}'
)


class StepOutput:
    """The `StreamTransport` for the writers of one step."""

    def __init__(self, transport: StreamTransport, address: str) -> None:
        self._transport = transport
        self._address = address
        self._stale_address = ""
        self._requests: list[bytes] = []
        self._sent = 0
        """The number of kept requests that the current attempt has received."""
        self._sending = asyncio.Lock()
        self.size_bytes = 0

    async def post(self, path: str, body: bytes) -> LinkResponse:
        """Send a stream write, and keep it for replay to a later attempt.

        The writer sees no transient errors, only a cancellation or a refusal.
        """
        async with self._sending:
            if self.size_bytes > KEPT_BYTES_MAX:
                return _FULL
            self._requests.append(body)
            self.size_bytes += len(body)
            answer = await self._send()
            return _DONE if answer.status in TRANSIENT else answer

    def run_for_thread(self, work: Coroutine[Any, Any, None]) -> None:
        self._transport.run_for_thread(work)

    async def flush(self, address: str) -> None:
        """Send the kept writes to the attempt with this address, until it has all or has ended."""
        if address != self._address:
            self._address = address
            self._sent = 0
        while self._is_behind and self._address == address:
            async with self._sending:
                answer = await self._send()
            if answer.status in TRANSIENT:
                await asyncio.sleep(PAUSE_S)

    @property
    def _is_behind(self) -> bool:
        return self._sent < len(self._requests) and self._address != self._stale_address

    async def _send(self) -> LinkResponse:
        accepted = _DONE
        while self._is_behind:
            address, body = self._address, self._requests[self._sent]
            try:
                answer = await self._transport.post(address[address.rfind(ADDRESSES) :], body)
            except StreamError:  # Without a link, the attempt has ended.
                answer = LinkResponse(STALE, b"")
            if address != self._address:
                continue
            if answer.status in (DONE, CANCELLED):
                accepted = answer
                self._sent += 1
            elif answer.status == STALE:
                self._stale_address = address
            else:
                if answer.status not in TRANSIENT:
                    self.size_bytes -= len(self._requests.pop(self._sent))
                return answer
        return accepted
