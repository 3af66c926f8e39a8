"""`python -m benchmarks.admin`: what SQL queries and bulk actions cost a server.

    fill ─▶ rounds of queries ─▶ rounds of bulk actions ─▶ rounds of calls beside a scan

With `--vs`, both servers get the same calls, and take turns in each round. The calls have
idempotency keys, so they have the same ids on both. The benchmark fails if the servers answer a
query differently, or have different invocations after a bulk action.

Each server is one node with 24 partitions. Both get 30,000 calls on 1,000 objects, and one call
that writes 10,000 keys. CPU time includes the node's query process. One round of each row:

    a query         is repeated for 1.5 s through `POST /query`; the mean counts
    cancel, purge   3,000 delayed or completed calls, on an idle server, in requests of 1,000
    beside scans    one caller calls a handler that returns at once, while one client repeats the
                    scan of all journals
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shlex
import shutil
import signal
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, Final

from benchmarks.append.world import WorldFailed
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import OUR_SERVER, LocalNodes, local_nodes
from benchmarks.calls.workloads import KEYS, OBJECT, SERVICE
from benchmarks.common import other_load, processes
from benchmarks.common.markdown import figure, markdown_table, ratios
from benchmarks.common.measurement import percentile
from benchmarks.common.workplace import workplace
from restate_node.runtime.real.loop import run

IN_FLIGHT: Final = 64
REQUEST_IDS_MAX: Final = 1000
IDLE_CORES_MAX: Final = 0.1
IDLE_CHECK_S: Final = 0.3
IDLE_WITHIN_S: Final = 20.0
VARYING: Final = "mean_duration"
"""The column whose values differ between the servers."""
JOURNAL_SCAN: Final = "SELECT entry_type, count(*) AS n FROM sys_journal GROUP BY 1 ORDER BY 1"
QUERIES: Final = {
    "all journal entries by type": JOURNAL_SCAN,
    "the first 1,001 keys of a large object": (
        f"SELECT key, value_length FROM state WHERE service_name = '{OBJECT}' "
        "AND service_key = 'large' AND scope IS NULL ORDER BY key LIMIT 1001"
    ),
    "the same in any scope, which reads all its keys": (
        f"SELECT key, value_length FROM state WHERE service_name = '{OBJECT}' "
        "AND service_key = 'large' ORDER BY key LIMIT 1001"
    ),
    "invocations by `target LIKE`": (
        "SELECT id, status FROM sys_invocation WHERE target LIKE '%/77/%' ORDER BY id"
    ),
    "mean duration by service": (
        f"SELECT target_service_name, count(*) AS n, avg(completed_at - created_at) AS {VARYING} "
        "FROM sys_invocation GROUP BY 1 ORDER BY 1"
    ),
    "invocations by status": "SELECT status, count(*) AS n FROM sys_invocation GROUP BY 1",
}
OUTCOMES: Final = (
    "SELECT status, completion_result, count(*) AS n FROM sys_invocation "
    f"WHERE target_service_name = '{SERVICE}' GROUP BY 1, 2 ORDER BY 1, 2"
)
_RUN: Final = f"/{SERVICE}/run"
CALLS_BESIDE_SCAN: Final = "p99 of calls beside scans of all journals"


@dataclass(frozen=True, slots=True)
class Sample:
    """One round of one row on one server."""

    elapsed_ms: float
    cpu_ms: float
    others_share: other_load.Share


@dataclass(slots=True)
class _Server:
    """One node, and its samples by the titles of their rows."""

    node: LocalNodes
    samples: dict[str, list[Sample]] = field(default_factory=lambda: defaultdict(list))

    async def calls(self, requests: Iterable[tuple[str, bytes, str]]) -> list[bytes]:
        """Post each path and body with its idempotency key. Returns the answers, in any order."""
        waiting, answers = iter(requests), list[bytes]()

        async def post_each() -> None:
            with closing(Caller(self.node.places[0].ingress_port)) as caller:
                for path, body, key in waiting:
                    answers.append(_checked(path, *await caller.post(path, body, key)))

        await asyncio.gather(*(post_each() for _ in range(IN_FLIGHT)))
        return answers

    async def query(self, sql: str) -> list[dict[str, Any]]:
        return (await self._admin("/query", {"query": sql}))["rows"]

    async def act(self, action: str, ids: Sequence[str]) -> None:
        path = f"/internal/invocations_batch_operations/{action}"
        for start in range(0, len(ids), REQUEST_IDS_MAX):
            answer = await self._admin(path, {"invocation_ids": ids[start:][:REQUEST_IDS_MAX]})
            if answer["failed"]:
                raise WorldFailed(f"{action} has failed: {answer['failed'][0]}")

    async def measure(self, title: str, work: Callable[[], Awaitable[Any]], seconds: float) -> None:
        """Add the mean cost of `work`, which runs at least once, and again for `seconds`."""
        others, used_s, began, count = other_load.OtherLoad(), self._cpu_s(), perf_counter(), 0
        while not count or perf_counter() - began < seconds:
            await work()
            count += 1
        elapsed_s, used_s = perf_counter() - began, self._cpu_s() - used_s
        sample = Sample(elapsed_s * 1000 / count, used_s * 1000 / count, others.share())
        self.samples[title].append(sample)

    async def measure_calls_beside_scan(self, seconds: float) -> None:
        """Add the p99 of one caller, while one client scans the journals again and again."""
        latencies_ms, others = list[float](), other_load.OtherLoad()

        async def scan() -> None:
            began = perf_counter()
            while perf_counter() - began < seconds:
                await self.query(JOURNAL_SCAN)

        scanning = asyncio.ensure_future(scan())
        with closing(Caller(self.node.places[0].ingress_port)) as caller:
            while not scanning.done():
                began = perf_counter()
                _checked(_RUN, *await caller.post(_RUN, b'"noop"'))
                latencies_ms.append((perf_counter() - began) * 1000)
        await scanning
        p99_ms = percentile(sorted(latencies_ms), 0.99)
        self.samples[CALLS_BESIDE_SCAN].append(Sample(p99_ms, 0, others.share()))

    async def until_idle(self) -> None:
        """Wait for flushes and compactions, whose CPU time would count for the next row."""
        for _ in range(round(IDLE_WITHIN_S / IDLE_CHECK_S)):
            used_s = self._cpu_s()
            await asyncio.sleep(IDLE_CHECK_S)
            if self._cpu_s() - used_s <= IDLE_CORES_MAX * IDLE_CHECK_S:
                return

    async def _admin(self, path: str, body: object) -> Any:
        with closing(Caller(self.node.places[0].admin_port)) as caller:
            answer = await caller.post(path, json.dumps(body).encode(), accept="application/json")
        return json.loads(_checked(path, *answer))

    def _cpu_s(self) -> float:
        return processes.processor_seconds(self.node.process_ids)


def _checked(path: str, status: int, answer: bytes) -> bytes:
    if status not in (200, 202):
        raise WorldFailed(f"{path} got the status {status}: {answer[:200]!r}")
    return answer


def check_equal(sql: str, answers: Sequence[list[dict[str, Any]]]) -> None:
    """Raises WorldFailed unless all servers have returned the same rows."""
    ours, *others = ([row | {VARYING: VARYING in row} for row in rows] for rows in answers)
    for theirs in others:
        if ours != theirs:
            pairs = zip([*ours, None], [*theirs, None], strict=False)
            left, right = next(pair for pair in pairs if pair[0] != pair[1])
            raise WorldFailed(f"the answers differ: ours has {left}, the other {right}: {sql}")


async def _compare(servers: Sequence[_Server], sql: str) -> None:
    check_equal(sql, [await server.query(sql) for server in servers])


async def _fill(server: _Server, given: argparse.Namespace) -> None:
    await server.calls([(f"/{OBJECT}/large/run", b'"fill %d"' % given.keys, "fill")])
    numbers = range(given.invocations)
    await server.calls((f"/{OBJECT}/{at % KEYS}/run", b'"add"', f"add-{at}") for at in numbers)


async def _act_in_bulk(servers: Sequence[_Server], count: int, number: int) -> None:
    """Cancel delayed calls, and purge calls that have completed."""
    for action in ("cancel", "purge"):
        keys = [f"{action}-{number}-{at}" for at in range(count)]
        for server in servers:
            if action == "purge":  # The sends below then only return their ids.
                await server.calls((_RUN, b'"noop"', key) for key in keys)
            sent = await server.calls((f"{_RUN}/send?delay=100h", b'"noop"', key) for key in keys)
            ids = [json.loads(answer)["invocationId"] for answer in sent]
            await server.until_idle()
            title = f"{action} {count:,} invocations"
            await server.measure(title, partial(server.act, action, ids), 0)
        await _compare(servers, OUTCOMES)


async def measure(given: argparse.Namespace, directory: Path) -> list[dict[str, list[Sample]]]:
    """The samples of our server, and then those of the other one. Raises WorldFailed."""
    async with AsyncExitStack() as stack:
        uri = await stack.enter_async_context(duplex_service(*processes.free_ports(1)))
        servers: list[_Server] = []
        for number, command in enumerate(filter(None, (OUR_SERVER, given.vs))):
            starting = local_nodes(directory / str(number), 1, command=command)
            servers.append(server := _Server(await stack.enter_async_context(starting)))
            await server.node.register(uri, use_http_11=False)
            await server.node.first_query()
            await _fill(server, given)
        for server in servers:
            await server.until_idle()
        rounds = [servers[:: -1 if number % 2 else 1] for number in range(given.rounds)]
        for title, sql in QUERIES.items():
            print(title, file=sys.stderr)
            await _compare(servers, sql)
            for server in (server for turns in rounds for server in turns):
                await server.measure(title, partial(server.query, sql), given.seconds)
        for number, turns in enumerate(rounds, start=1):
            print(f"bulk actions, round {number}", file=sys.stderr)
            await _act_in_bulk(turns, given.bulk, number)
        for server in (server for turns in rounds for server in turns):
            await server.measure_calls_beside_scan(given.seconds)
        return [server.samples for server in servers]


def as_markdown(servers: Sequence[dict[str, list[Sample]]]) -> str:
    """The medians of the rounds. Pairs are ours / theirs."""
    rows: list[dict[str, str]] = []
    shares: dict[str, other_load.Share] = {}
    for title in servers[0]:
        sides = [samples[title] for samples in servers]
        elapsed = [[one.elapsed_ms for one in side] for side in sides]
        cpu = [[one.cpu_ms for one in side] for side in sides]
        row = {"": title, "elapsed ms": _medians(elapsed), "CPU ms": _medians(cpu)}
        rows.append(row | ({"ratio of CPU time": ratios(*cpu)} if len(sides) > 1 else {}))
        shares[title] = other_load.mean_share(one.others_share for side in sides for one in side)
    return markdown_table(rows, other_load.verdict(shares))


def _medians(sides: Sequence[Sequence[float]]) -> str:
    return " / ".join(figure(median(side)) for side in sides) if any(map(any, sides)) else ""


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.admin", description="Measure SQL queries and bulk actions."
    )
    add = parser.add_argument
    add("--invocations", type=int, default=30_000, help="that the queries read (%(default)s)")
    add("--keys", type=int, default=10_000, help="in the state of the large object (%(default)s)")
    add("--bulk", type=int, default=3000, help="invocations of a bulk action (%(default)s)")
    add("--seconds", type=float, default=1.5, help="that a round repeats a query (%(default)s)")
    add("--rounds", type=int, default=3, help="the median of the rounds counts (%(default)s)")
    add("--vs", type=shlex.split, metavar="COMMAND", help="another server, such as restate-server")
    add("--directory", type=Path, help="where the servers keep their data (a temporary one)")
    add("--keep", action="store_true", help="do not remove their data")
    given = parser.parse_args()
    if min(given.invocations, given.keys, given.bulk, given.seconds, given.rounds) <= 0:
        parser.error("use positive numbers")
    if given.vs and shutil.which(given.vs[0]) is None:
        parser.error(f"--vs needs the program {given.vs[0]} on the PATH")
    return given


def main() -> int:
    """Entry point; returns the exit code."""
    given = _parse()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # It cleans up.
    try:
        with workplace("admin", given.directory, keep=given.keep) as directory:
            print(as_markdown(run(measure(given, directory))))
    except KeyboardInterrupt:
        return 130
    except (WorldFailed, OSError, EOFError) as error:
        print(f"admin benchmark: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
