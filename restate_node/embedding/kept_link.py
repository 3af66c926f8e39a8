"""Keeps this process linked to its node, and runs the attempts that the node sends.

    dial ─▶ join ─▶ linked ─▶ the node dies ─▶ dial, which starts it ─▶ join ─▶ open requests again
                       └────▶ leave: the attempts suspend ─▶ close

Invariant: a request is repeated only on a new link, and unchanged. The caller makes that safe.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from contextvars import copy_context
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from restate_node.embedding.directory import prepare_home
from restate_node.embedding.errors import EmbeddingError
from restate_node.embedding.node_log import logger, relay_log
from restate_node.embedding.quiet_checks import quiet_if_check
from restate_node.runtime.asgi import AsgiApplication
from restate_node.runtime.asgi_calls import request_scope
from restate_node.runtime.real.link.connection import LinkConnection
from restate_node.runtime.real.link.dialing import Dialed, dial
from restate_node.runtime.real.link.requests import LinkResponse, answer_with, ask
from restate_node.runtime.real.link.stream import LinkStream, StreamBroken
from restate_node.runtime.watch import Watch
from restate_node.types.embedding import JOIN, LEAVE, LOG_FILE, NODE_NAME, STOPPING, Joining

DIAL_PAUSE_S: Final = 0.02
DIAL_S_MAX: Final = 90.0
"""Longer than a node takes to stop."""
STARTS_MAX: Final = 3
"""So many nodes in a row may end without a reason before the start has failed."""
RESTART_PAUSE_S: Final = 2.0
LEAVE_S_MAX: Final = 5.0
"""The time that running steps have to end. It fits into the 10 s that Docker gives."""


class KeptLink:
    """The link of one process. It belongs to the loop on which it is created."""

    def __init__(self, application: AsgiApplication, directory: Path, joining: Joining) -> None:
        self._application = application
        self._directory = directory
        self._joining = json.dumps(asdict(joining)).encode()
        self.loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._state = Watch[LinkConnection | str | None](None)
        """The link, or why there is none. None while this process joins."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_leaving = False
        self.node_pid = 0

    async def open(self) -> None:
        """Join the node, and start it if there is none. Raises EmbeddingError."""
        try:
            link = await self._join()
        except BaseException:
            await self._end_tasks()
            raise
        self._state.set(link)
        self._spawn(self._keep(link))

    async def ask(
        self, method: str, path: str, headers: Sequence[tuple[str, str]] = (), body: bytes = b""
    ) -> LinkResponse:
        """Make a request, again if the node dies. Raises EmbeddingError."""
        if asyncio.get_running_loop() is not self.loop:
            raise EmbeddingError(
                "the node was opened on another event loop, or before a fork: open it where it is "
                "used, or use the blocking form"
            )
        while True:
            link = self._state.value
            if not _is_settled(link):
                link = await self._state.until(_is_settled)
            if not isinstance(link, LinkConnection):
                raise EmbeddingError(link)
            try:
                return await ask(link, method, path, headers, body)
            except StreamBroken:
                if link.is_open:
                    raise EmbeddingError(
                        "the node has broken off its answer: see its log"
                    ) from None

    async def leave(self) -> None:
        """Take no further attempts, and wait a while for the running ones to suspend."""
        self._is_leaving = True
        if isinstance(link := self._state.value, LinkConnection):
            with suppress(StreamBroken, TimeoutError):
                async with asyncio.timeout(LEAVE_S_MAX):
                    await ask(link, "POST", LEAVE)

    async def close(self) -> None:
        """Leave, and close the link. Open requests raise EmbeddingError."""
        try:
            await self.leave()
        finally:
            link = self._state.value
            self._state.set("the node is closed: use it only within its `with` block")
            if isinstance(link, LinkConnection):
                link.close()
            await self._end_tasks()

    # ------------------------------------------------------------ joining

    async def _keep(self, link: LinkConnection) -> None:
        await link.closed.wait()
        while not self._is_leaving:
            if self._state.value is link:
                logger.warning("the embedded node has ended, and is started again")
            try:
                link = await self._join()
            except EmbeddingError as error:
                if self._state.value != str(error):
                    logger.error("the embedded node cannot be started: %s", error)
                self._state.set(str(error))
                await asyncio.sleep(RESTART_PAUSE_S)
            else:
                self._state.set(link)
                await link.closed.wait()

    async def _join(self) -> LinkConnection:
        starts = 0
        while starts < STARTS_MAX:
            dialed = await self._dial()
            if await self._is_admitted(dialed):
                return dialed.link
            starts += dialed.launcher is not None
            await asyncio.sleep(DIAL_PAUSE_S)
        log = self._directory / NODE_NAME / LOG_FILE
        raise EmbeddingError(f"the node has ended during its start: see {log}")

    async def _dial(self) -> Dialed:
        deadline_s = self.loop.time() + DIAL_S_MAX
        while self.loop.time() < deadline_s:
            try:
                dialed = await dial(prepare_home(self._directory), self._new_link)
            except OSError as error:
                raise EmbeddingError(
                    f"cannot start a node in {self._directory}: {error.strerror}; "
                    "use a directory that this user may write to, on a disk with free space"
                ) from error
            if dialed is not None:
                return dialed
            await asyncio.sleep(DIAL_PAUSE_S)
        raise EmbeddingError(
            f"the node of {self._directory} runs, but has not answered for {DIAL_S_MAX:.0f} s: "
            "end its process"
        )

    async def _is_admitted(self, dialed: Dialed) -> bool:
        """Ask the node to admit this process. False if it stops or has died; EmbeddingError if it
        refuses.
        """
        link, is_admitted = dialed.link, False
        try:
            self._spawn(relay_log(link))
            answer = await ask(link, "POST", JOIN, (), self._joining)
            if answer.status == 200:
                self.node_pid, is_admitted = int(answer.body), True
            elif answer.status != STOPPING:
                raise EmbeddingError(answer.body.decode())
        except StreamBroken:
            pass
        finally:
            if not is_admitted:
                link.close()
            if dialed.launcher is not None:
                dialed.launcher.wait()
        return is_admitted

    # ------------------------------------------------------------ attempts

    def _new_link(self) -> LinkConnection:
        return LinkConnection(lambda _, stream: self._spawn(self._run(stream)))

    async def _run(self, stream: LinkStream) -> None:
        quiet_if_check(stream.head[2])
        try:
            await answer_with(self._application, request_scope(*stream.head), stream)
        except Exception:
            logger.exception("the application has failed to answer %s", stream.head[1])

    def _spawn(self, activity: Coroutine[Any, Any, None]) -> None:
        task = self.loop.create_task(activity, context=self._context.copy())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _end_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=LEAVE_S_MAX)


def _is_settled(state: LinkConnection | str | None) -> bool:
    return state.is_open if isinstance(state, LinkConnection) else state is not None
