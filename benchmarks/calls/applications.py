"""Measures whole applications: the real SDK on our node, and in turns DBOS on PostgreSQL.

Each set-up runs `application` as a process, with what that form needs beside it. A round starts
each one twice, on new data and then on that data. Then the set-ups take turns with calls.

The connected worker runs twice: the second time at a node that leads no partition. DBOS runs with
coroutines, and with a thread for each caller. The last row compares our node with the better of the
two in each column. PostgreSQL's shared buffers count once. With `--postgres URL`, the benchmark
creates and drops schemas there, and does not count that server's CPU time and memory.

Our node syncs a record before a handler begins, and before a step returns. DBOS commits in
PostgreSQL at the same points. CPU time and memory are those of the application together with its
node or with PostgreSQL. A start lasts from the launch of the application to its first result. It
includes the start of our node, but not that of PostgreSQL, which has its default settings.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, Final, TypeAlias

import psutil

from benchmarks.append.world import WorldFailed
from benchmarks.calls.local_nodes import PAUSE_S, LocalNodes
from benchmarks.calls.postgres import Postgres
from benchmarks.calls.worker_nodes import WorkerNodes
from benchmarks.common.markdown import figure, markdown_table, ratios
from benchmarks.common.measurement import MEGABYTE
from benchmarks.common.processes import free_ports
from benchmarks.common.workplace import workplace

PARTITIONS: Final = 4
"""As many as an embedded node has."""
MANY: Final = 32
WARM_UP_S_MAX: Final = 1.0
WITHIN_S: Final = 120.0
LINE_BYTES_MAX: Final = 1 << 28
EMBEDDED: Final = "embedded node"
TWO_PROCESSES: Final = "node and service as two processes"
CONNECTED: Final = "node and connected worker"
RELAYED: Final = "the same, through another node"
DBOS_FORMS: Final = {"DBOS, async": "dbos-async", "DBOS, threads": "dbos-threads"}
COLUMNS: Final = {
    "p50_ms": "p50 ms, 1 in flight",
    "calls_per_s": f"calls/s, {MANY} in flight",
    "one_processor_ms": "CPU ms per call, 1 in flight",
    "many_processor_ms": f"the same, {MANY} in flight",
    "memory_mb": "memory together, MB",
    "first_start_s": "first start to a result, s",
    "warm_start_s": "later start, s",
}

Rounds: TypeAlias = dict[str, dict[str, list[float]]]
"""The value of each round, by set-up and column."""


@dataclass(frozen=True, slots=True)
class _Application:
    child: asyncio.subprocess.Process
    log: Path
    process_ids: list[int]
    database_ids: Sequence[int]

    async def call_for(self, seconds: float, in_flight: int) -> dict[str, float]:
        assert self.child.stdin, "the application has pipes"
        used_s, began_s = self._processor_s(), perf_counter()
        self.child.stdin.write(f"{in_flight} {seconds}\n".encode())
        latencies_ms = await self.answer(seconds + WITHIN_S)
        calls_per_s = len(latencies_ms) / (perf_counter() - began_s)
        processor_ms = (self._processor_s() - used_s) * 1000 / len(latencies_ms)
        if in_flight == 1:
            return {"p50_ms": median(latencies_ms), "one_processor_ms": processor_ms}
        memory = {"memory_mb": self._memory_bytes() / MEGABYTE}
        return {"calls_per_s": calls_per_s, "many_processor_ms": processor_ms, **memory}

    async def answer(self, within_s: float) -> Any:
        assert self.child.stdout, "the application has pipes"
        if line := await asyncio.wait_for(self.child.stdout.readline(), within_s):
            return json.loads(line)
        last_line = self.log.read_text(errors="replace").strip().rpartition("\n")[2]
        raise WorldFailed(f"the application ended: {last_line}")

    def _processor_s(self) -> float:
        """With that of children that have ended, as those of PostgreSQL do."""
        return _total([*self.process_ids, *self.database_ids], lambda one: sum(one.cpu_times()[:4]))

    def _memory_bytes(self) -> float:
        """The buffers that the processes of PostgreSQL share count once."""
        database_bytes = _total(self.database_ids, _own_share_bytes)
        return database_bytes + _total(self.process_ids, lambda one: one.memory_info().rss)


def _own_share_bytes(process: psutil.Process) -> float:
    memory = process.memory_full_info()
    return getattr(memory, "pss", memory.uss)


def _total(process_ids: Sequence[int], read: Callable[[psutil.Process], float]) -> float:
    roots = [psutil.Process(one) for one in process_ids]
    total = 0.0
    for process in {one for root in roots for one in (root, *root.children(recursive=True))}:
        with suppress(psutil.NoSuchProcess):
            total += read(process)
    return total


@asynccontextmanager
async def _application(
    home: Path, *arguments: str, database_ids: Sequence[int] = ()
) -> AsyncIterator[_Application]:
    """It has answered its first call. Afterwards it has ended, and so has its embedded node."""
    log, pipe = home / f"{arguments[0]}.log", asyncio.subprocess.PIPE
    command = [sys.executable, "-m", "benchmarks.calls.application", *arguments]
    with log.open("ab") as errors:
        child = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, stderr=errors, limit=LINE_BYTES_MAX
        )
    assert child.stdin, "the application has pipes"
    application, started = _Application(child, log, [], database_ids), list[psutil.Process]()
    try:
        application.process_ids.extend(await application.answer(WITHIN_S))
        started = [psutil.Process(one) for one in application.process_ids]
        yield application
    except BaseException:
        with suppress(ProcessLookupError):
            child.kill()
        raise
    finally:
        child.stdin.close()
        async with asyncio.timeout(WITHIN_S):
            await child.wait()
            while any(map(_runs, started)):  # noqa: ASYNC110
                await asyncio.sleep(PAUSE_S)


def _runs(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


@asynccontextmanager
async def _beside_its_node(
    home: Path, node: LocalNodes, *arguments: str
) -> AsyncIterator[_Application]:
    node.start()
    try:
        async with _application(home, *arguments) as application:
            application.process_ids.extend(node.process_ids)
            yield application
    finally:
        await node.stop()


def _set_ups(
    stack: AsyncExitStack, home: Path, postgres: Postgres | None
) -> dict[str, Callable[[], AbstractAsyncContextManager[_Application]]]:
    """How each one starts. It has no data at its first start."""
    node = LocalNodes(home / "node", 1, PARTITIONS)
    ports = map(str, (*free_ports(1), node.places[0].admin_port, node.places[0].ingress_port))
    direct = WorkerNodes(home / "direct", PARTITIONS)
    relaying = WorkerNodes(home / "relaying", PARTITIONS, relays=True)
    ours = {
        EMBEDDED: partial(_application, home, "embedded", str(home / "embedded")),
        TWO_PROCESSES: partial(_beside_its_node, home, node, "served", *ports),
        CONNECTED: partial(_beside_its_node, home, direct, "connected", direct.url),
        RELAYED: partial(_beside_its_node, home, relaying, "connected", relaying.url),
    }
    if postgres is None:
        return {**ours}
    start = partial(_application, home, database_ids=postgres.process_ids)
    theirs = {
        name: partial(start, form, postgres.url, stack.enter_context(postgres.new_schema()))
        for name, form in DBOS_FORMS.items()
    }
    return {**ours, **theirs}


async def measure(rounds: int, seconds: float, postgres: Postgres | None, *, keep: bool) -> Rounds:
    """Run all rounds, and print the progress. Raises WorldFailed."""
    found: Rounds = defaultdict(lambda: defaultdict(list))

    def note(name: str, figures: dict[str, float]) -> None:
        for column, value in figures.items():
            found[name][column].append(value)
            print(f"{name}: {COLUMNS[column]}: {figure(value)}", file=sys.stderr)

    for number in range(rounds):
        async with AsyncExitStack() as stack:
            home = stack.enter_context(workplace("sdk", None, keep=keep))
            running: list[tuple[str, _Application]] = []
            for name, start in _set_ups(stack, home, postgres).items():
                began_s = perf_counter()
                async with start():
                    note(name, {"first_start_s": perf_counter() - began_s})
                began_s = perf_counter()
                application = await stack.enter_async_context(start())
                note(name, {"warm_start_s": perf_counter() - began_s})
                await application.call_for(min(seconds, WARM_UP_S_MAX), 1)
                running.append((name, application))
            for in_flight in (1, MANY):
                for name, application in running[:: -1 if number % 2 else 1]:
                    note(name, await application.call_for(seconds, in_flight))
    return found


def as_markdown(found: Rounds) -> str:
    """Medians, and then the ratios of each round. Of DBOS, the better form counts."""
    rows = [
        {"set-up": name} | {title: figure(median(values[key])) for key, title in COLUMNS.items()}
        for name, values in found.items()
    ]
    for name, short in ((CONNECTED, "connected"), (RELAYED, "through another node")):
        if name in found:
            ours, served = found[name], found[TWO_PROCESSES]
            cells = {title: ratios(ours[key], served[key]) for key, title in COLUMNS.items()}
            rows.append({"set-up": f"{short} / node and service"} | cells)
    if DBOS_FORMS.keys() <= found.keys():
        rows.append({"set-up": "embedded node / the better DBOS"})
        for key, title in COLUMNS.items():
            better = max if key == "calls_per_s" else min
            theirs = better((found[name][key] for name in DBOS_FORMS), key=median)
            rows[-1][title] = ratios(found[EMBEDDED][key], theirs)
    return markdown_table(rows)
