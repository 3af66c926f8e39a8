"""`python -m benchmarks.sustained`: what a call costs after the first trims and expiries.

    minute   0 ──────────── 8 ───── 10 ──────────── 16
                            │       └ the logs are trimmed
                            └ the first journals expire

One node gets calls at a fixed rate, and their latency counts from the time at which they were due.
Each has a new payload of random hexadecimal text as its input, as the result of its step, and as
its output. With `--vs`, both servers run at once, so other load on the machine affects both.
The calls of a service go to one partition at a time. With `--objects`, they go to 1,000 objects,
and so to all partitions. With `--rounds`, all this is repeated on new nodes, and the medians
count.

In a run of less than 16 minutes, both servers are set to trim after 5/8 of the run. Restate's
server is set to look for expired calls each minute. A ratio compares the servers within one round,
and an interrupted run reports the rounds that it has finished.

zstd halves these payloads. *Written* is Linux's count for the process. Each sync writes at least a
page, so a busy node, whose calls share syncs, writes less for each.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shlex
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Final, TypeAlias

from benchmarks.append.load import sleep_until
from benchmarks.append.plot import draw_over_time
from benchmarks.append.world import WorldFailed
from benchmarks.calls.call_load import ANSWER_WITHIN_S
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import OUR_SERVER, LocalNodes, local_nodes
from benchmarks.calls.workloads import WORKLOADS, Workload
from benchmarks.common import other_load, processes
from benchmarks.common.host import host_facts
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.measurement import MEGABYTE, percentile
from benchmarks.common.workplace import disk_bytes, workplace
from restate_node.runtime.real.loop import run

MINUTES: Final = 16
TRIM_DELAY_S: Final = 600
"""The default of Restate's server. In a shorter run, both servers have it in proportion."""
CONNECTIONS_MAX: Final = 256
PAYLOAD_BYTES_MAX: Final = 500_000
P99: Final = "p99 ms"

Interval: TypeAlias = dict[str, float]
"""The figures of one server, by their names."""


@dataclass(frozen=True, slots=True)
class Round:
    """One run on new nodes."""

    servers: list[list[Interval]]
    """The intervals of our server, and then those of the other one."""
    others: dict[str, other_load.Share]
    """The CPU time that other processes took in each interval."""

    @property
    def last_thirds(self) -> list[Interval]:
        """For each server, the medians of its last intervals."""
        return [_combined(one[-(len(one) // 3) :], median) for one in self.servers]

    @property
    def worst(self) -> list[Interval]:
        """For each server, the interval with the highest p99."""
        return [max(one, key=lambda interval: interval.get(P99, 0)) for one in self.servers]


class _Server:
    """The calls to one server, and what they have cost it."""

    def __init__(
        self, node: LocalNodes, directory: Path, workload: Workload, payload_bytes: int
    ) -> None:
        self._workload = workload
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
            status, answer = await caller.post(self._workload.next_path(), b'"large %b"' % text)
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
            P99: percentile(ordered, 0.99),
            "CPU ms per call": (self._used_s - used_s) * 1000 / calls,
            "written per input byte": (self._written - written) / calls / self._payload_bytes,
            "memory, MB": processes.resident_bytes(*ids) / MEGABYTE,
            "disk, MB": await asyncio.to_thread(disk_bytes, self._directory) / MEGABYTE,
        }

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()


async def measure(given: argparse.Namespace, directory: Path) -> Round:
    """One round. Raises WorldFailed."""
    seconds, servers = given.minutes * 60, list[_Server]()
    trim_delay_s = TRIM_DELAY_S * min(1, given.minutes / MINUTES)
    workload = WORKLOADS["object" if given.objects else "large"]
    options = [
        f"RESTATE_DEFAULT_JOURNAL_RETENTION={seconds * 500:.0f}ms",
        "RESTATE_WORKER__CLEANUP_INTERVAL=1m",  # Restate's server looks for expired calls hourly.
    ]
    if trim_delay_s < TRIM_DELAY_S:
        options.append(f"RESTATE_WORKER__TRIM_DELAY_INTERVAL={trim_delay_s:.0f}s")
    async with AsyncExitStack() as stack:
        uri = await stack.enter_async_context(duplex_service(*processes.free_ports(1)))
        for number, command in enumerate(filter(None, (OUR_SERVER, given.vs))):
            home = directory / str(number)
            starting = local_nodes(home, 1, command=("env", *options, *command))
            node = await stack.enter_async_context(starting)
            await node.register(uri, use_http_11=False)
            servers.append(_Server(node, home, workload, given.bytes))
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


async def _sample(servers: Sequence[_Server], minutes: float) -> Round:
    found, began = Round([[] for _ in servers], {}), perf_counter()
    count = max(MINUTES, round(minutes))
    await asyncio.gather(*(server.end_interval() for server in servers))  # of their starts
    for minute in (minutes * number / count for number in range(1, count + 1)):
        others = other_load.OtherLoad()
        await sleep_until(began + minute * 60)
        for server, intervals in zip(servers, found.servers, strict=True):
            intervals.append(await server.end_interval())
        found.others[f"minute {minute:.3g}"] = share = others.share()
        row = _row(f"{minute:.3g}", [intervals[-1] for intervals in found.servers])
        row["other processes"] = other_load.percent(share)
        if len(found.others) == 1:
            print(" | ".join(row), file=sys.stderr)
        print(" | ".join(row.values()), file=sys.stderr)
    return found


def median_round(rounds: Sequence[Round]) -> Round:
    """The round with our median p99 in the last third. Of two, it is the slower one."""
    return sorted(rounds, key=lambda one: one.last_thirds[0][P99])[len(rounds) // 2]


def as_markdown(rounds: Sequence[Round]) -> str:
    """Medians of the rounds, and the range of several. Pairs are ours / theirs."""
    firsts = [[intervals[0] for intervals in one.servers] for one in rounds]
    lasts = [one.last_thirds for one in rounds]
    rows = [_row("first", _over(firsts, median)), *_with_range("last third", lasts)]
    if len(lasts[0]) > 1:
        rows += _with_range("last third, ratio", [[_ratios(*sides)] for sides in lasts])
    rows += _with_range("worst", [one.worst for one in rounds])
    return markdown_table(rows, other_load.verdict(_others_shares(rounds)))


def _with_range(title: str, rounds: Sequence[Sequence[Interval]]) -> list[dict[str, str]]:
    medians = _row(title, _over(rounds, median))
    if len(rounds) == 1:
        return [medians]
    ranges = {
        name: " / ".join(
            f"{figure(low[name])}–{figure(high[name])}"
            for low, high in zip(_over(rounds, min), _over(rounds, max), strict=True)
        )
        for name in rounds[0][0]
    }
    return [medians, {"minute": f"range of {len(rounds)} rounds"} | ranges]


def _over(
    rounds: Sequence[Sequence[Interval]], choose: Callable[[list[float]], float]
) -> list[Interval]:
    """Each figure of each server, chosen from its values in the rounds."""
    return [_combined(side, choose) for side in zip(*rounds, strict=True)]


def _combined(intervals: Sequence[Interval], combine: Callable[[list[float]], float]) -> Interval:
    return {name: combine([one[name] for one in intervals]) for name in intervals[0]}


def _ratios(ours: Interval, theirs: Interval) -> Interval:
    return {name: ours[name] / value if value else 0 for name, value in theirs.items()}


def _others_shares(rounds: Sequence[Round]) -> dict[str, other_load.Share]:
    return {
        f"round {number}, {minute}" if len(rounds) > 1 else minute: share
        for number, one in enumerate(rounds, start=1)
        for minute, share in one.others.items()
    }


def _row(minute: str, sides: Sequence[Interval]) -> dict[str, str]:
    cells = {name: " / ".join(figure(side[name]) for side in sides) for name in sides[0]}
    return {"minute": minute} | cells


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.sustained",
        description="Measure calls at a fixed rate, beyond the first trims and expiries.",
    )
    add = parser.add_argument
    add("--minutes", type=float, default=MINUTES, help="length of a round (%(default)s)")
    add("--rounds", type=int, default=1, help="the median of the rounds counts (%(default)s)")
    add("--rate", type=int, default=60, help="calls a second, for each server (%(default)s)")
    add("--bytes", type=int, default=4000, help="of input, step and output (%(default)s)")
    add("--objects", action="store_true", help="call 1,000 objects instead of a service")
    add("--vs", type=shlex.split, metavar="COMMAND", help="another server, such as restate-server")
    add("--plot", type=Path, metavar="FILE", help="also draw the median round over time (SVG)")
    add("--json", action="store_true", help="print each interval as JSON")
    add("--directory", type=Path, help="where the servers keep their data (a temporary one)")
    add("--keep", action="store_true", help="do not remove their data")
    given = parser.parse_args()
    numbers = given.minutes, given.rounds, given.rate, given.bytes
    if min(numbers) <= 0 or given.bytes > PAYLOAD_BYTES_MAX:
        parser.error(f"use positive numbers, and at most {PAYLOAD_BYTES_MAX} for --bytes")
    if given.vs and shutil.which(given.vs[0]) is None:
        parser.error(f"--vs needs the program {given.vs[0]} on the PATH")
    return given


def _measure_round(given: argparse.Namespace, number: int) -> Round:
    wanted = given.directory
    if wanted and given.keep and given.rounds > 1:
        wanted /= f"round-{number}"
    with workplace("sustained", wanted, keep=given.keep) as directory:
        found = run(measure(given, directory))
    if given.rounds > 1:
        print(f"\nround {number} of {given.rounds}\n\n{as_markdown([found])}\n", file=sys.stderr)
    return found


def _report(given: argparse.Namespace, rounds: Sequence[Round]) -> None:
    def by_name(one: Round) -> dict[str, list[Interval]]:
        return dict(zip(("ours", shlex.join(given.vs or ())), one.servers, strict=False))

    title = (
        f"{given.rate:,} calls a second of {given.bytes:,} bytes" + ", to objects" * given.objects
    )
    servers = by_name(median_round(rounds))
    content = {
        "what": title,
        "host": host_facts(),
        "other_processes": other_load.as_json(_others_shares(rounds)),
        "servers": servers,
        "rounds": [by_name(one) for one in rounds],
    }
    print(json.dumps(content, indent=2) if given.json else as_markdown(rounds))
    if given.plot is not None:
        caption = other_load.marked(title, _others_shares(rounds))
        given.plot.write_text(draw_over_time(caption, given.minutes, servers), encoding="utf-8")


def main() -> int:
    """Entry point; returns the exit code."""
    given, rounds = _parse(), list[Round]()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # It cleans up.
    try:
        try:
            while len(rounds) < given.rounds:
                rounds.append(_measure_round(given, len(rounds) + 1))
        finally:
            if rounds:  # Finished rounds count, also if a later one fails or is interrupted.
                _report(given, rounds)
    except KeyboardInterrupt:
        return 130
    except (WorldFailed, OSError, EOFError) as error:
        print(f"sustained benchmark: {str(error) or 'a call took too long'}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
