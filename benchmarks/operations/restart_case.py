"""`restart`: three nodes with default options restart in turn, under steady calls.

    fill ─▶ calls alone ─▶ for each node: SIGTERM ─ away ─ start ─ `/ready` ─▶ leaders spread again

Each caller counts up an object of its own, so a lost or doubled call shows in the next result. It
repeats a call at the next node if its connection fails, or after a 503. A wait counts from the
time at which the call was due.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from secrets import token_urlsafe
from time import perf_counter

from benchmarks.append.cluster_files import HOST, Place
from benchmarks.append.world import WorldFailed
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import READY_WITHIN_S, LocalNodes, local_nodes
from benchmarks.common import processes
from benchmarks.operations.arguments import MEBIBYTE
from benchmarks.operations.figures import RestartFigures, RestartPhase
from benchmarks.operations.snapshot_case import Progress
from restate_node.roles.admin.controller.driver import STEADY_AFTER_S

CALLERS = 50
CALL_INTERVAL_S = 1.0
CALL_S_MAX = 60.0
NOTE_BYTES = 750
FILLS_IN_FLIGHT = 4
POLL_S = 0.05
COPIED = (b"store received", b"Downloaded partition snapshot")


@dataclass(frozen=True, slots=True)
class RestartPlan:
    """How much state the cluster has, and for how long each node is away."""

    size_bytes: int
    away_s: float


async def measure_restart(directory: Path, plan: RestartPlan, progress: Progress) -> RestartFigures:
    """Raises WorldFailed if a call fails or has a wrong result, and TimeoutError."""
    (port,) = processes.free_ports(1)
    program = ["-m", "benchmarks.operations.restart_service", str(port)]
    service = processes.start(program, directory / "service.log")
    try:
        async with local_nodes(directory) as nodes:
            await nodes.register(f"http://{HOST}:{port}/", use_http_11=False)
            await asyncio.gather(*map(_ready, nodes.places))
            progress(f"writing {plan.size_bytes // MEBIBYTE:,} MiB of state")
            await _fill(nodes.places[0], plan.size_bytes // MEBIBYTE)
            return await _Restarts(nodes, directory, plan).run(progress)
    finally:
        processes.stop([service])


class _Restarts:
    """The restarts in one cluster."""

    def __init__(self, nodes: LocalNodes, directory: Path, plan: RestartPlan) -> None:
        self._nodes = nodes
        self._directory = directory
        self._plan = plan
        self._waits_s: list[float] = []
        self._repeated = 0
        self._is_done = False
        self._phases: list[RestartPhase] = []
        self._stores: set[Path] = set()

    async def run(self, progress: Progress) -> RestartFigures:
        stores, copies = self._count_stores(), self._count_copies()
        tasks = [asyncio.create_task(self._keep_calling(number)) for number in range(CALLERS)]
        tasks.append(asyncio.create_task(self._restart_all(progress)))
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
        self._end_phase("afterwards")
        # A new replica reads a short log from its beginning, and then logs no copy.
        copied = max(self._count_stores() - stores, self._count_copies() - copies)
        return RestartFigures(self._plan.size_bytes, self._plan.away_s, tuple(self._phases), copied)

    async def _restart_all(self, progress: Progress) -> None:
        await asyncio.sleep(self._plan.away_s / 2)
        self._end_phase("before")
        for place in self._nodes.places:
            progress(f"{place.name} is away for {self._plan.away_s:g} s")
            async with self._nodes.stopped(place):
                await asyncio.sleep(self._plan.away_s)
                self._end_phase(f"{place.name} is away")
                began = perf_counter()
            await _ready(place)
            self._end_phase(f"{place.name} starts", perf_counter() - began)
        await asyncio.sleep(STEADY_AFTER_S + self._plan.away_s / 4)
        self._is_done = True

    def _end_phase(self, name: str, ready_s: float | None = None) -> None:
        calls, wait_s = len(self._waits_s), max(self._waits_s, default=0.0)
        self._phases.append(RestartPhase(name, calls, self._repeated, wait_s, ready_s))
        self._waits_s, self._repeated = [], 0
        self._count_stores()

    def _count_stores(self) -> int:
        """All partition stores so far, also those that were deleted again."""
        self._stores.update(self._directory.glob("*/db/*"))
        return len(self._stores)

    def _count_copies(self) -> int:
        logs = (self._nodes.log(place).read_bytes() for place in self._nodes.places)
        return sum(log.count(event) for log in logs for event in COPIED)

    async def _keep_calling(self, number: int) -> None:
        first_s = perf_counter() + CALL_INTERVAL_S * number / CALLERS
        for done in count():
            due_s = first_s + done * CALL_INTERVAL_S
            await asyncio.sleep(due_s - perf_counter())
            if self._is_done:
                return
            async with asyncio.timeout(CALL_S_MAX):
                answer = await self._call(number, done)
            if answer != (200, b"%d" % (done + 1)):
                raise WorldFailed(
                    f"call {done + 1} of an object got {answer[0]} {answer[1][:200]!r}"
                )
            self._waits_s.append(perf_counter() - due_s)

    async def _call(self, number: int, done: int) -> tuple[int, bytes]:
        """Calls go to the nodes in turn, as behind a load balancer without health checks."""
        places, body = self._nodes.places, json.dumps(token_urlsafe(NOTE_BYTES)).encode()
        turn = number + done
        while True:
            caller = Caller(places[turn % len(places)].ingress_port)
            with closing(caller), suppress(OSError, EOFError):
                answer = await caller.post(f"/Account/caller-{number}/add", body, key=str(done))
                if answer[0] != 503:
                    return answer
            turn += 1
            self._repeated += 1
            await asyncio.sleep(POLL_S)


async def _fill(place: Place, objects: int) -> None:
    numbers = iter(range(objects))

    async def work() -> None:
        with closing(Caller(place.ingress_port)) as caller:
            for number in numbers:
                status, answer = await caller.post(f"/Account/{number}/fill", b"%d" % number)
                if status != 200:
                    raise WorldFailed(f"a call failed: {status} {answer[:200]!r}")

    await asyncio.gather(*(work() for _ in range(FILLS_IN_FLIGHT)))


async def _ready(place: Place) -> None:
    async with asyncio.timeout(READY_WITHIN_S):
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_connection(HOST, place.fabric_port)
                with closing(writer):
                    writer.write(b"GET /ready HTTP/1.1\r\nhost: localhost\r\n\r\n")
                    if b" 200 " in await reader.readline():
                        return
            await asyncio.sleep(POLL_S)
