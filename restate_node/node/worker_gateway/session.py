"""One link after its join. It passes the requests of the process on, and makes it a worker.

    connected ─ SERVE ─▶ discover ─▶ `WorkerRegistrar` ─▶ worker ─ LEAVE ─▶ its attempts end
        ▲                                                                          │
        └──────────────────────────────────────────────────────────────────────────┘

Invariant: whatever ends a session, its worker is withdrawn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated, Any, Final, Protocol

import msgspec

from restate_node.node.worker_gateway.apis import LinkApis
from restate_node.protocol.workers.leases import LEASE_S
from restate_node.runtime.asgi import Scope
from restate_node.runtime.asgi_calls import request_scope
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import respond
from restate_node.runtime.link.stream import BodyTooLarge, LinkStream, StreamBroken
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.cluster.hosts import host_of
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.workers import WorkerState
from restate_node.types.workers import link as paths
from restate_node.types.workers.link import (
    SERIES_BYTES,
    TICKET_BYTES,
    TICKET_HEADER,
    ServeRequest,
    ServeResponse,
)
from restate_node.worker_pool.holder_file import WRITE_TIMEOUT_S
from restate_node.worker_pool.leases import LeaseManager
from restate_node.worker_pool.link_exchange import LinkedProcess
from restate_node.worker_pool.worker import PreemptionReason, Worker

OFFER_BYTES_MAX: Final = 4 * 1024 * 1024
NUMBER_BYTES_MAX: Final = 16
PROCESS_BYTES_MAX: Final = 64
COUNTS_BYTES_MAX: Final = 16 * 1024
_Count = Annotated[int, msgspec.Meta(gt=0, lt=1 << 31)]
_NEVER_REFUSED: Final = (paths.LEAVE, paths.SLOTS, paths.LIMITS, paths.ABANDONED, paths.HEARTBEAT)


class AdmissionError(Exception):
    """A process may not join or serve. The message is one line with the remedy."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class WorkerRegistrar(Protocol):
    """Decides whether a process gets attempts."""

    async def register(
        self, process: LinkedProcess, offer: ServeRequest
    ) -> tuple[Worker, ServeResponse]:
        """Discover and register the services of a process. Raises AdmissionError."""
        ...

    def withdraw(self, worker: Worker) -> None:
        """Give the worker no further attempts."""
        ...

    async def until_idle(self, scope: Scope, stream: LinkStream) -> None:
        """Answer the request `IDLE`."""
        ...


@dataclass(slots=True)
class Credentials:
    """The client's address and authorization header, checked for each request of a TCP link."""

    address: str
    authorization: str | None
    upgrade: Callable[[], Scope] | None = None
    """For a link within a WebSocket: returns the request that has opened it."""


class LinkSession:
    """Serves the requests of one linked process, after it has joined."""

    def __init__(
        self,
        link: LinkConnection,
        apis: LinkApis,
        registrar: WorkerRegistrar,
        tasks: TaskCenter,
        credentials: Credentials | None = None,
    ) -> None:
        self._link = link
        self._apis = apis
        self._registrar = registrar
        self._tasks = tasks
        self._credentials = credentials
        self._process = LinkedProcess(link, apis.node.ports.signer)
        self._changing = asyncio.Lock()
        self._newest: dict[str, LinkStream] = {}
        """The last report of slots, and that of limits. Their tasks may run in another order."""
        self._storing: asyncio.Task[None] | None = None
        self._departure = WorkerState.LEFT
        self.worker: Worker | None = None
        self._holder: Worker | None = None
        """The worker of this process, if it can hold leases. It stays set after a withdrawal."""
        self.lease_s = 0.0 if credentials is None else LEASE_S
        """How long the process keeps its leases to reconnect. 0 on a unix socket, which closes only
        when one side ends.
        """
        link.at_close.append(self._closed)

    def answer(self, stream: LinkStream) -> None:
        """Serve a request of the process."""
        apis = self._apis
        if apis.request_count >= apis.requests_max and stream.head[1] not in _NEVER_REFUSED:
            respond(stream, 503, f"more than {apis.requests_max} requests at once: try again later")
            stream.abort()
            return

        def ended(task: asyncio.Task[None]) -> None:
            apis.request_count -= 1
            stream.abort(paths.LEFT if task.cancelled() else "")

        if (path := stream.head[1]) in (paths.SLOTS, paths.LIMITS):
            self._newest[path] = stream
        apis.request_count += 1
        self._tasks.spawn(TaskKind.REQUEST, "link request", self._route(stream), ended)

    def withdraw(self, why: WorkerState = WorkerState.RECONNECTING) -> Worker | None:
        """Give the process no further attempts.

        Returns its worker, which may still run attempts.
        """
        if self._storing is not None:
            self._storing.cancel()
        worker, self.worker = self.worker, None
        if worker is not None:
            worker.departure = why
            self._registrar.withdraw(worker)
        return worker

    def _closed(self) -> None:
        self.withdraw(WorkerState.CRASHED)
        if self._holder is not None and (leases := self._apis.node.workers.leases) is not None:
            leases.disconnect(self._holder, self.lease_s)

    def _route(self, stream: LinkStream) -> Coroutine[Any, Any, None]:
        path: str = stream.head[1]
        if path.startswith(paths.OWN_PATHS):
            return self._answer_own(stream, path)
        try:
            ticket = bytes.fromhex(dict(stream.head[2]).get(TICKET_HEADER, ""))
        except ValueError:
            ticket = b""
        if len(ticket) != TICKET_BYTES:
            return _refuse(stream, 400, f"a call needs the header {TICKET_HEADER}")
        if self._credentials is not None:  # A caller must not choose the id of another's call.
            digest = sha256(ticket).digest()
            ticket = ticket[:SERIES_BYTES] + digest[: TICKET_BYTES - SERIES_BYTES]
        return self._apis.call(self._scope(stream, path), ticket, stream)

    async def _answer_own(self, stream: LinkStream, path: str) -> None:
        own: dict[str, Callable[[LinkStream], Coroutine[Any, Any, None]]] = {
            paths.SERVE: self._serve,
            paths.SLOTS: self._set_slots,
            paths.LIMITS: self._set_limits,
            paths.ABANDONED: self._set_abandoned,
            paths.HEARTBEAT: self._hear_watchdog,
            paths.EXITED: self._hear_watchdog,
            paths.LEAVE: self._leave,
        }
        try:
            if path in own:
                async with self._changing:
                    await own[path](stream)
            elif path == paths.RESULT:
                respond(stream, await self._store_result(stream))
            elif path == paths.IDLE:
                await self._registrar.until_idle(self._scope(stream, path), stream)
            elif path == paths.METRICS:
                await self._apis.metrics(self._scope(stream, path), stream)
            elif path == paths.DECLARATIONS:
                await self._apis.declarations(self._scope(stream, path), stream)
            elif path.startswith(f"{paths.ADMIN}/"):
                await self._apis.admin(self._scope(stream, path.removeprefix(paths.ADMIN)), stream)
            else:
                respond(stream, 404, "this node does not know the request: upgrade it")
        except AdmissionError as refusal:
            respond(stream, refusal.status, str(refusal))
        except (msgspec.DecodeError, BodyTooLarge):
            respond(stream, 400, "the request is malformed, or too large")
        except StreamBroken:
            return
        await stream.drained()

    def _scope(self, stream: LinkStream, path: str) -> Scope:
        scope, credentials = request_scope(stream.head[0], path, stream.head[2]), self._credentials
        if credentials is not None:
            scope["client"] = credentials.address, 0
            if credentials.authorization is not None:
                scope["headers"].insert(0, (b"authorization", credentials.authorization.encode()))
        return scope

    async def _serve(self, stream: LinkStream) -> None:
        offer = msgspec.json.decode(await stream.receive_all(OFFER_BYTES_MAX), type=ServeRequest)
        self.withdraw()
        self._process.is_leaving = offer.is_leaving
        self._departure = WorkerState.REGISTERED if offer.only_registers else WorkerState.LEFT
        if offer.process:
            self._process.use_leases(offer)
        worker, accepted = await self._register(offer)
        if not self._link.is_open:
            self._closed()
        elif offer.is_leaving:
            worker.preemption = self._at_shutdown(worker)
            self.withdraw(WorkerState.LEFT)
        else:
            await self._apis.node.workers.versions.until_routed(worker.uri)
        respond(stream, 200, msgspec.json.encode(accepted))

    async def _register(self, offer: ServeRequest) -> tuple[Worker, ServeResponse]:
        """Register the process as a worker.

        The worker gets its concurrency slots only once it is stored as a lease holder, because a
        restarted node must wait for its steps. The answer waits only briefly for that write, so a
        slow disk does not block `connect`.
        """
        leases = self._apis.node.workers.leases if offer.process else None
        self._process.is_stored = leases is None or offer.is_leaving
        worker, accepted = await self._registrar.register(self._process, offer)
        self.worker = worker
        if leases is not None:
            self._holder = worker
            leases.connect(worker, offer.leases)
            if not self._process.is_stored:
                storing = self._store(worker, offer.process, leases)
                self._storing = self._tasks.spawn(TaskKind.BACKGROUND, "store worker", storing)
                await asyncio.wait([self._storing], timeout=WRITE_TIMEOUT_S)
        return worker, accepted

    async def _store(self, worker: Worker, process: str, leases: LeaseManager) -> None:
        await leases.until_stored(process, self._is_on_other_host)
        self._process.is_stored = True
        self._apis.node.workers.local.offer(worker)

    def _is_on_other_host(self, peer: GenerationalNodeId) -> bool:
        """Whether the peer is on another host. Members of one host crash together."""
        node = self._apis.node
        other = node.cache.nodes.value.node(peer.id)
        return other is not None and other.host != host_of(str(node.options.node_name))

    async def _set_slots(self, stream: LinkStream) -> None:
        slots = msgspec.json.decode(await stream.receive_all(NUMBER_BYTES_MAX), type=int)
        if self.worker is not None and stream is self._newest[paths.SLOTS]:
            self.worker.slots = slots
            self._apis.node.workers.local.offer(self.worker)
        respond(stream, 200)

    async def _set_limits(self, stream: LinkStream) -> None:
        body = await stream.receive_all(OFFER_BYTES_MAX)
        limits = msgspec.json.decode(body, type=dict[str, int])
        if stream is self._newest[paths.LIMITS]:
            self._process.limits = limits
        if self.worker is not None:
            self._apis.node.workers.local.offer(self.worker)
        respond(stream, 200)

    async def _set_abandoned(self, stream: LinkStream) -> None:
        body = await stream.receive_all(COUNTS_BYTES_MAX)
        self._process.abandoned = msgspec.json.decode(body, type=dict[str, _Count])
        respond(stream, 200)

    async def _store_result(self, stream: LinkStream) -> int:
        """Pass a step's result to the leader of its partition. Returns the status of the answer."""
        header = dict(stream.head[2]).get(paths.STEP_HEADER, "")
        step = msgspec.json.decode(header, type=paths.FinishedStep)
        holder = self._holder
        if holder is None or step.invocation not in self._process.leases:
            return paths.REFUSED
        return await self._apis.step_results.store(step, holder.uri, stream)

    async def _hear_watchdog(self, stream: LinkStream) -> None:
        """Renew or revoke the leases of the process that a watchdog names. The id of a process is a
        secret, so the watchdog needs no other proof.
        """
        process = (await stream.receive_all(PROCESS_BYTES_MAX)).decode(errors="replace")
        if (leases := self._apis.node.workers.leases) is not None:
            (leases.renew if stream.head[1] == paths.HEARTBEAT else leases.revoke)(process)
        respond(stream, 200)

    async def _leave(self, stream: LinkStream) -> None:
        self._process.is_leaving = True
        has_failed = paths.FAILED_HEADER in dict(stream.head[2])
        worker = self.withdraw(WorkerState.CRASHED if has_failed else self._departure)
        if worker is not None:
            await worker.drain(self._at_shutdown(worker))
        respond(stream, 200)

    def _at_shutdown(self, worker: Worker) -> PreemptionReason:
        """Choose how the attempts of a stopping worker are preempted.

        An embedded application only finishes its running steps, because its next version continues
        the attempts.
        """
        if worker.process is None:
            return PreemptionReason.NOW
        return PreemptionReason.SOON if self._credentials else PreemptionReason.UNLESS_JOB


async def _refuse(stream: LinkStream, status: int, reason: str) -> None:
    respond(stream, status, reason)
