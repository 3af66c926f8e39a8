"""One tunnel of an SDK on the workers' port. See `node.worker_gateway.port` and
`types.workers.tunnel`.

    introduction ─▶ token, names ─▶ verdict ─▶ discovery, registration ─▶ worker
                          ▲                            │ refused: the connection is closed
                          └── the worker dials again ──┘

An SDK answers a discovery only after the verdict. So a refusal that depends on its services becomes
the verdict of its next handshake.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

import structlog

from restate_node.node.worker_gateway.admission import AdmissionRequest
from restate_node.node.worker_gateway.port import NAME_CHARACTERS_MAX, UNSENT_BYTES_MAX, WorkersPort
from restate_node.node.worker_gateway.session import AdmissionError, Credentials
from restate_node.protocol.access.principals import Denial
from restate_node.protocol.access.unknown_credentials import FILE_GRACE_MS
from restate_node.runtime.real.services.transport import transport_options
from restate_node.runtime.real.services.tunnel import HAS_LEFT, Tunnel, tunnel_options
from restate_node.runtime.services import FailureCause, ResponseHead, ServiceError
from restate_node.runtime.task_center import TaskKind
from restate_node.types.execution.schema import CONNECTED
from restate_node.types.messages.workers import WorkerState
from restate_node.types.workers.link import NOT_NOW, SILENT_S_MAX
from restate_node.types.workers.tunnel import (
    BAD_NAME,
    ENVIRONMENT_PREFIX,
    NO_SIGNING_KEY,
    UNAUTHORIZED,
    why_no_application,
    why_no_tunnel_name,
)
from restate_node.worker_pool.worker import PreemptionReason, Worker, WorkerInfo

logger = structlog.get_logger(__name__)

LATE_REFUSALS_MAX: Final = 1024
DRAIN_MS_MAX: Final = 120_000
"""The longest drain of a tunnel. The SDK for TypeScript closes a draining tunnel after this
time."""
VERDICT_CHARACTERS_MAX: Final = 512
_FINAL_VERDICTS: Final = {400: BAD_NAME, 401: UNAUTHORIZED, 403: UNAUTHORIZED}
"""The verdicts after which an SDK does not dial again. An operator can remove the cause of any
other refusal while the worker runs."""


@dataclass(frozen=True, slots=True)
class _AuthenticatedWorker:
    """Identifies a worker that has authenticated, also in its next handshake."""

    token: str
    application: str
    name: str
    worker_id: str


class TunnelContext:
    """The options and state that all tunnels of the workers' port share."""

    def __init__(self, port: WorkersPort) -> None:
        self.port = port
        options = tunnel_options(transport_options(port.node.options))
        self.options = replace(options, memory=port.node.memory)
        self.late_refusals: dict[_AuthenticatedWorker, tuple[int, str]] = {}
        """Status and reason of the refusals that came after the verdict, oldest first."""


class TunnelHandler:
    """The `ConnectionHandler` of a tunnel."""

    has_leases = False

    def __init__(self, tunnels: TunnelContext, address: str) -> None:
        """Create the handler and its `tunnel`, which the caller attaches to the connection."""
        self._port = tunnels.port
        self._node = node = tunnels.port.node
        self._late_refusals = tunnels.late_refusals
        self._credentials = Credentials(address, None)
        self.unanswered_address: str | None = address
        self._application = ""
        self._unanswered: object | None = None
        self.worker: Worker | None = None
        self.tunnel = Tunnel(tunnels.options, node.ports.signer, self._follow_tunnel)
        self._port.receive(self)
        node.tasks.spawn(TaskKind.CONNECTION, "tunnel", self._join())

    def tick(self) -> None:
        """Implements `ConnectionHandler.tick`."""
        tunnel, worker = self.tunnel, self.worker
        services = worker.services if worker else frozenset[str]()
        try:
            owner = self._port.admission.authorize(self._credentials, self._application, services)
        except AdmissionError:
            self.close()
            return
        if tunnel.count_silence() >= SILENT_S_MAX or tunnel.unsent_bytes > UNSENT_BYTES_MAX:
            logger.warning("worker is silent, and disconnected", address=self._credentials.address)
            tunnel.end(FailureCause.TIMEOUT, f"the worker has not answered for {SILENT_S_MAX} s")
        elif worker is not None:
            before, self._unanswered = self._unanswered, tunnel.oldest_unanswered
            worker.is_stalled = before is not None and before is self._unanswered
            self._node.workers.local.offer(worker)
            self._drain_before(owner.expires_at_ms, worker)

    def _drain_before(self, expires_at_ms: int, worker: Worker) -> None:
        """Drain the tunnel before its token expires.

        An SDK reads its token only when it dials. If it reconnects with the same token, the new
        tunnel lasts for half of the token's remaining time.
        """
        drain_ms = min(DRAIN_MS_MAX, (expires_at_ms - worker.origin.since_ms) // 2)
        if worker.is_in_pool and self._node.clock.unix_ms() >= expires_at_ms - drain_ms:
            self._node.tasks.spawn(
                TaskKind.CONNECTION, "drain", self.move(), lambda _: self.close()
            )

    async def move(self) -> None:
        """Implements `ConnectionHandler.move`."""
        if self.worker is not None:
            self.worker.departure = WorkerState.RECONNECTING
            self._port.remove_worker(self.worker)
            self.tunnel.ask_to_move()
            await self.worker.drain()

    def close(self) -> None:
        """Implements `ConnectionHandler.close`."""
        self.tunnel.end(FailureCause.LEFT, HAS_LEFT)

    def _follow_tunnel(self) -> None:
        tunnel, worker = self.tunnel, self.worker
        if not tunnel.is_open:
            self._port.forget(self)
        if worker is not None and tunnel.is_leaving:
            worker.departure = WorkerState.LEFT if tunnel.is_open else WorkerState.CRASHED
            self._port.remove_worker(worker)
            worker.ask_all(PreemptionReason.NOW)
        elif worker is not None:
            worker.slots = tunnel.capacity
            self._node.workers.local.offer(worker)

    async def _join(self) -> None:
        try:
            caller = self._check(await self.tunnel.introduction())
            if not self.tunnel.is_open:
                return
            self._port.admit(self)
        except ServiceError:
            self.close()
            return
        except AdmissionError as refusal:
            self.tunnel.refuse(_verdict(refusal))
            return
        try:
            await self._serve(caller)
        except AdmissionError as refusal:
            if not self.tunnel.is_leaving:
                self._late_refusals[caller] = refusal.status, str(refusal)
            if len(self._late_refusals) > LATE_REFUSALS_MAX:
                del self._late_refusals[next(iter(self._late_refusals))]
            self.close()

    def _check(self, head: ResponseHead) -> _AuthenticatedWorker:
        """Authenticate and validate a tunnel's handshake, before discovery.

        Raises AdmissionError.
        """
        admission, credentials = self._port.admission, self._credentials
        self.unanswered_address = None
        credentials.authorization = head.header("authorization")
        self._application = (head.header("environment-id") or "").removeprefix(ENVIRONMENT_PREFIX)
        # One final verdict ends the whole worker, also if all other nodes know its token.
        token = admission.identify(credentials, FILE_GRACE_MS).name
        name = head.header("tunnel-name") or ""
        if reason := why_no_application(self._application) or why_no_tunnel_name(name):
            raise admission.refused(token, credentials, Denial(400, reason))
        admission.authorize(credentials, self._application)
        if self._node.ports.signer.public_key is None:
            raise admission.refused(token, credentials, Denial(NOT_NOW, NO_SIGNING_KEY))
        worker_id = (head.header("tunnel-worker-id") or "")[:NAME_CHARACTERS_MAX]
        caller = _AuthenticatedWorker(token, self._application, name, worker_id)
        if (refusal := self._late_refusals.pop(caller, None)) is not None:
            raise AdmissionError(*refusal)
        return caller

    async def _serve(self, caller: _AuthenticatedWorker) -> None:
        """Discover and register the tunnel's services, and add its worker.

        Raises AdmissionError.
        """
        tunnel, credentials, uri = self.tunnel, self._credentials, CONNECTED + caller.name
        tunnel.accept(uri, caller.name)
        now_ms = self._node.clock.unix_ms()
        origin = WorkerInfo("tunnel", caller.worker_id, credentials.address, caller.token, now_ms)
        worker = await self._port.admission.admit(
            AdmissionRequest(tunnel, credentials, caller.application, caller.name, uri, 0, origin)
        )
        self._port.add_worker(self, worker)
        self.worker = worker
        self._follow_tunnel()


def _verdict(refusal: AdmissionError) -> str:
    """The text that tells a worker why its tunnel is refused.

    It is a fixed verdict if the refusal is final, and otherwise the reason, reduced to the
    characters that a header allows.
    """
    line = "".join(character if " " <= character <= "~" else "?" for character in str(refusal))
    return _FINAL_VERDICTS.get(refusal.status, line[:VERDICT_CHARACTERS_MAX].strip())
