"""Creates a cluster on the current event loop, waits until it is ready, and ends it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable
from contextlib import ExitStack, asynccontextmanager, contextmanager
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from restate_node.protocol.settings import of_tasks
from restate_node.runtime.ports import Clock
from restate_node.runtime.services import ServiceTransport
from restate_node.runtime.simulated.hosts import Incarnation, SimClock, current_incarnation
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.runtime.simulated.patching import Patch, patched, replaced
from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.runtime.simulated.services import SimServices
from restate_node.testing import sdk_clock
from restate_node.testing.asgi import AsgiApplication
from restate_node.testing.cluster_handle import Cluster, ClusterComponents, ClusterOptions
from restate_node.testing.machines import (
    AsyncioProcessRunner,
    Environment,
    Machines,
    ProcessRunner,
    node_options,
)
from restate_node.testing.payloads import Form
from restate_node.testing.threads import LibraryThreads
from restate_node.testing.timer_tracker import TimerTracker
from restate_node.testing.virtual_time import VirtualTime
from restate_node.types.options.node import NodeOptions

T = TypeVar("T")

TEST: Final = "test"
"""The simulated process of the test itself."""
START_UNIX_MS: Final = 1_767_225_600_000
"""Virtual time starts with the year 2026."""


@dataclass(frozen=True, slots=True)
class VirtualEnvironment:
    """The clocks and services in virtual time. Nothing leaves the process."""

    time: SimClock
    in_memory: SimServices

    def clock(self, host: str) -> Clock:
        """All machines have the same correct clock."""
        del host
        return self.time

    def services(self, incarnation: Incarnation) -> ServiceTransport:
        return self.in_memory.mount(incarnation)

    def query_program(self) -> None:
        """Return no query program: SQL needs the admin port, which is open only in real time."""


@asynccontextmanager
async def cluster(
    *applications: AsgiApplication,
    nodes: int = 1,
    partitions: int = 2,
    options: NodeOptions | None = None,
    seed: int = 0,
    payloads: Form | None = None,
    failures_max: int | None = None,
    all_tracebacks: bool = False,
) -> AsyncGenerator[Cluster]:
    """Run a cluster within `async with`. Time is virtual within `run`, and otherwise real.

    Args:
        *applications: What `restate.app` returns. Each is registered.
        nodes: 1, 3 or 5.
        partitions: The number of partitions.
        options: Those of each node.
        seed: For the random numbers of the nodes in real time. Within `run`, its seed applies.
        payloads: The form of arguments and results, `json` or `typed`. By default both work.
        failures_max: This many failures of a handler in a row raise `StuckError`.
        all_tracebacks: Whether the SDK logs each failed attempt.

    Yields:
        The running cluster.

    Raises:
        NotPossible: An argument is wrong.
        StartFailed: The cluster did not start.
        NotRegistered: It has rejected an application.
    """
    chosen = ClusterOptions(
        nodes, partitions, options or NodeOptions(), payloads, failures_max, all_tracebacks
    )
    async with started(applications, chosen, seed) as restate:
        with restate.waited_for():
            yield restate


@asynccontextmanager
async def started(
    applications: Iterable[AsgiApplication], options: ClusterOptions, seed: int
) -> AsyncGenerator[Cluster]:
    """Start a test cluster, register the applications, and yield the cluster until the block ends.

    Unlike `cluster`, this is for callers that run the test in another task. That task must use
    `waited_for`.
    """
    loop = asyncio.get_running_loop()
    starting = _virtual(loop, options) if isinstance(loop, SimLoop) else _real(options, seed)
    async with starting as restate:
        with restate.as_current_node():
            for application in applications:
                await restate.register(application)
            yield restate


def run(test: Callable[[], Coroutine[Any, Any, T]], *, seed: int = 0) -> T:
    """Run a coroutine function in virtual time, as `asyncio.run` does in real time.

    Args:
        test: The function. It must not need sockets, threads or signals.
        seed: The same seed gives the same run.

    Returns:
        What `test` returns.
    """

    async def main(loop: SimLoop) -> T:
        # its own process, so that time can jump over its sleeps
        return await loop.spawn(loop.boot(TEST), test(), TEST)

    return simulate(seed, main).value


@asynccontextmanager
async def _virtual(loop: SimLoop, options: ClusterOptions) -> AsyncGenerator[Cluster]:
    streams = loop.streams
    clock = SimClock(loop, 0, START_UNIX_MS)
    services = SimServices(loop, streams.stream("services"), tracer=loop.trace)
    network = SimNetwork(loop, streams.stream("network"), tracer=loop.trace)
    waits, threads = TimerTracker(options.failures_max), LibraryThreads(loop)
    test = current_incarnation.get()
    parts = _parts(options, loop, VirtualEnvironment(clock, services), network, services, streams)
    if test is not None:
        parts.users.append(test)
    restate = Cluster(parts)
    time = VirtualTime(
        loop,
        clock,
        waits,
        parts.users,
        lambda: parts.machines.is_at_rest and not threads.are_busy,
        lambda: restate.activity,
    )
    restate.begin(time, None)
    patches = [
        *waits.patches(),
        *sdk_clock.patches(time.unix_ms),
        *threads.patches(),
    ]
    with patched([*patches, _without_cron()]), _logs(parts):
        await restate.start_all()
        explaining: list[asyncio.Task[None]] = []

        def stuck(why: str) -> None:
            task = loop.create_task(restate.explain_stuck(why), context=Context())
            explaining.append(task)

        moving = loop.create_task(time.run(stuck), context=Context())
        try:
            yield restate
        finally:
            moving.cancel()
            _end(loop, parts)


def _end(loop: SimLoop, parts: ClusterComponents) -> None:
    """End everything at once. The nodes of a finished test need no graceful stop."""
    for application in parts.applications:
        if application.is_up:
            application.crash()
    for machine in parts.machines.by_name.values():
        if machine.incarnation is not None:
            loop.kill(machine.incarnation)


@asynccontextmanager
async def _real(options: ClusterOptions, seed: int) -> AsyncGenerator[Cluster]:
    from restate_node.testing.real_environment import RealEnvironment, open_ports

    loop = asyncio.get_running_loop()
    streams = RandomStreams(seed)
    services = SimServices(loop, streams.stream("services"))
    network = SimNetwork(loop, streams.stream("network"))
    environment = RealEnvironment(services, options.options)
    parts = _parts(options, AsyncioProcessRunner(), environment, network, services, streams)
    restate = Cluster(parts)
    with _logs(parts), patched([_without_cron()]):
        await restate.start_all()
        node = parts.machines.ready[0].node
        assert node is not None, "a machine that is ready has a node"
        restate.begin(None, await open_ports(node))
        watching = loop.create_task(restate.watch_failures())
        try:
            yield restate
        finally:
            watching.cancel()
            for application in parts.applications:
                if application.is_up:
                    application.crash()
            await asyncio.gather(*map(restate.stop, restate.running))


def _parts(
    options: ClusterOptions,
    processes: ProcessRunner,
    environment: Environment,
    network: SimNetwork,
    services: SimServices,
    streams: RandomStreams,
) -> ClusterComponents:
    configured = node_options(options.nodes, options.partitions, options.options)
    machines = Machines(processes, environment, network, streams, configured)
    return ClusterComponents(options, machines, network, services, users=list[Incarnation]())


@contextmanager
def _logs(parts: ClusterComponents) -> Generator[None]:
    """Keep the log lines of the nodes for the report of a failed test, and print nothing."""
    logs = NodeLogs()
    with ExitStack() as stack:
        stack.enter_context(logs.captured())
        if not parts.options.all_tracebacks:
            stack.enter_context(parts.tracebacks.installed())
        logs.listener = lambda who, level, text: parts.log.append(f"{who} {level} {text}")
        yield
        logs.listener = None


def _without_cron() -> Patch:
    """A test runs only the schedules that it creates with `restate.schedules`."""

    def none(*_: object) -> None:
        return None

    return replaced(of_tasks, "cron_of", none)
