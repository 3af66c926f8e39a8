"""`python -m benchmarks.sustained`: what a call costs after the first trims and expiries.

    minute   0 ──────────── 8 ───── 10 ──────────── 16
                            │       └ the logs are trimmed
                            └ the first journals expire

One node gets calls at a fixed rate, and their latency counts from the time at which they were due.
Each has a new payload of random hexadecimal text as its input, as the result of its step, and as
its output. With `--vs`, both servers run at once, so other load on the machine affects both.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shlex
import shutil
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import fmean
from time import perf_counter
from typing import Final, TypeAlias

from benchmarks.appending.load import sleep_until
from benchmarks.appending.plot import draw_over_time
from benchmarks.appending.world import WorldFailed
from benchmarks.calling.call_load import ANSWER_WITHIN_S
from benchmarks.calling.duplex_service import duplex_service
from benchmarks.calling.http_caller import Caller
from benchmarks.calling.local_nodes import OUR_SERVER, LocalNodes, local_nodes
from benchmarks.calling.workloads import WORKLOADS
from benchmarks.common import processes
from benchmarks.common.host import host_facts
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.measurement import MEGABYTE, percentile
from benchmarks.common.workplace import disk_bytes, workplace
from restate_node.runtime.real.loop import run

MINUTES: Final = 16
TRIM_DELAY_S: Final = 600
"""The default of both servers. A shorter run has it in proportion."""
CONNECTIONS_MAX: Final = 256
PAYLOAD_BYTES_MAX: Final = 500_000

Interval: TypeAlias = dict[str, float]
"""The figures of one server, by their names."""


class _Server:
    """The calls to one server, and what they have cost it."""

    def __init__(self, node: LocalNodes, directory: Path, payload_bytes: int) -> None:
        self._node = node
        self._directory = directory
        self._payload_bytes = payload_bytes
        self._idle: list[Caller] = []
        self._connections = asyncio.Semaphore(CONNECTIONS_MAX)
        self._latencies_ms: list[float] = []
        self._used_s = self._written = 0.0

    async def call(self, due: float) -> None:
        """Raises WorldFailed unless the answer is right."""
        text = os.urandom(self._payload_bytes).hex()[: self._payload_bytes].encode()
        async with asyncio.timeout(ANSWER_WITHIN_S), self._connections:
            caller = self._idle.pop() if self._idle else Caller(self._node.places[0].ingress_port)
            status, answer = await caller.post(WORKLOADS["large"].path, b'"large %b"' % text)
            self._idle.append(caller)
        if (status, answer) != (200, b'"%b"' % text):
            raise WorldFailed(f"a call got a wrong answer: {status} {answer[:200]!r}")
        self._latencies_ms.append((perf_counter() - due) * 1000)

    async def end_interval(self) -> Interval:
        """The figures since the last call of this method."""
        self.close()  # The server would close connections that stay idle.
        ordered, self._latencies_ms = sorted(self._latencies_ms), []
        ids, calls = self._node.process_ids, max(1, len(ordered))
        used_s, self._used_s = self._used_s, processes.processor_seconds(ids)
        written, self._written = self._written, processes.written_bytes(ids)
        return {
            "p50 ms": percentile(ordered, 0.5),
            "p99 ms": percentile(ordered, 0.99),
            "CPU ms per call": (self._used_s - used_s) * 1000 / calls,
            "written per input byte": (self._written - written) / calls / self._payload_bytes,
            "memory, MB": processes.resident_bytes(*ids) / MEGABYTE,
            "disk, MB": await asyncio.to_thread(disk_bytes, self._directory) / MEGABYTE,
        }

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()


async def measure(given: argparse.Namespace, directory: Path) -> list[list[Interval]]:
    """The intervals of our server, and then those of the other one."""
    seconds, servers = given.minutes * 60, list[_Server]()
    trim_delay_s = TRIM_DELAY_S * min(1, given.minutes / MINUTES)
    options = (
        f"RESTATE_DEFAULT_JOURNAL_RETENTION={seconds * 500:.0f}ms",
        f"RESTATE_WORKER__TRIM_DELAY_INTERVAL={trim_delay_s:.0f}s",
        "RESTATE_WORKER__CLEANUP_INTERVAL=1m",  # Restate's server looks for expired calls hourly.
    )
    async with AsyncExitStack() as stack:
        uri = await stack.enter_async_context(duplex_service(*processes.free_ports(1)))
        for number, command in enumerate(filter(None, (OUR_SERVER, given.vs))):
            home = directory / str(number)
            starting = local_nodes(home, 1, command=("env", *options, *command))
            node = await stack.enter_async_context(starting)
            await node.register(uri, use_http_11=False)
            servers.append(_Server(node, home, given.bytes))
            stack.callback(servers[-1].close)
        try:
            async with asyncio.TaskGroup() as tasks:
                sampling = tasks.create_task(_sample(servers, given.minutes))
                per_s, began = given.rate * len(servers), perf_counter()
                for number in range(round(seconds * per_s)):
                    await sleep_until(due := began + number / per_s)
                    tasks.create_task(servers[number % len(servers)].call(due))
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from None
        return sampling.result()


async def _sample(servers: Sequence[_Server], minutes: float) -> list[list[Interval]]:
    found, began = [list[Interval]() for _ in servers], perf_counter()
    count = max(MINUTES, round(minutes))
    await asyncio.gather(*(server.end_interval() for server in servers))  # of their starts
    for minute in (minutes * number / count for number in range(1, count + 1)):
        await sleep_until(began + minute * 60)
        for server, intervals in zip(servers, found, strict=True):
            intervals.append(await server.end_interval())
        row = _row(f"{minute:.3g}", [intervals[-1] for intervals in found])
        if len(found[0]) == 1:
            print(" | ".join(row), file=sys.stderr)
        print(" | ".join(row.values()), file=sys.stderr)
    return found


def as_markdown(found: Sequence[Sequence[Interval]]) -> str:
    """The first interval, and the means of the last third. Pairs are ours / theirs."""
    thirds = [intervals[-(len(intervals) // 3) :] for intervals in found]
    last = [{name: fmean(one[name] for one in third) for name in third[0]} for third in thirds]
    rows = [_row("first", [intervals[0] for intervals in found]), _row("last third", last)]
    for theirs in last[1:]:
        ratios = {name: last[0][name] / value if value else 0 for name, value in theirs.items()}
        rows.append(_row("last third, ratio", [ratios]))
    return markdown_table(rows)


def _row(minute: str, sides: Sequence[Interval]) -> dict[str, str]:
    cells = {name: " / ".join(figure(side[name]) for side in sides) for name in sides[0]}
    return {"minute": minute} | cells


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.sustained",
        description="Measure calls at a fixed rate, beyond the first trims and expiries.",
    )
    add = parser.add_argument
    add("--minutes", type=float, default=MINUTES, help="length of the run (%(default)s)")
    add("--rate", type=int, default=60, help="calls a second, for each server (%(default)s)")
    add("--bytes", type=int, default=4000, help="of input, step and output (%(default)s)")
    add("--vs", type=shlex.split, metavar="COMMAND", help="another server, such as restate-server")
    add("--plot", type=Path, metavar="FILE", help="also draw the figures over time (SVG)")
    add("--json", action="store_true", help="print each interval as JSON")
    add("--directory", type=Path, help="where the servers keep their data (a temporary one)")
    add("--keep", action="store_true", help="do not remove their data")
    given = parser.parse_args()
    if min(given.minutes, given.rate, given.bytes) <= 0 or given.bytes > PAYLOAD_BYTES_MAX:
        parser.error(f"use positive numbers, and at most {PAYLOAD_BYTES_MAX} for --bytes")
    if given.vs and shutil.which(given.vs[0]) is None:
        parser.error(f"--vs needs the program {given.vs[0]} on the PATH")
    return given


def main() -> int:
    """Entry point; returns the exit code."""
    given = _parse()
    title = f"{given.rate:,} calls a second of {given.bytes:,} bytes"
    try:
        with workplace("sustained", given.directory, keep=given.keep) as directory:
            found = run(measure(given, directory))
        servers = dict(zip(("ours", shlex.join(given.vs or ())), found, strict=False))
        content = {"what": title, "host": host_facts(), "servers": servers}
        print(json.dumps(content, indent=2) if given.json else as_markdown(found))
        if given.plot is not None:
            given.plot.write_text(draw_over_time(title, given.minutes, servers), encoding="utf-8")
    except KeyboardInterrupt:
        return 130
    except (WorldFailed, OSError, EOFError) as error:
        print(f"sustained benchmark: {str(error) or 'a call took too long'}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
