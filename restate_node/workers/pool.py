"""The pool: exchanges with the workers of any node, behind the port `ServiceTransport`.

Its deployments have no address to dial. While no worker has room, `open` waits. So an application
that is down uses up no retries. A request that is no attempt does not wait for a worker.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from restate_node.fabric.fabric import Fabric
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    FailureCause,
    RequestHead,
    ServiceTransport,
    ServiceUnreachable,
)
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.runtime.watch import Watch
from restate_node.types.execution.schema import CONNECTED, Schema
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.workers import WorkerGroup
from restate_node.workers.claims import SlotHolder, Wanted
from restate_node.workers.fabric_pipe import FabricPipes
from restate_node.workers.local_workers import LocalWorkers
from restate_node.workers.presence import Presence
from restate_node.workers.relay import RelayedRequest, RemoteWorkers
from restate_node.workers.waiting_line import WaitingLine

INVOKE: Final = "/invoke/"
RELAY_PAUSE_S: Final = 0.25
"""After a relay has ended, before the next one to the same node."""
NO_WORKER: Final = "no worker is connected: start one"


class WaitingAttempts(NamedTuple):
    """The attempts of this node's leaders that wait for a worker of one service."""

    uri: str
    service: str
    attempts: int
    longest_s: float
    has_workers: bool


class WorkerPool:
    """The `ServiceTransport` of a node: workers for their deployments, `others` for the rest."""

    def __init__(
        self, others: ServiceTransport | None, schema: Watch[Schema], tasks: TaskCenter
    ) -> None:
        self._others = others
        self._schema = schema
        self._tasks = tasks
        self.schemes: tuple[str, ...] = (CONNECTED,)
        """The beginnings of the addresses that workers serve. An embedded node adds its own."""
        self.local = LocalWorkers(self._announce)
        self._presence: Presence | None = None
        self._pipes: FabricPipes | None = None
        self._relays: dict[GenerationalNodeId, RemoteWorkers] = {}
        self._lines: dict[Wanted, WaitingLine] = {}
        self._loads: dict[str, Counter[SlotHolder]] = {}
        self._following: asyncio.Task[None] | None = None
        self._at_first_worker: Callable[[], None] | None = None
        self._is_closed = False

    def join_cluster(
        self, me: GenerationalNodeId, fabric: Fabric, alive: Watch[frozenset[GenerationalNodeId]]
    ) -> None:
        """Share workers with the other nodes."""
        self._presence = Presence(me, fabric, alive, self._tasks, self._refresh)
        self._pipes = FabricPipes(fabric, partial(LinkConnection, self._serve_relay))

    def at_first_worker(self, action: Callable[[], None]) -> None:
        """Run the action once, as soon as any node has a worker of a connected application."""
        self._at_first_worker = action
        self._notice_first_worker()

    def serves(self, uri: str) -> bool:
        """Whether requests to this address go to workers."""
        return uri.startswith(self.schemes)

    def open(self, address: EndpointAddress, head: RequestHead) -> Awaitable[Exchange]:
        """See the port."""
        if address.uri.startswith(self.schemes):
            return self._open(address, head)
        assert self._others is not None, "only nodes that can call services do"
        return self._others.open(address, head)

    async def close(self) -> None:
        """See the port. The owners of the workers close their connections."""
        self._is_closed = True
        for line in self._lines.values():
            line.dismiss(FailureCause.CLOSED, "this node is stopping")
        for exchange in [one for worker in self.local for one in worker.exchanges]:
            exchange.abort()
        if self._pipes is not None:
            self._pipes.close(is_kept=lambda _: False)
        if self._others is not None:
            await self._others.close()

    def worker_counts(self) -> Counter[str]:
        """How many workers each address has, on all nodes."""
        counts = Counter[str]()
        for group in self._all_groups():
            counts[group.uri] += group.count
        return counts

    def served(self) -> dict[str, set[str]]:
        """The services that have a worker at each address, on any node."""
        served: dict[str, set[str]] = {}
        for group in self._all_groups():
            served.setdefault(group.uri, set()).update(group.services)
        return served

    def has_workers(self, uri: str, service: str) -> bool:
        """Whether any node has a worker for the service."""
        return any(group.uri == uri and service in group.services for group in self._all_groups())

    def waiting(self) -> Iterator[WaitingAttempts]:
        for (uri, service, needs_slot), line in self._lines.items():
            if needs_slot and service is not None and line:
                yield WaitingAttempts(uri, service, len(line), line.waiting_s, line.has_workers)

    def waiting_handlers(self, uri: str, service: str) -> set[str]:
        """Those of the attempts that `waiting` counts, as `Order/run`."""
        line = self._lines.get(Wanted(uri, service, needs_slot=True))
        return {path.removeprefix(INVOKE) for path in line.paths} if line else set()

    def _all_groups(self) -> Iterator[WorkerGroup]:
        yield from self.local.groups
        for _, groups in self._presence.others() if self._presence else ():
            yield from groups

    def _notice_first_worker(self) -> None:
        action = self._at_first_worker
        if action is not None and any(one.uri.startswith(CONNECTED) for one in self._all_groups()):
            self._at_first_worker = None
            action()

    def _open(self, address: EndpointAddress, head: RequestHead) -> Awaitable[Exchange]:
        if self._is_closed:
            raise ServiceUnreachable(address, FailureCause.CLOSED, "this node is stopping")
        service = _service_in(head)
        wanted = Wanted(address.uri, service, service is not None and not address.is_for_checks)
        line = self._lines.get(wanted)
        if line is None:
            line = WaitingLine(wanted, self.local, self._loads.setdefault(wanted.uri, Counter()))
            line.use(self._holders(wanted))
        if not (wanted.needs_slot or line.has_workers):
            raise ServiceUnreachable(address, FailureCause.REFUSED, NO_WORKER)
        self._lines[wanted] = line
        if self._following is None:
            following = self._follow_schema(self._schema.value)
            self._following = self._tasks.spawn(TaskKind.WORKER, "waiting attempts", following)
        return line.open(address, head)

    def _holders(self, wanted: Wanted) -> dict[SlotHolder, int]:
        """The nodes that have workers for it, with their number."""
        holders: dict[SlotHolder, int] = {}
        others = self._presence.others() if self._presence else ()
        for node, groups in ((None, self.local.groups), *others):
            count = sum(
                group.count
                for group in groups
                if group.uri == wanted.uri
                and (wanted.service is None or wanted.service in group.services)
            )
            if count and node is None:
                holders[self.local] = count
            elif count and node is not None and (relay := self._relay_to(node)).link.is_open:
                holders[relay] = count
        return holders

    def _relay_to(self, node: GenerationalNodeId) -> RemoteWorkers:
        relay = self._relays.get(node)
        if relay is None:
            assert self._pipes is not None, "other nodes are known"
            relay = self._relays[node] = RemoteWorkers()
            relay.link.at_close.append(partial(self._pause_relay, node))
            self._pipes.open(node, relay.link)
        return relay

    def _serve_relay(self, _: LinkConnection, stream: LinkStream) -> None:
        RelayedRequest(stream, self.local, self._tasks)

    def _pause_relay(self, node: GenerationalNodeId) -> None:
        asyncio.get_running_loop().call_later(RELAY_PAUSE_S, self._forget_relay, node)

    def _forget_relay(self, node: GenerationalNodeId) -> None:
        del self._relays[node]
        self._refresh()

    def _announce(self) -> None:
        if self._presence is not None:
            self._presence.announce(self.local.groups)
        self._refresh()

    def _refresh(self) -> None:
        """Follow a change of workers or nodes. Lines in which nothing waits are built again."""
        if self._is_closed:
            return
        self._notice_first_worker()
        if self._presence is not None and self._pipes is not None:
            self._pipes.close(is_kept=self._presence.alive.value.__contains__)
        self._lines = {wanted: line for wanted, line in self._lines.items() if line}
        used = {wanted.uri for wanted in self._lines}
        self._loads = {uri: loads for uri, loads in self._loads.items() if loads or uri in used}
        for wanted, line in list(self._lines.items()):
            line.use(self._holders(wanted))
            if not (wanted.needs_slot or line.has_workers):
                line.dismiss(FailureCause.REFUSED, NO_WORKER)

    async def _follow_schema(self, before: Schema) -> None:
        """An attempt that has not begun belongs to the latest deployment. So when that changes, the
        waiting ones choose again.
        """
        while True:
            now = await self._schema.until(lambda schema, known=before: schema is not known)
            uris = {deployment.uri for deployment in now.deployments.values()}
            for (uri, service, needs_slot), line in list(self._lines.items()):
                latest = _latest(now, service)
                has_moved = latest != _latest(before, service) and (latest and latest[0]) != uri
                if needs_slot and (has_moved or uri not in uris):
                    line.dismiss(FailureCause.LEFT, "new calls go to another deployment")
            before = now


def _service_in(head: RequestHead) -> str | None:
    """The service whose handler the request invokes, if it invokes one."""
    return head.path.split("/")[2] if head.path.startswith(INVOKE) else None


def _latest(schema: Schema, service: str | None) -> tuple[str, set[str]] | None:
    """The address for new calls of the service, and its handlers there."""
    latest = schema.latest_deployment(service or "")
    return latest and (latest.uri, set(latest.services[service or ""].handlers))
