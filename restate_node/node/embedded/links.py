"""Accepts the processes of an embedded node's application. Each then gets a `LinkSession`.

    first `JOIN` ─▶ `first` ─▶ the process builds its node ─▶ `serve` ─▶ all joins are answered
                                        └─ that fails ─▶ `refuse` ─▶ all joins get the reason

A node without a process that runs handlers yields to a process with other options. A node that is
in use keeps its options. Only a node without any process yields to another release.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
import structlog

from restate_node.installation import installation_paths
from restate_node.node.embedded.log_relay import LogRelay
from restate_node.node.embedded.quiescence import until_idle
from restate_node.node.embedded.version_manager import VersionManager
from restate_node.node.worker_gateway.apis import LinkApis
from restate_node.node.worker_gateway.session import AdmissionError, LinkSession
from restate_node.runtime.asgi import Scope
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import respond
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.workers.embedding import EmbeddedOptions, LocalJoinRequest
from restate_node.types.workers.link import (
    JOIN,
    LEFT,
    LOG,
    NOT_NOW,
    REFUSED,
    JoinRequest,
    JoinResponse,
    ServeRequest,
    ServeResponse,
)
from restate_node.version import __version__
from restate_node.worker_pool.link_exchange import LinkedProcess
from restate_node.worker_pool.worker import Worker, WorkerInfo

logger = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class NodeComponents:
    """The parts of a ready node that answer the requests of an embedded application."""

    apis: LinkApis
    code: VersionManager
    runs_with: Callable[[EmbeddedOptions], bool]


class _LocalRegistrar:
    """The `WorkerRegistrar` of one process."""

    def __init__(self, serving: NodeComponents, joining: LocalJoinRequest) -> None:
        self._node, self._code = serving.apis.node, serving.code
        self._origin = WorkerInfo(
            name=f"{joining.host}:{joining.pid}", since_ms=self._node.clock.unix_ms()
        )
        self.stop_timeout_s = 0.0
        self.worker: Worker | None = None
        """The worker of the process. It stays set after a withdrawal: steps may still run."""

    async def register(
        self, process: LinkedProcess, offer: ServeRequest
    ) -> tuple[Worker, ServeResponse]:
        self.stop_timeout_s = offer.stop_timeout_s
        self.worker, accepted = await self._code.add(process, offer, self._origin)
        return self.worker, accepted

    @property
    def is_leaving(self) -> bool:
        return bool(self.worker and self.worker.process and self.worker.process.is_leaving)

    def withdraw(self, worker: Worker) -> None:
        self._code.remove(worker)

    async def until_idle(self, scope: Scope, stream: LinkStream) -> None:
        await until_idle(self._node, self._code, lambda: not stream.is_over)
        respond(stream, 200)


class LinkServer:
    """All links of the node, from before it is built until it has stopped."""

    def __init__(self, log: LogRelay, lock: int, stop: Callable[[str], None]) -> None:
        self._log = log
        self._lock_inode = os.fstat(lock).st_ino
        self._stop = stop
        self._tasks = TaskCenter(tasks_max=1 << 30)
        """The tasks of the links. They begin before the node's own tasks, and end after them."""
        self._links: set[LinkConnection] = set()
        self._users: dict[LinkConnection, LocalJoinRequest] = {}
        """The links whose processes have joined, or wait for that."""
        self._sessions: dict[LinkConnection, tuple[LinkSession, _LocalRegistrar]] = {}
        self._joins: set[LinkStream] = set()
        self._serving = Watch[NodeComponents | None](None)
        self._last_answer: tuple[int, str] | None = None
        self.count = Watch(0)
        self.first = Watch[LocalJoinRequest | None](None)

    @property
    def has_served(self) -> bool:
        return self._serving.value is not None

    def accept(self) -> LinkConnection:
        """Create the link for a new connection."""
        link = LinkConnection(self._on_request)
        link.at_close.append(lambda: self._forget(link))
        self._links.add(link)
        self.count.set(len(self._links))
        return link

    def serve(self, serving: NodeComponents) -> None:
        """Begin to serve the links with the parts of the node, which is now ready."""
        self._serving.set(serving)

    def refuse(self, reason: str | None) -> None:
        """Refuse all further processes that try to join.

        Without a `reason`, the refusal is temporary: the processes retry and start another node.
        """
        self._last_answer = (NOT_NOW, "") if reason is None else (REFUSED, reason)
        for stream in self._joins:
            respond(stream, *self._last_answer)

    def withdraw_workers(self) -> None:
        """Begin no further attempt. Running steps go on, and the next node gets their leases."""
        for session, _ in self._sessions.values():
            session.withdraw()

    async def outlast_leaving_workers(self) -> None:
        """Wait for the steps of the processes that are ending, for at most their stop timeouts."""
        registrars = [registrar for _, registrar in self._sessions.values() if registrar.is_leaving]
        time_s = max((registrar.stop_timeout_s for registrar in registrars), default=0)
        drains = (registrar.worker.drain() for registrar in registrars if registrar.worker)
        await wait_at_most(time_s, asyncio.gather(*drains))

    def check_installation(self) -> None:
        """Stop this node if its installation was deleted, such as an old release's directory.

        The node could no longer import a module, or start a query. It stops only once a connected
        process has an intact installation, from which the next node can start.
        """
        if not _exist(own := installation_paths()):
            others = {user.installation for user in self._users.values()} - {own}
            if any(map(_exist, others)):
                self._step_down("its installation was removed")

    async def close(self) -> None:
        """End all links. Their processes repeat open calls at the next node."""
        for link in list(self._links):
            link.close(LEFT)
        await self._tasks.stop(timeout_s=1)

    def _forget(self, link: LinkConnection) -> None:
        self._links.discard(link)
        self._users.pop(link, None)
        self._sessions.pop(link, None)
        self.count.set(len(self._links))

    def _on_request(self, link: LinkConnection, stream: LinkStream) -> None:
        path = stream.head[1]
        if path == LOG:
            self._log.add_reader(stream)
        elif link in self._sessions:
            self._sessions[link][0].answer(stream)
        elif path == JOIN:
            self._tasks.spawn(TaskKind.REQUEST, "join", self._answer_join(link, stream))
        else:
            stream.abort()

    # ------------------------------------------------------------ joining

    async def _answer_join(self, link: LinkConnection, stream: LinkStream) -> None:
        self._joins.add(stream)
        try:
            await self._join(link, await stream.receive_all())
            respond(stream, 200, msgspec.json.encode(JoinResponse(os.getpid())))
        except AdmissionError as refusal:
            respond(stream, refusal.status, str(refusal))
        except StreamBroken:
            pass
        finally:
            self._joins.discard(stream)
            stream.abort()

    async def _join(self, link: LinkConnection, body: bytes) -> None:
        """Admit the process of a link. Raises AdmissionError, StreamBroken."""
        if self._last_answer is not None:
            raise AdmissionError(*self._last_answer)
        if (release := msgspec.json.decode(body, type=JoinRequest).release) != __version__:
            if not self._users:
                raise self._step_down("an application of another release has started")
            raise AdmissionError(
                REFUSED,
                f"processes with restate-node {__version__} use this directory, and this one has "
                f"{release}: stop them first",
            )
        joining = msgspec.json.decode(body, type=LocalJoinRequest)
        if joining.lock_inode != self._lock_inode:
            raise AdmissionError(NOT_NOW, "this is the node of another directory")
        if link.is_open:
            self._users[link] = joining
        self.first.set(self.first.value or joining)
        serving = await self._serving.until(bool)
        assert serving is not None
        if not link.is_open:
            raise StreamBroken
        if joining.options is not None and not serving.runs_with(joining.options):
            # Another process with options has a session only if this node runs with them.
            if not any(self._users[one].options is not None for one in self._sessions):
                raise self._step_down("the application has other options")
            if joining.options != EmbeddedOptions():
                logger.warning(
                    "the node keeps the options that it was started with",
                    remedy="stop all processes of the application, and start them again",
                )
        registrar = _LocalRegistrar(serving, joining)
        self._sessions[link] = LinkSession(link, serving.apis, registrar, self._tasks), registrar

    def _step_down(self, reason: str) -> AdmissionError:
        self._stop(reason)
        self._last_answer = NOT_NOW, ""
        return AdmissionError(*self._last_answer)


def _exist(paths: tuple[str, ...]) -> bool:
    return all(map(os.path.exists, paths))
