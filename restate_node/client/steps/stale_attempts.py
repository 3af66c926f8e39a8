"""Keeps a worker from beginning an attempt that the node has taken back.

The node takes back an attempt that gets no answer for `TAKE_BACK_S`. A process whose loop was
blocked reads the attempt before the reset. So the handler of an attempt that may be late gets its
input only after a round trip: then the reset has arrived, or the node has its answer.

`worker_pool.stalls` is the other side.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from typing import Final

from restate_node.runtime.asgi import AsgiApplication, Message, Receive, Scope, Send
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import ask
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.types.workers.link import PROBE, TAKE_BACK_S, WAITING

LATE_S: Final = TAKE_BACK_S / 2
TICK_S: Final = 0.5
LAG_S_MAX: Final = 0.1
"""A loop that lags less than this has no backlog of unread frames."""


class StaleAttemptFilter:
    """Holds back the attempts on one link that the node may have taken back. `run` is its task."""

    def __init__(self, link: LinkConnection) -> None:
        self._link = link
        self._now_s = asyncio.get_running_loop().time
        self._read_s = self._now_s()
        """The process has read all that the node has sent before this time."""

    async def run(self) -> None:
        """Measure the loop's lag until cancelled."""
        while True:
            await asyncio.sleep(TICK_S)
            while (now_s := self._now_s()) - self._read_s > TICK_S + LAG_S_MAX:
                await self._round_trip()
                self._read_s = now_s
            self._read_s = now_s

    def guarded(self, application: AsgiApplication, stream: LinkStream) -> AsgiApplication:
        """Wrap the application for a new request, so that a stale attempt gets no input."""
        return partial(self._answer, application, stream, self._read_s + LATE_S)

    def _answer(
        self,
        application: AsgiApplication,
        stream: LinkStream,
        late_s: float,
        scope: Scope,
        receive: Receive,
        send: Send,
    ) -> Awaitable[None]:
        """Run the application, and check at its first read whether the attempt is late.

        The SDK sends the response head at that read, so a later stall of the loop is harmless.
        """
        has_read = False

        def receive_in_time() -> Awaitable[Message]:
            nonlocal has_read
            is_first, has_read = not has_read, True
            if is_first and (stream.is_over or self._now_s() > late_s):
                return self._receive_late(stream, receive)
            return receive()

        return application(scope, receive_in_time, send)

    async def _receive_late(self, stream: LinkStream, receive: Receive) -> Message:
        if not stream.is_over:
            stream.note(WAITING)
            await self._round_trip()
        return {"type": "http.disconnect"} if stream.is_over else await receive()

    async def _round_trip(self) -> None:
        with suppress(StreamBroken):
            await ask(self._link, "GET", PROBE)
