"""`python -m benchmarks.large_data`: one node whose data is much larger than its memory.

    fill the stores ─▶ restart ─▶ calls ─▶ lists of the web UI ─▶ snapshot ─▶ a day's calls expire

The node starts with none of its files in the page cache. A control group limits its memory, and
that cache with it. During each step, a client asks the ingress for its health again and again: the
time of these answers is the lag of the node's loop.

Each gigabyte has 150,000 objects with four entries, and 50,000 completed calls with their timers.
The snapshot needs as much space again. Make the group for `--cgroup` as root:

    mkdir /sys/fs/cgroup/large && echo 1G > /sys/fs/cgroup/large/memory.max

With version 1 of control groups, that file is `/sys/fs/cgroup/memory/large/memory.limit_in_bytes`.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
from collections.abc import Awaitable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from time import perf_counter
from typing import Any, Final

from benchmarks.append.world import WorldFailed
from benchmarks.calls.call_load import call_for
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import OUR_SERVER, LocalNodes, local_nodes
from benchmarks.calls.workloads import OBJECT, WORKLOADS
from benchmarks.common import processes
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.measurement import MEGABYTE, percentile
from benchmarks.common.workplace import disk_bytes, workplace
from benchmarks.growth.large_stores import OBJECTS_PER_GB, RETAINED_SERVICE, fill, make_timers_due
from restate_node.runtime.real.loop import run
from restate_node.runtime.real.rocksdb.files import drop_cache

PROBE_PAUSE_S: Final = 0.02
POLL_S: Final = 2.0
HOT_KEYS: Final = 100
_RETAINED: Final = f"FROM sys_invocation WHERE target_service_name = '{RETAINED_SERVICE}'"
_KEYS: Final = "SELECT DISTINCT service_name, service_key, scope FROM state WHERE service_name ="
_RARE: Final = "service_key > '77777' AND service_key < '77778'"
LISTS: Final = {
    "counts by status": "SELECT status, count(*) FROM sys_invocation GROUP BY status",
    "newest invocations": f"SELECT * {_RETAINED} ORDER BY created_at DESC, id LIMIT 50",
    "keys of a service": f"{_KEYS} '{OBJECT}' LIMIT 100",
    "one key": f"{_KEYS} '{OBJECT}' AND service_key = '777'",
    "keys with a rare prefix": f"{_KEYS} '{OBJECT}' AND {_RARE} LIMIT 100",
    "keys of a service without state": f"{_KEYS} '{RETAINED_SERVICE}' LIMIT 100",
}


class Steps:
    """The steps on a filled node, and a row of the table for each."""

    def __init__(self, node: LocalNodes, home: Path) -> None:
        self._node = node
        self._place = node.places[0]
        self._ingress = f"http://127.0.0.1:{self._place.ingress_port}"
        self._home = home
        self.rows: list[dict[str, str]] = []

    async def run(self, objects: int, seconds: float) -> None:
        """Begin with a stopped node. Raises WorldFailed."""
        self._empty_page_cache()
        await self.measure("restart, until all partitions answer", self._start())
        for name, keys in (("hot", HOT_KEYS), ("cold", objects)):
            for in_flight in (1, 64):
                title = f"calls on {name} keys, {in_flight} in flight"
                await self.measure(title, self._calls(keys, in_flight, seconds))
        await self.measure("overview", self._overview())
        for name, query in LISTS.items():
            await self.measure(f"list: {name}", self._list(query))
        await self.measure("snapshot of all partitions", self._snapshot())
        await self._node.stop()
        await make_timers_due(self._home)
        self._empty_page_cache()
        await self._start()
        await self.measure("expiry of a day's calls", self._expiry())

    async def measure(self, title: str, step: Awaitable[str]) -> None:
        lags_ms: list[float] = []
        used_s, began = processes.processor_seconds(self._node.process_ids), perf_counter()
        probing = asyncio.create_task(self._probe(lags_ms))
        try:
            result = await step
        finally:
            probing.cancel()
        lags_ms.sort()
        row = {
            "step": title,
            "seconds": figure(perf_counter() - began),
            "CPU seconds": figure(processes.processor_seconds(self._node.process_ids) - used_s),
            "loop lag, p99 ms": figure(percentile(lags_ms, 0.99)),
            "the longest": figure(percentile(lags_ms, 1)),
            "memory, MB": figure(processes.resident_bytes(*self._node.process_ids) / MEGABYTE),
            "result": result,
        }
        print(" | ".join(row.values()), file=sys.stderr)
        self.rows.append(row)

    async def _probe(self, lags_ms: list[float]) -> None:
        while True:
            with closing(Caller(self._place.ingress_port)) as caller, suppress(OSError, EOFError):
                while True:
                    began = perf_counter()
                    await caller.post("/restate/health")
                    lags_ms.append((perf_counter() - began) * 1000)
                    await asyncio.sleep(PROBE_PAUSE_S)
            await asyncio.sleep(PROBE_PAUSE_S)  # The node does not listen yet.

    def _empty_page_cache(self) -> None:
        for store in self._home.glob("db/*"):
            drop_cache(store)

    def _files(self) -> str:
        files = sum(1 for _ in self._home.glob("db/*/*"))
        return f"{figure(disk_bytes(self._home / 'db') / 1e9)} GB in {files:,} files"

    async def _start(self) -> str:
        self._node.start()
        await self._node.first_calls()
        await self._query(LISTS["counts by status"])
        return self._files()

    async def _calls(self, keys: int, in_flight: int, seconds: float) -> str:
        workload = replace(WORKLOADS["object"], keys=keys)
        found = await call_for(seconds, workload, self._ingress, in_flight, self._node.process_ids)
        rate, p50, used = map(figure, (found.calls_per_s, found.p50_ms, found.processor_ms))
        return f"{rate}/s, p50 {p50} ms, {used} CPU ms each"

    async def _list(self, query: str) -> str:
        try:
            return f"rows: {len(await self._query(query))}"
        except WorldFailed as error:  # The node limits the time of a query.
            return str(error)

    async def _overview(self) -> str:
        await self._post("/ui/api/activity", b"")
        return ""

    async def _snapshot(self) -> str:
        if not await self._node.ctl("snapshots", "create"):
            raise WorldFailed("the snapshot failed")
        return ""

    async def _expiry(self) -> str:
        """Meanwhile, another call runs every few seconds."""
        calls, longest_ms = 0, 0.0
        while left := (await self._query(f"SELECT count(*) AS calls {_RETAINED}"))[0]["calls"]:
            calls = calls or left
            found = await call_for(0, WORKLOADS["object"], self._ingress, 1)
            longest_ms = max(longest_ms, found.p99_ms)
            await asyncio.sleep(POLL_S)
        return f"{calls:,} calls; others took up to {figure(longest_ms)} ms; then {self._files()}"

    async def _query(self, query: str) -> list[dict[str, Any]]:
        return json.loads(await self._post("/query", json.dumps({"query": query}).encode()))["rows"]

    async def _post(self, path: str, body: bytes) -> bytes:
        with closing(Caller(self._place.admin_port)) as caller:
            status, answer = await caller.post(path, body, accept="application/json")
        if status != 200:
            raise WorldFailed(f"{path} answers {status}: {answer[:300].decode(errors='replace')}")
        return answer


async def measure(given: argparse.Namespace, directory: Path) -> list[dict[str, str]]:
    """The rows of the table. Raises WorldFailed."""
    command = OUR_SERVER
    if given.cgroup is not None:
        command = ("sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', given.cgroup, *command)
    (repository := directory / "snapshots").mkdir()
    tables = f'[worker.snapshots]\ndestination = "{repository.as_uri()}"\n'
    async with (
        duplex_service(*processes.free_ports(1)) as uri,
        local_nodes(directory, 1, command=command, tables=tables) as node,
    ):
        await node.register(uri, use_http_11=False)
        await node.first_query()
        await node.stop()
        home, objects = directory / node.places[0].name, round(given.gigabytes * OBJECTS_PER_GB)
        print(f"writing {objects:,} objects", file=sys.stderr)
        await fill(home, objects)
        steps = Steps(node, home)
        await steps.run(objects, given.seconds)
        return steps.rows


def main() -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.large_data",
        description="Measure a node whose data is larger than its memory.",
    )
    add = parser.add_argument
    add("--gigabytes", type=float, default=10, help="of data; the disk needs twice that (10)")
    add("--cgroup", metavar="DIRECTORY", help="a control group with a memory limit, for the node")
    add("--seconds", type=float, default=15, help="of each kind of calls (15)")
    add("--directory", type=Path, help="where the node keeps its data (a temporary one)")
    add("--keep", action="store_true", help="do not remove its data")
    given = parser.parse_args()
    if given.gigabytes < 0.01:
        parser.error("--gigabytes must be at least 0.01")
    if given.cgroup is not None and not os.access(f"{given.cgroup}/cgroup.procs", os.W_OK):
        parser.error(f"{given.cgroup} is not a control group that this user may join")
    try:
        with workplace("large-data", given.directory, keep=given.keep) as directory:
            print(markdown_table(run(measure(given, directory))))
    except KeyboardInterrupt:
        return 130
    except (WorldFailed, OSError, EOFError) as error:
        print(f"large data benchmark: {str(error) or 'the node took too long'}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
