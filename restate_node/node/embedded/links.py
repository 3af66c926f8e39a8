"""Accepts the processes of an embedded node's application, and answers their requests.

    first `JOIN` ─▶ `wishes` ─▶ the process builds its node ─▶ `serve` ─▶ all joins are answered
                                        └─ that fails ─▶ `refuse` ─▶ all joins get the reason

A node that no process uses any more gives way to a process of another release, or with other
wishes. One that is in use refuses another release, and keeps its options.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Final

import msgspec
import structlog

from restate_node import __version__
from restate_node.cluster.metadata_errors import MetadataError
from restate_node.node.embedded.code import OtherApplication, RunningCode
from restate_node.node.embedded.idleness import until_idle
from restate_node.node.embedded.log_relay import LogRelay
from restate_node.node.node import Node
from restate_node.roles.admin.discovery import DiscoveryFailed
from restate_node.roles.admin.registry import RegistryRefused
from restate_node.runtime.asgi import TICKET, WHOLE_BODY, AsgiApplication
from restate_node.runtime.asgi_calls import request_scope
from restate_node.runtime.ports import StoreError
from restate_node.runtime.real.link.connection import LinkConnection
from restate_node.runtime.real.link.requests import answer_with, respond
from restate_node.runtime.real.link.stream import LinkStream, StreamBroken
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.runtime.watch import Watch
from restate_node.types import embedding
from restate_node.types.embedding import REFUSED, STOPPING, Joining, NodeWishes

logger = structlog.get_logger(__name__)

NOT_REGISTERED: Final = (DiscoveryFailed, RegistryRefused, MetadataError, StoreError)


@dataclass(frozen=True, slots=True)
class Serving:
    """The parts of a node that is ready."""

    node: Node
    code: RunningCode
    ingress: AsgiApplication
    runs_with: Callable[[NodeWishes], bool]


class _Release(msgspec.Struct):
    """The field of `Joining` that all releases have."""

    release: str


class Links:
    """All links of the node, from before it is built until it has stopped."""

    def __init__(self, log: LogRelay, stop: Callable[[str], None]) -> None:
        self._log = log
        self._stop = stop
        self._tasks = TaskCenter(tasks_max=1 << 30)
        """Not those of the node: these begin earlier, and end later."""
        self._links: set[LinkConnection] = set()
        self._users: set[LinkConnection] = set()
        """The links whose processes have joined, or wait for that."""
        self._joins: set[LinkStream] = set()
        self._serving = Watch[Serving | None](None)
        self._last_answer: tuple[int, str] | None = None
        self._call_count = 0
        self.count = Watch(0)
        self.wishes = Watch[NodeWishes | None](None)

    @property
    def has_served(self) -> bool:
        return self._serving.value is not None

    def accept(self) -> LinkConnection:
        """The protocol for a new connection."""
        link = LinkConnection(self._on_request)
        self._links.add(link)
        self.count.set(len(self._links))
        self._spawn("link", self._follow(link))
        return link

    def serve(self, serving: Serving) -> None:
        """The node is ready."""
        self._serving.set(serving)

    def refuse(self, reason: str | None) -> None:
        """Admit no further process. Without a reason they try again, and start another node."""
        self._last_answer = (STOPPING, "") if reason is None else (REFUSED, reason)
        for stream in self._joins:
            respond(stream, *self._last_answer)

    async def close(self) -> None:
        """End all links. Their processes repeat open calls at the next node."""
        for link in self._links:
            link.close()
        await self._tasks.stop(timeout_s=1)

    def _spawn(self, name: str, activity: Coroutine[Any, Any, None]) -> None:
        self._tasks.spawn(TaskKind.REQUEST, name, activity)

    async def _follow(self, link: LinkConnection) -> None:
        await link.closed.wait()
        self._links.discard(link)
        self._users.discard(link)
        self.count.set(len(self._links))
        await self._withdraw(link)

    def _on_request(self, link: LinkConnection, stream: LinkStream) -> None:
        serving, path = self._serving.value, stream.head[1]
        if path == embedding.LOG:
            self._log.add_reader(stream)
        elif path == embedding.JOIN:
            self._spawn("join", self._answer_join(link, stream))
        elif serving is None:
            stream.abort()
        elif path == embedding.LEAVE:
            self._spawn("leave", self._leave(link, stream))
        elif path == embedding.IDLE:
            self._spawn("idle", self._answer_idle(serving, stream))
        else:
            self._spawn("call", self._call(serving, stream))

    # ------------------------------------------------------------ joining and leaving

    async def _answer_join(self, link: LinkConnection, stream: LinkStream) -> None:
        self._joins.add(stream)
        try:
            answer = await self._join(link, await stream.receive_all())
            respond(stream, *answer)
        except StreamBroken:
            pass
        except OtherApplication as error:
            respond(stream, REFUSED, str(error))
        except NOT_REGISTERED as error:
            respond(stream, REFUSED, f"the application cannot be registered: {error}")
        finally:
            self._joins.discard(stream)
            stream.abort()

    async def _join(self, link: LinkConnection, body: bytes) -> tuple[int, str]:
        if self._last_answer is not None:
            return self._last_answer
        is_in_use = any(user.is_open for user in self._users)
        if (release := msgspec.json.decode(body, type=_Release).release) != __version__:
            if not is_in_use:
                return self._give_way("an application of another release has started")
            return REFUSED, (
                f"processes with restate-node {__version__} use this directory, and this one has "
                f"{release}: stop them first"
            )
        joining = msgspec.json.decode(body, type=Joining)
        self._users.add(link)
        self.wishes.set(self.wishes.value or joining.wishes)
        serving = await self._serving.until(bool)
        assert serving is not None
        if not serving.runs_with(joining.wishes):
            if not is_in_use:
                return self._give_way("the application has other options")
            if joining.wishes != NodeWishes():
                logger.warning(
                    "the node keeps the options that it was started with",
                    remedy="stop all processes of the application, and start them again",
                )
        await serving.code.add(link, joining)
        return 200, str(os.getpid())

    def _give_way(self, reason: str) -> tuple[int, str]:
        self._stop(reason)
        self._last_answer = STOPPING, ""
        return self._last_answer

    async def _leave(self, link: LinkConnection, stream: LinkStream) -> None:
        """The end of its request makes an SDK suspend, once the running steps are done."""
        self._spawn("withdrawal", self._withdraw(link))
        await asyncio.sleep(0)
        for attempt in list(link.asked.values()):
            attempt.finish()
        for attempt in list(link.asked.values()):
            await attempt.ended()
        respond(stream, 200)

    async def _withdraw(self, link: LinkConnection) -> None:
        if (serving := self._serving.value) is not None:
            try:
                await serving.code.remove(link)
            except NOT_REGISTERED as error:
                logger.error("remaining processes not registered", reason=str(error))

    # ------------------------------------------------------------ calls

    async def _answer_idle(self, serving: Serving, stream: LinkStream) -> None:
        await until_idle(serving.node, serving.code, lambda: not stream.is_over)
        respond(stream, 200)

    async def _call(self, serving: Serving, stream: LinkStream) -> None:
        calls_max = serving.node.live.options.ingress.concurrent_api_requests_limit
        if self._call_count >= calls_max:
            respond(stream, 503, f"more than {calls_max} requests at once: try again later")
            stream.abort()
            return
        method, path, headers = stream.head
        scope = request_scope(method, path, headers)
        scope[TICKET] = bytes.fromhex(dict(headers)[embedding.TICKET_HEADER])
        if (body := stream.whole_body()) is not None:
            scope[WHOLE_BODY] = body
        self._call_count += 1
        try:
            await answer_with(serving.ingress, scope, stream)
        finally:
            self._call_count -= 1
