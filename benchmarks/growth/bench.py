"""One node that does a large piece of work, while a caller makes small calls beside it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from itertools import repeat
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Final
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import psutil

from benchmarks.append.world import WorldFailed
from benchmarks.calls.grown_stores import History, add_history
from benchmarks.calls.http_caller import HOST, Caller
from benchmarks.calls.local_nodes import LocalNodes, local_nodes, send_all
from benchmarks.calls.sleeping_service import OBJECT
from benchmarks.common import processes
from benchmarks.common.measurement import MEGABYTE

PARTITIONS: Final = 4
SENDS_IN_FLIGHT: Final = 128
PROBE_PAUSE_S: Final = 0.05
COUNT_PAUSE_S: Final = 0.5
TICK_S: Final = 0.01
"""The unit in which the system counts CPU time."""
WITHIN_S: Final = 1800.0
_JSON: Final = {"content-type": "application/json", "accept": "application/json"}


@dataclass(frozen=True, slots=True)
class Cost:
    """What a piece of work has cost."""

    item_ms: float
    """The node's CPU time for each item."""
    memory_mb: float
    """The most that the node has used meanwhile."""
    other_ms: float
    other_ms_max: float
    """The median and the longest of the other calls."""
    other_processor_ms_max: float
    """The most that the node has worked during one of them. A busy machine does not change it."""


class Bench:
    """The node, and requests to it. All methods raise WorldFailed."""

    def __init__(self, node: LocalNodes, directory: Path) -> None:
        self.node = node
        self._directory = directory
        self._place = node.places[0]
        self._process = psutil.Process(node.process_ids[0])

    async def call(self, path: str, argument: object = None) -> None:
        """Call the ingress, and wait for its answer."""
        await _request(self._place.ingress_port, "POST", path, argument)

    async def admin(self, method: str, path: str, body: object) -> bytes:
        """The answer of the admin API. Parsing a large one here would delay the other calls."""
        return await _request(self._place.admin_port, method, path, body)

    async def count(self, condition: str) -> int:
        """The invocations that match."""
        query = f"select count(*) as n from sys_invocation where {condition}"
        return json.loads(await self.admin("POST", "/query", {"query": query}))["rows"][0]["n"]

    async def until(self, count: int, condition: str) -> None:
        """Wait until that many invocations match."""
        due_s = perf_counter() + WITHIN_S
        while (found := await self.count(condition)) != count:
            if perf_counter() > due_s:
                raise WorldFailed(
                    f"{found:,} instead of {count:,} invocations have {condition} after "
                    f"{WITHIN_S:.0f} s: use a quieter machine, or fewer --items"
                )
            await asyncio.sleep(COUNT_PAUSE_S)

    async def send_all(self, path: str, count: int) -> None:
        """Send that many calls, and do not wait for their results."""
        taken = await send_all(self._place.ingress_port, path, repeat("", count), SENDS_IN_FLIGHT)
        if taken != count:
            raise WorldFailed(f"{path} took only {taken:,} of {count:,} calls")

    async def add_history(self, history: History, items: int) -> None:
        """Write rows into the stores, between a stop and a start of the node."""
        async with self.node.stopped(self._place):
            await add_history(self._directory / self._place.name, PARTITIONS, history, items)
        self._process = psutil.Process(self.node.process_ids[0])
        await self.node.first_query()

    async def hold(self) -> None:
        """Until the release, no timer fires."""
        await self._ctl("hold")

    async def release(self) -> None:
        await self._ctl("release")

    async def measure(self, items: int, work: Awaitable[object], *, is_held: bool = False) -> Cost:
        """The CPU time includes the other calls, about 3 % of a core."""
        others_s, worked_s, memory = list[float](), [TICK_S], list[int]()
        before_s = self._processor_s()
        working = asyncio.ensure_future(work)
        if is_held:  # This call waits for the release, so it does not count.
            await self.call(f"/{OBJECT}/held/nap")
        with closing(Caller(self._place.ingress_port)) as caller:
            while not others_s or not working.done():
                began_s, used_s = perf_counter(), self._processor_s()
                status, _ = await caller.post(f"/{OBJECT}/{len(others_s)}/nap")
                if status != 200:
                    raise WorldFailed(f"another call got the status {status}")
                others_s.append(perf_counter() - began_s)
                worked_s.append(self._processor_s() - used_s)
                memory.append(self._process.memory_info().rss)
                await asyncio.wait([working], timeout=PROBE_PAUSE_S)
        await working
        item_ms = max(TICK_S, self._processor_s() - before_s) * 1000 / items
        others_ms = [seconds * 1000 for seconds in (median(others_s), max(others_s), max(worked_s))]
        return Cost(item_ms, max(memory) / MEGABYTE, *others_ms)

    async def _ctl(self, command: str) -> None:
        if not await self.node.ctl(command):
            raise WorldFailed(f"restatectl {command} failed")

    def _processor_s(self) -> float:
        return sum(self._process.cpu_times()[:2])


@asynccontextmanager
async def new_bench(directory: Path) -> AsyncIterator[Bench]:
    """A new node with both services."""
    (port,) = processes.free_ports(1)
    async with local_nodes(directory, 1, PARTITIONS) as node:
        arguments = ["-m", "benchmarks.growth.service", str(port)]
        service = processes.start(arguments, directory / "service.log")
        try:
            await node.register(f"http://{HOST}:{port}/", use_http_11=False)
            bench = Bench(node, directory)
            await bench.call("/Grow/fan_out", 100)
            await bench.count("true")
            yield bench
        finally:
            await asyncio.to_thread(processes.stop, [service])


async def _request(port: int, method: str, path: str, body: object) -> bytes:
    data, headers = (None, {}) if body is None else (json.dumps(body).encode(), _JSON)

    def send() -> bytes:
        request = Request(f"http://{HOST}:{port}{path}", data, headers, method=method)
        try:
            with urlopen(request, timeout=WITHIN_S) as answer:
                return answer.read()
        except HTTPError as error:
            with error:
                raise WorldFailed(f"{path} answered {error.code}: {error.read()[:200]}") from None

    return await asyncio.to_thread(send)
