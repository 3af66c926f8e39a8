"""`restate_node.stream`: a step writes text that readers get while it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from types import TracebackType
from typing import Any, Final

from restate_node.application.errors import StreamError
from restate_node.application.steps.attempt import CURRENT
from restate_node.application.streams.carriers import CARRIER, Carrier, HttpCarrier
from restate_node.application.streams.passage import Passage, encode_chunk
from restate_node.runtime import python_sdk
from restate_node.types.execution.streams import (
    NAME_CHARACTERS_MAX,
    NOT_UPGRADED,
    STREAM_HEADER,
    is_name,
)
from restate_node.types.workers.link import CHECK_HEADER

INTERRUPTED_S_MAX: Final = 2.0
"""For the rest of a block that was cancelled: its step may still get a result."""
DETACHED: Final = (
    "this thread or task does not know its step: open the block in the step and pass its writer "
    "on, or run the function with contextvars.copy_context().run"
)


def stream(ctx: Any, part: str) -> StreamBlock:
    """Write to this part of the invocation's stream, within `async with`, or within `with` in a
    `def` step. If the step is retried, readers lose the text of the earlier attempt. On Restate's
    own server nothing is written.
    """
    if not is_name(part):
        limit = f"1 to {NAME_CHARACTERS_MAX} printable characters"
        raise python_sdk.terminal_error(f"the name of a part needs {limit}", 400)
    return StreamBlock(ctx, part)


class StreamWriter:
    """What `async with` gets."""

    def __init__(self, block: StreamBlock) -> None:
        self._block = block

    async def write(self, chunk: object) -> None:
        """Add text, or any other JSON value. Raises StreamError, and TerminalError for a chunk that
        no retry could write.
        """
        await self._block.on_own_loop(self._block.add(self._block.checked(chunk)))


class BlockingStreamWriter:
    """What `with` gets."""

    def __init__(self, block: StreamBlock) -> None:
        self._block = block

    def write(self, chunk: object) -> None:
        """See `StreamWriter`."""
        encoded = self._block.checked(chunk)
        if self._block.carrier is not None:
            self._block.carrier.run_for_thread(self._block.add(encoded))


class StreamBlock:
    """What `stream` returns. Its end waits until the node has all chunks."""

    def __init__(self, ctx: Any, part: str) -> None:
        self._ctx = ctx
        self._part = part
        self._is_outside_steps = False
        self._lacks_address = False
        self._passage: Passage | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self.carrier: Carrier | None = None

    async def __aenter__(self) -> StreamWriter:
        self._open()
        self._loop = python_sdk.loop_of_steps(self._ctx) or asyncio.get_running_loop()
        return StreamWriter(self)

    async def __aexit__(
        self, kind: type[BaseException] | None, _: BaseException | None, __: TracebackType | None
    ) -> None:
        await self.on_own_loop(self._end(kind))

    def __enter__(self) -> BlockingStreamWriter:
        self._open()
        return BlockingStreamWriter(self)

    def __exit__(
        self, kind: type[BaseException] | None, _: BaseException | None, __: TracebackType | None
    ) -> None:
        if self.carrier is not None:
            self.carrier.run_for_thread(self._end(kind))

    def checked(self, chunk: object) -> bytes:
        """The encoded chunk, if the calling code may write it."""
        if self._lacks_address:
            raise StreamError(NOT_UPGRADED)
        if self._is_outside_steps and python_sdk.running_step(self._ctx):
            raise StreamError("a step writes to a stream of its handler: open one within the step")
        return encode_chunk(chunk)

    async def add(self, chunk: bytes) -> None:
        if self._passage is not None:
            await self._passage.write(chunk)

    async def on_own_loop(self, work: Coroutine[Any, Any, None]) -> None:
        """Run the work on the handler's loop, also for a thread that uses `asyncio.run`."""
        if self._loop is None or self._loop is asyncio.get_running_loop():
            await work
        else:
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    def _open(self) -> None:
        headers, given = self._ctx.request().attempt_headers, CARRIER.get()
        if (address := headers.get(STREAM_HEADER)) is None:
            self._lacks_address = given is not None and CHECK_HEADER not in headers
            return
        if python_sdk.is_detached(self._ctx):
            raise StreamError(DETACHED)
        step = python_sdk.running_step(self._ctx)
        self._is_outside_steps = step is None
        if given is not None and (attempt := CURRENT.get()) is not None:
            given = attempt.carrier_for_step(given)
        self.carrier = given or HttpCarrier(address, python_sdk.loop_of_steps(self._ctx))
        number = python_sdk.step_number(self._ctx)
        self._passage = Passage(self.carrier, address, self._part, step, number)

    async def _end(self, raised: type[BaseException] | None) -> None:
        """Text before an exception counts, too, if that exception becomes the step's result."""
        if self._passage is None:
            return
        try:
            if raised is None or issubclass(raised, Exception):
                await self._passage.end()
            elif not (raised is GeneratorExit or self._has_attempt_ended):
                with suppress(Exception):
                    await asyncio.wait_for(self._passage.end(), INTERRUPTED_S_MAX)
        finally:
            self._passage.close()
            if isinstance(self.carrier, HttpCarrier):
                self.carrier.close()

    @property
    def _has_attempt_ended(self) -> bool:
        return self._ctx.request().attempt_finished_event.is_set()
