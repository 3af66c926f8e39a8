"""A cluster in the process of a test.

    async with cluster(app, nodes=3) as restate:          on the loop of the simulator: virtual time
        await restate.call("Greeter/greet", "Ada")        on any other: real time, real ports
        restate.kill(restate.leader("Counter/ann"))

The event loop of the test decides. On the simulator's loop (`run`, or the fixture) there are no
sockets, time is virtual, a seed determines the order of all events, and nodes can be killed. On an
ordinary loop, time is real, ingress and admin API have ports on the loopback address, services may
run elsewhere, and nodes can only be stopped gracefully.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from os import PathLike
from typing import TYPE_CHECKING, Final, get_args

from restate_node.client.sdk import python_sdk
from restate_node.node.node import Node
from restate_node.protocol.limits.declarations import is_stored, stored
from restate_node.roles.admin.discovery import DeploymentAddress, DiscoveryFailed
from restate_node.roles.admin.registry import Registration, RegistryError, SchemaRegistry
from restate_node.runtime.link.requests import LinkResponse
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.services import SimServices
from restate_node.testing.applications import Application
from restate_node.testing.asgi import AsgiApplication
from restate_node.testing.client import Ask, Client, InvocationStatus, Reply
from restate_node.testing.cluster_node import ClusterNode
from restate_node.testing.errors import (
    DoesNotFit,
    NotPossible,
    NotRegistered,
    StartFailed,
    StuckError,
    TestingError,
)
from restate_node.testing.machines import Machines
from restate_node.testing.payloads import Form, PayloadCodec
from restate_node.testing.replays import journals_in, mismatch_line, mismatch_of
from restate_node.testing.streams import write_at
from restate_node.testing.timer_tracker import failed_too_often, is_modest
from restate_node.testing.tracebacks import TracebackFilter
from restate_node.testing.virtual_time import VirtualTime
from restate_node.types.execution.attempts import ErrorCode
from restate_node.types.execution.failure_messages import headline
from restate_node.types.execution.schema import HandlerDefaults, ResolvedHandler
from restate_node.types.options.node import NodeOptions
from restate_node.types.partition_keys import partition_key_of_key

if TYPE_CHECKING:
    from restate import RestateClient

NODES_POSSIBLE: Final = (1, 3, 5)
PARTITIONS_MAX: Final = 64
POLL_S: Final = 0.02
START_S_MAX: Final = 60.0
SETTLE_S_MAX: Final = 120.0
REPLAY_S_MAX: Final = 60.0
LOG_LINES_MAX: Final = 1000
KNOWN_POLLS_MAX: Final = 100
FAILURE_CHARACTERS_MAX: Final = 300
FAILING_S_MAX: Final = 30
SHOWN_MAX: Final = 10
"""Maximum number of invocations in the message of `StuckError`."""


@dataclass(frozen=True, slots=True)
class ClusterOptions:
    """The options of a test's cluster."""

    nodes: int = 1
    """1, 3 or 5. With more than one, records have two copies."""
    partitions: int = 2
    options: NodeOptions = field(default_factory=NodeOptions)
    """Options of each node. The cluster sets name, addresses and roles itself."""
    payloads: Form | None = None
    """The form of arguments and results, where a handler has two."""
    failures_max: int | None = None
    """This many failures of a handler in a row end the test, whatever its policy allows."""
    all_tracebacks: bool = False
    """Whether the SDK logs each failed attempt."""

    def __post_init__(self) -> None:
        if self.nodes not in NODES_POSSIBLE:
            raise NotPossible(f"nodes={self.nodes}: use one of {NODES_POSSIBLE}")
        if not 1 <= self.partitions <= PARTITIONS_MAX:
            raise NotPossible(f"partitions={self.partitions}: use 1 to {PARTITIONS_MAX}")
        if self.payloads not in (None, *get_args(Form)):
            raise NotPossible(f"payloads={self.payloads!r}: use 'json' or 'typed'")
        limit = self.failures_max
        if limit is not None and (type(limit) is not int or limit < 1):
            raise NotPossible(f"failures_max={limit!r}: use a whole number from 1 on")


@dataclass(frozen=True, slots=True)
class NodeUrls:
    """Addresses of a node's ports, only in real time."""

    ingress: str
    admin: str


@dataclass(slots=True)
class ClusterComponents:
    """The parts of a cluster."""

    options: ClusterOptions
    machines: Machines
    network: SimNetwork
    services: SimServices
    users: list[Incarnation]
    """The processes of the test and its applications."""
    urls: NodeUrls | None = None
    log: deque[str] = field(default_factory=lambda: deque[str](maxlen=LOG_LINES_MAX))
    applications: list[Application] = field(default_factory=list[Application])
    tracebacks: TracebackFilter = field(default_factory=TracebackFilter)


class Cluster(Client):
    """A running cluster, as tests use it."""

    def __init__(self, parts: ClusterComponents) -> None:
        super().__init__(parts.machines)
        self._parts = parts
        self._time: VirtualTime | None = None
        self._waiting: asyncio.Task[object] | None = None
        self._stuck: StuckError | None = None
        self._requests = 0
        self._in_doubt: str | None = None
        """The latest handler whose argument or result differed between its JSON and its typed form.
        """
        self._as_node = ClusterNode(self)

    # ------------------------------------------------------------ state

    @property
    def client(self) -> RestateClient:
        """The SDK's typed client, as `node.client` is. Its failures are `restate.HttpError`."""
        return self._as_node.client

    @property
    def nodes(self) -> tuple[str, ...]:
        """Names of all nodes, running or not."""
        return tuple(self._machines.by_name)

    @property
    def running(self) -> tuple[str, ...]:
        """Names of the nodes that accept requests."""
        return tuple(machine.name for machine in self._machines.ready)

    @property
    def time(self) -> VirtualTime:
        """The virtual clock. Raises NotPossible in real time."""
        if self._time is None:
            raise NotPossible("time is real here: use the fixture without time='real', or run()")
        return self._time

    @property
    def log(self) -> tuple[str, ...]:
        """The latest log lines of the nodes."""
        return tuple(self._parts.log)

    @property
    def history(self) -> str:
        """A hash of all events. Equal for two runs with the same seed."""
        loop = self._machines.processes
        if not isinstance(loop, SimLoop):
            raise NotPossible("the history is not reproducible in real time")
        return loop.log.digest()

    @property
    def ingress_url(self) -> str:
        """Address of the ingress. Only in real time."""
        return self._urls.ingress

    @property
    def admin_url(self) -> str:
        """Address of the admin API. Only in real time."""
        return self._urls.admin

    # ------------------------------------------------------------ applications

    async def register(self, application: AsgiApplication) -> Application:
        """Register an application. Handlers that are already registered get new revisions.

        Args:
            application: What `restate.app` returns, or the ASGI application of another SDK.

        Returns:
            A handle that crashes and starts it.

        Raises:
            NotRegistered: The cluster has rejected it.
        """
        if (warning := python_sdk.prepare()) is not None:
            logging.getLogger(__name__).warning(warning)
        parts = self._parts
        number = len(parts.applications) + 1
        time = self._time
        placed = Application(
            f"app-{number}",
            application,
            parts.services,
            self._machines.processes,
            parts.users,
            None if time is None else time.unix_ms,
            self._post,
        )
        placed.start()
        parts.applications.append(placed)
        await self._register(placed.uri)
        await self._as_node.set_up(application)
        return placed

    async def register_url(self, uri: str, *, use_http_11: bool = False) -> None:
        """Register an HTTP deployment. Only in real time.

        Args:
            uri: Its address, or the ARN of an AWS Lambda function.
            use_http_11: Whether it lacks HTTP/2.

        Raises:
            NotRegistered: The cluster has rejected it.
        """
        if self._time is not None:
            raise NotPossible("there are no sockets in virtual time: register an ASGI application")
        await self._register(uri, use_http_11=use_http_11)

    async def replay(self, path: str | PathLike[str]) -> None:
        """Replay journals against the registered code. No step runs.

        Args:
            path: A file from `restatectl invocations export`.

        Raises:
            DoesNotFit: The code departs from a journal.
            NotPossible: The file cannot be replayed.
        """
        timeout_s = None if self._time is None else REPLAY_S_MAX  # A breakpoint may take long.
        lines: list[str] = []
        for journal in journals_in(path):
            mismatch = await self._ask(partial(mismatch_of, journal=journal, timeout_s=timeout_s))
            if mismatch is not None:
                lines.append(mismatch_line(journal, mismatch))
        if lines:
            error = DoesNotFit(lines[0])
            for line in lines[1:]:
                error.add_note(line)
            raise error

    # ------------------------------------------------------------ faults

    def kill(self, node: str) -> None:
        """Kill a node at once, like kill -9. Data that it had not synced is lost."""
        self._machines.kill(node)

    async def stop(self, node: str) -> None:
        """Stop a node gracefully, like SIGTERM. It first hands over its leaderships."""
        await self._machines.stop(node)

    async def start(self, node: str) -> None:
        """Start a node that is down, and wait until it is ready."""
        self._machines.start(node)
        machine = self._machines.find(node)
        await self._until(lambda: machine.is_ready, f"{node} is ready", START_S_MAX)

    def partition(self, *groups: Sequence[str]) -> None:
        """Split the network. Only nodes of the same group reach each other."""
        self._machines.partition(groups)

    def heal(self) -> None:
        """Reconnect all nodes."""
        self._machines.heal()

    def leader(self, key: str, *, scope: str | None = None) -> str:
        """The node that leads the partition of a virtual object's or workflow's key."""
        alive = self._machines.ready
        if not alive or alive[0].node is None:
            raise NotPossible("no node is running")
        table = alive[0].node.cache.partition_table.value
        partition = table.partition_of(partition_key_of_key(key, scope))
        leader = None if partition is None else self._machines.leader_of(partition.id)
        if leader is None:
            raise NotPossible("the partition has no leader now: await settled() first")
        return leader

    async def settled(self) -> None:
        """Wait until every running node is ready and every partition has a leader."""
        await self._until(
            lambda: self._machines.is_settled, "every partition has a leader", SETTLE_S_MAX
        )

    # ------------------------------------------------------------ for the code that starts the
    # cluster

    @property
    def activity(self) -> object:
        """A value that changes whenever something happens without time passing."""
        traffic = tuple(application.traffic for application in self._parts.applications)
        return self._machines.progress, traffic, self.asked

    async def start_all(self) -> None:
        """Start every node. Returns when the cluster survives the loss of any node."""
        for name in self.nodes:
            self._machines.start(name)
        machines = self._machines
        await self._until(
            lambda: len(machines.ready) == len(self.nodes), "all nodes are up", START_S_MAX
        )
        await self._until(
            lambda: machines.survives_any_kill and machines.is_settled,
            "any one node may be killed",
            SETTLE_S_MAX,
        )

    def begin(self, time: VirtualTime | None, edges: NodeUrls | None) -> None:
        """Complete the start of the cluster, with its clock and the addresses of its ports."""
        self._time, self._parts.urls = time, edges

    def as_current_node(self) -> AbstractContextManager[None]:
        """Within the block, `current_node` returns this cluster."""
        return self._as_node.offered(self._time)

    @contextmanager
    def waited_for(self) -> Generator[None]:
        """Within the block, raise StuckError if the task waits for what can never happen."""
        former, self._waiting = self._waiting, asyncio.current_task()
        try:
            with self._stuck_raised():
                yield
        except Exception as error:
            for note in self._choices(error):
                if note not in getattr(error, "__notes__", ()):
                    error.add_note(note)
            raise
        finally:
            self._waiting = former

    async def explain_stuck(self, why: str = "the test waits in vain") -> None:
        """Interrupt the waiting test with an explanation, and each distinct traceback once."""
        open_ones = [each for each in await self.invocations() if each.status != "completed"]
        if self._waiting is None:
            return
        shown = open_ones[:SHOWN_MAX]
        waiting = "; ".join(map(_describe, shown)) or "none"
        self._stuck = StuckError(f"{why}; invocations that have not ended: {waiting}")
        details = ((each.last_failure or "").partition("\n")[2] for each in shown)
        for detail in filter(None, dict.fromkeys(details)):
            self._stuck.add_note(detail.rstrip())
            self._parts.tracebacks.forget()
        self._waiting.cancel()

    async def watch_failures(self) -> None:
        """Report handlers that keep failing. In real time, a retry policy may take an hour to give
        up. So this interrupts a test that waits for an answer while a handler keeps raising. Runs
        until it is cancelled.
        """
        polls: dict[object, int] = {}
        while True:
            await asyncio.sleep(1)
            found: list[InvocationStatus] = []
            with suppress(TestingError):  # Nodes may be stopped.
                found = await self.invocations() if self._requests else []
            failing = [each for each in found if _origin_of_error(each) is not None]
            limit = self._parts.options.failures_max
            most = max((each.retry_count for each in failing), default=0)
            origins = map(_origin_of_error, filter(self._is_timed, failing))
            polls = {origin: polls.get(origin, 0) + 1 for origin in origins}
            if limit is not None and most >= limit:
                await self.explain_stuck(failed_too_often(most))
            elif max(polls.values(), default=0) >= FAILING_S_MAX:
                polls = {}
                why = f"a handler has kept failing for {FAILING_S_MAX} s"
                await self.explain_stuck(f"{why} (failures_max= sets another limit)")

    # ------------------------------------------------------------ inside

    def _is_timed(self, failing: InvocationStatus) -> bool:
        """Whether `watch_failures` applies its timeout to this failing invocation.

        It does unless a limit on failures or attempts will soon end the retries.
        """
        node = next((machine.node for machine in self._machines.ready), None)
        if failing.status == "paused" or node is None:
            return True
        if self._parts.options.failures_max is not None:
            return False
        names = failing.columns["target_service_name"], failing.columns["target_handler_name"]
        defaults = HandlerDefaults.of(node.options)
        handler = node.cache.schema.value.handler(*names, defaults)
        has_own_policy = handler is not None and handler.retry != defaults.retry
        attempts = handler and defaults.caps.capped_attempts(handler.retry.attempts_max)
        return not (has_own_policy and is_modest(attempts))

    def _choices(self, error: Exception) -> Iterator[str]:
        """Notes for a test's error that name the options which may fix it."""
        if self._in_doubt is not None:
            yield (
                f"{self._in_doubt} has a value with two forms. If the test means the other one, "
                "give the marker or the cluster payloads='json' or payloads='typed'"
            )
        if self._parts.tracebacks.has_dropped and isinstance(error, AssertionError):
            yield "tracebacks of handlers were left out of the log: all_tracebacks=True keeps them"

    @contextmanager
    def _stuck_raised(self) -> Generator[None]:
        try:
            yield
        except asyncio.CancelledError:
            task, stuck = asyncio.current_task(), self._stuck
            if stuck is None or task is None or task is not self._waiting:
                raise
            self._stuck = None
            task.uncancel()
            raise stuck from None

    async def _ask(self, ask: Ask[Reply]) -> Reply:
        """Send a request.

        A stuck request raises StuckError from this call, so that `pytest.raises` can expect it.
        """
        self._requests += 1
        try:
            with self._parts.tracebacks.held_back(), self._stuck_raised():
                await self._as_node.deferred_sends()
                return await super()._ask(ask)
        finally:
            self._requests -= 1

    async def _post(self, path: str, body: bytes) -> LinkResponse:
        """Pass a handler's stream write to a node. It does not count as a request of the test."""
        try:
            return await super()._ask(partial(write_at, path=path, body=body))
        except TestingError as error:
            raise ConnectionError(str(error)) from None

    def _payloads(self, handler: ResolvedHandler) -> PayloadCodec:
        applications = reversed(self._parts.applications)
        serdes = (each.serdes(handler.service, handler.handler) for each in applications)

        def on_doubt() -> None:
            self._in_doubt = f"{handler.service}/{handler.handler}"

        found, form = next(filter(None, serdes), None), self._parts.options.payloads
        return PayloadCodec(handler.output.content_type, found, form, on_doubt)

    @property
    def _urls(self) -> NodeUrls:
        if self._parts.urls is None:
            raise NotPossible("there are no ports in virtual time: use time='real'")
        return self._parts.urls

    async def _register(self, uri: str, *, use_http_11: bool = False) -> None:
        wanted = Registration(address=DeploymentAddress(uri, use_http_11, {}), force=True)
        try:
            registered = await self._ask(lambda node: _registry(node).register(wanted))
        except (DiscoveryFailed, RegistryError) as error:
            raise NotRegistered(str(error)) from None
        await self._everybody_knows(registered.schema.version)
        for service in registered.deployment.services.keys() & registered.schema.derived(stored):
            await self._ask(lambda node, one=service: _until_stored(node, one))

    async def _everybody_knows(self, version: int) -> None:
        """Wait until every connected node knows the new services."""
        for _ in range(KNOWN_POLLS_MAX):
            nodes = (machine.node for machine in self._machines.ready)
            if all(
                node is not None and node.cache.schema.value.version >= version for node in nodes
            ):
                return
            await asyncio.sleep(POLL_S)

    async def _until(self, condition: Callable[[], bool], what: str, seconds: float) -> None:
        """Wait for a condition. Raises StartFailed after a timeout."""
        polls = 0
        while not condition():
            self._machines.check()
            polls += 1
            if polls * POLL_S > seconds:
                raise StartFailed(f"not within {seconds:.0f} s: {what}; see `log` for the reason")
            await asyncio.sleep(POLL_S)


def _registry(node: Node) -> SchemaRegistry:
    services = node.ports.services
    assert services is not None, "every node under test can call services"
    return SchemaRegistry(node.cache, node.client, services, node.clock, node.ports.stream())


def _describe(open_one: InvocationStatus) -> str:
    """One invocation with its last failure, without the stack trace."""
    failure = headline(open_one.last_failure or "no failure")
    return f"{open_one.target} {open_one.status} ({failure[:FAILURE_CHARACTERS_MAX]})"


def _origin_of_error(one: InvocationStatus) -> object:
    """A key for the error with which a handler keeps failing.

    None if the handler does not raise.
    """
    if one.columns["last_failure_error_code"] != ErrorCode.SERVICE_ERROR:
        return None
    is_between_attempts = one.status in ("backing-off", "paused")
    return (one.id, one.last_failure) if is_between_attempts else None


async def _until_stored(node: Node, service: str) -> None:
    await node.cache.schema.until(lambda schema: is_stored(schema, service))
