"""`python -m benchmarks.bottlenecks`: what one node does for the whole cluster, and its cost there.

    N1       admin, uploader, and for the last two cases the leader of partition 0
    N2, N3   ingress, log servers, and all other replicas

So the CPU time of N1 is that of the measured work, and N1 reads all records over the network,
as in a large cluster. The table has that time for each item, and the rate that fills one core.
Each round of uploads is so small that N1 shares it with no leader. In a larger one, each leader has
this cost for its own records.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import sys
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final
from urllib.request import Request, urlopen

import psutil

from benchmarks.append.world import WorldFailed
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import HOST, Caller
from benchmarks.calls.local_nodes import NAP, PAUSE_S, READY_WITHIN_S, LocalNodes
from benchmarks.calls.sleeping_service import SERVICE, sleeping_service
from benchmarks.calls.workloads import WORKLOADS
from benchmarks.common.processes import free_ports, processor_seconds
from benchmarks.common.workplace import workplace
from restate_node.roles.worker.backup.distributed_upload import ALONE_BYTES_MAX
from restate_node.runtime.real.loop import run
from restate_node.types.archives.backups import Increment
from restate_node.types.partition_keys import partition_key_of_scope
from restate_node.wire.backups import decode_manifest

PARTITIONS: Final = 8
IN_FLIGHT: Final = 32
LARGE_BYTES: Final = 100_000
RECORD_BYTES_MAX: Final = 800
"""What the records of a call have besides its input."""
SCHEDULES: Final = 200
QUERIES: Final = 10
HELD, RELEASED = 'upload-interval = "1h"', 'upload-interval = "1s"'
SCAN: Final = "SELECT max(length(target)), max(journal_size) FROM sys_invocation"
NEWEST: Final = "SELECT id, target, status FROM sys_invocation ORDER BY created_at DESC LIMIT 50"
HEADS: Final = (
    "| one node does | item | CPU µs | of these, on the event loop | items a second for "
    "one core |\n|---|---|---|---|---|"
)


@dataclass(frozen=True, slots=True)
class Used:
    """CPU time of a node with its children, and the part of its main thread."""

    all_s: float
    loop_s: float

    def __add__(self, more: Used) -> Used:
        return Used(self.all_s + more.all_s, self.loop_s + more.loop_s)

    def __sub__(self, earlier: Used) -> Used:
        return Used(self.all_s - earlier.all_s, self.loop_s - earlier.loop_s)


@dataclass(frozen=True, slots=True)
class Cost:
    """The CPU time of N1 for some items."""

    work: str
    item: str
    items: int
    used: Used

    def row(self) -> str:
        each_s, loop_s = self.used.all_s / self.items, self.used.loop_s / self.items
        rate = f"{float(f'{1 / each_s:.2g}'):,.0f}" if each_s else "too few items"
        times = f"{each_s * 1e6:,.0f} | {loop_s * 1e6:,.0f}"
        return f"| {self.work} | {self.item} | {times} | {rate} |"


class Bench:
    """The cases, on the cluster of `three_nodes`. They raise WorldFailed, OSError, TimeoutError."""

    def __init__(self, nodes: LocalNodes, directory: Path) -> None:
        self.stored_bytes = 0
        """What a completed call of the first case keeps in a store."""
        self._nodes = nodes
        self._directory = directory

    async def all_costs(self, calls: int) -> AsyncIterator[Cost]:
        """The queries read the invocations that the first case leaves."""
        steps = WORKLOADS["steps"]
        self._configure(RELEASED, HELD)
        yield await self._upload("a call of 3 steps", calls, steps.path, lambda: steps.body)
        self.stored_bytes = (await _ctl(self._nodes, "backup", "create"))["size_bytes"] // calls
        yield await self._query("a row of `sys_invocation` that it reads", SCAN, calls)
        yield await self._query("a list of the newest 50", NEWEST, 1)
        yield await self._upload("a call with 100 kB of input", calls // 20, NAP, _large_input)
        await _place(self._nodes, 0, "N1,N2")
        await _ctl(self._nodes, "partitions", "leadership", "pin", "0", "--node", "N1")
        await _until_first_runs(self._nodes, [(0, "Leader")])
        yield await self._scope(calls // 2)
        yield await self._schedules(calls // 4)

    async def _upload(self, item: str, calls: int, path: str, body: Callable[[], bytes]) -> Cost:
        """The uploader waits during the calls, so that its idle time does not count."""
        at_once = ALONE_BYTES_MAX // (len(body()) + RECORD_BYTES_MAX)
        before, used = self._newest_increment(), Used(0, 0)
        for done in range(0, calls, at_once):
            await self._call(min(at_once, calls - done), path, body)
            used += await self._round()
        kilobytes = (self._newest_increment().record_bytes - before.record_bytes) / calls / 1000
        return Cost("backup uploads", f"{item}: {kilobytes:.1f} kB of records", calls, used)

    async def _round(self) -> Used:
        before, used = self._newest_increment(), self._used()
        self._configure(HELD, RELEASED)
        async with asyncio.timeout(READY_WITHIN_S):
            while (after := self._newest_increment()) == before or not after.is_whole:
                self._nodes.check_lives()
                await asyncio.sleep(PAUSE_S)
        used = self._used() - used
        self._configure(RELEASED, HELD)  # The other cases must not pay for uploads.
        return used

    async def _query(self, item: str, text: str, items: int) -> Cost:
        await self._ask("POST", "/query", {"query": text})  # This starts the process for queries.
        used = self._used()
        for _ in range(QUERIES):
            await self._ask("POST", "/query", {"query": text})
        return Cost("an SQL query", item, QUERIES * items, self._used() - used)

    async def _scope(self, calls: int) -> Cost:
        scope = next(_scopes_of_first_partition())
        rule = {"pattern": scope, "limits": {"concurrency": IN_FLIGHT // 2}}
        await self._ask("PUT", "/limits/rules", [rule])
        used = self._used()
        await self._call(calls, f"/restate/scope/{scope}/call{NAP}", bytes)
        item = "a call without steps that waits for a slot"
        return Cost("all calls of a scope", item, calls, self._used() - used)

    async def _schedules(self, runs: int) -> Cost:
        for number in range(SCHEDULES):
            schedule = {"name": f"s{number}", "target": f"{SERVICE}/nap", "every": "1s"}
            await self._ask("POST", "/schedules", schedule)
        first, used = await self._runs(), self._used()
        await asyncio.sleep(runs / SCHEDULES)
        used = self._used() - used
        return Cost("all schedules", "a run", max(1, await self._runs() - first), used)

    async def _runs(self) -> int:
        runs, start = 0, ""
        while start is not None:
            page = await self._ask("GET", f"/schedules{start and '?from='}{start}", None)
            runs += sum(schedule["started"] for schedule in page["schedules"])
            start = page["next"]
        return runs

    def _used(self) -> Used:
        first = self._nodes.process_ids[0]
        main = min(psutil.Process(first).threads(), key=lambda thread: thread.id != first)
        return Used(processor_seconds([first]), main.user_time + main.system_time)

    def _configure(self, old: str, new: str) -> None:
        file = self._directory / "node-1.toml"
        file.write_text(file.read_text("utf-8").replace(old, new), "utf-8")
        os.kill(self._nodes.process_ids[0], signal.SIGHUP)

    def _newest_increment(self) -> Increment:
        file = min(self._directory.glob("backup/*/increments/*.json"))  # The names count down.
        return decode_manifest(file.read_bytes(), Increment, file.name)

    async def _call(self, calls: int, path: str, body: Callable[[], bytes]) -> None:
        left = iter(range(calls))

        async def work(number: int) -> None:
            with closing(Caller(self._nodes.places[1 + number % 2].ingress_port)) as caller:
                for _ in left:
                    status, answer = await caller.post(path, body())
                    if status != 200:
                        raise WorldFailed(f"a call got the status {status}: {answer[:200]!r}")

        await asyncio.gather(*map(work, range(IN_FLIGHT)))

    async def _ask(self, method: str, path: str, body: object) -> Any:
        url = f"http://{HOST}:{self._nodes.places[0].admin_port}{path}"
        headers = {"content-type": "application/json", "accept": "application/json"}
        content = None if body is None else json.dumps(body).encode()

        def ask() -> Any:
            with urlopen(Request(url, content, headers, method=method)) as answer:
                return json.load(answer)

        return await asyncio.to_thread(ask)


def _large_input() -> bytes:
    """Random text, which compresses as badly as any JSON can."""
    return b'"%s"' % b64encode(os.urandom(LARGE_BYTES * 3 // 4))


def _scopes_of_first_partition() -> Iterator[str]:
    names = (f"scope-{number}" for number in count())
    return (name for name in names if partition_key_of_scope(name) < 2**64 // PARTITIONS)


async def _ctl(nodes: LocalNodes, *arguments: str) -> dict[str, Any]:
    if not (answer := await nodes.ctl(*arguments)):
        raise WorldFailed(f"restatectl {' '.join(arguments)} failed")
    return answer


async def _place(nodes: LocalNodes, partition: int, replicas: str) -> None:
    choice = ("--replicas", replicas, "--freeze", "benchmark")
    await _ctl(nodes, "partitions", "placement", "set", str(partition), *choice)


async def _until_first_runs(nodes: LocalNodes, wanted: list[tuple[int, str]]) -> None:
    """Wait until N1 has these replicas, each as its partition and its mode."""
    async with asyncio.timeout(READY_WITHIN_S):
        while True:
            rows = (await _ctl(nodes, "partitions", "list"))["processors"]
            own = (row for row in rows if row["node"].startswith("N1:"))
            if [(row["partition"], row["mode"]) for row in own] == wanted:
                return


@asynccontextmanager
async def three_nodes(directory: Path) -> AsyncIterator[LocalNodes]:
    """A cluster with both services and a full backup, in which N1 has no replica."""
    destination = (directory / "backup").as_uri()
    tables = f'[backup]\ndestination = "{destination}"\n{RELEASED}\n'
    nodes = LocalNodes(directory, 3, PARTITIONS, tables=tables)
    first = directory / "node-1.toml"
    roles = 'roles = ["admin", "metadata-server", "worker", "http-ingress"]\n'
    first.write_text(roles + first.read_text("utf-8"), "utf-8")
    ports = free_ports(2)
    async with sleeping_service(ports[0]) as plain, duplex_service(ports[1]) as duplex:
        nodes.start()
        try:
            await nodes.register(plain)
            await nodes.register(duplex, use_http_11=False)
            await nodes.first_calls()
            await nodes.logged(b"full backup taken")
            await asyncio.gather(*(_place(nodes, one, "N2,N3") for one in range(PARTITIONS)))
            await _until_first_runs(nodes, [])
            yield nodes
        finally:
            await nodes.stop()


async def measure(directory: Path, calls: int) -> None:
    """Print the table, row by row."""
    async with three_nodes(directory) as nodes:
        print(HEADS, flush=True)
        bench = Bench(nodes, directory)
        async for cost in bench.all_costs(calls):
            print(cost.row(), flush=True)
        print(f"\nA completed call of 3 steps keeps {bench.stored_bytes} bytes in each replica.")


def main() -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.bottlenecks",
        description="Measures the work that one node does for the whole cluster.",
    )
    parser.add_argument("--calls", type=int, default=20_000, help="of the first case (20000)")
    parser.add_argument("--keep", action="store_true", help="keep the logs and data of the nodes")
    arguments = parser.parse_args()
    if arguments.calls < 100:
        parser.error("--calls must be at least 100")
    try:
        with workplace("bottlenecks", None, keep=arguments.keep) as directory:
            run(measure(directory, arguments.calls))
    except (WorldFailed, OSError) as error:
        print(f"bottlenecks benchmark: {str(error) or 'no answer in time'}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
