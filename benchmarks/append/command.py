"""`python -m benchmarks.append`: how fast a replicated log takes records.

cases without a client ─▶ three nodes, of which this process is one, or their bare log plane
cases with a client ────▶ three nodes, in turns with three of etcd and of NATS
`--address` ────────────▶ a running cluster, for all cases

A client sends a request for each append. Without one, this process appends to a log whose sequencer
it is, as partition leaders do. A batch goes to all three log servers, and is acknowledged when two
have synced it. After each round, `read_back` compares the bytes and the order of the records with
the acknowledgements. A difference fails the run.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path

from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from benchmarks.append import report
from benchmarks.append.arguments import Arguments, parse
from benchmarks.append.bare import bare_world
from benchmarks.append.cases import SWEEP, Case, Kind, sweep_case
from benchmarks.append.cluster import BENCHMARK_LOG, ClusterWorld, cluster_world
from benchmarks.append.etcd import etcd_world
from benchmarks.append.nats import nats_world
from benchmarks.append.plot import Point, draw
from benchmarks.append.remote import client_world, remote_world
from benchmarks.append.runner import Effort, run_append_case
from benchmarks.append.world import World, WorldFailed
from benchmarks.calls.failover import FailOver
from benchmarks.calls.idle import measure_idle
from benchmarks.common import other_load
from benchmarks.common.measurement import Figures
from benchmarks.common.other_load import OtherLoad, percent
from benchmarks.common.workplace import workplace
from restate_node.bifrost.errors import LogError
from restate_node.node.process.setup import prepare_process
from restate_node.runtime.log_filter import parse_log_filter
from restate_node.runtime.real.host.memory_limit import free_memory_bytes
from restate_node.runtime.real.loop import run
from restate_node.runtime.telemetry import LineFormat, configure
from restate_node.types.ids import LogId
from restate_node.types.messages.fabric import RpcFailure

IDLE_S_MIN = 20.0
"""The pause before idle nodes are measured, and the length of that measurement. The work of a
start goes on for about ten seconds after a node is ready."""
PEERS = {"etcd": etcd_world, "nats": nats_world}


async def measure(arguments: Arguments, directory: Path, console: Console) -> report.Report:
    """Start the worlds that the cases need, one after the other, and run the cases."""
    result, described = report.Report(""), list[str]()
    with_client = [case for case in arguments.cases if case.has_client and not arguments.address]
    others = [case for case in arguments.cases if case not in with_client]
    if with_client:
        async with AsyncExitStack() as stack:
            ours = client_world(directory / "client", arguments.replication, arguments.partitions)
            worlds: list[World] = [await stack.enter_async_context(ours)]
            for name in arguments.peers:
                (directory / name).mkdir(exist_ok=True)
                worlds.append(await stack.enter_async_context(PEERS[name](directory / name)))
            await _Session(arguments, worlds, console).run(with_client, result)
            described.append(worlds[0].description)
    if others or arguments.plot is not None:
        async with _world(arguments, directory) as world:
            session = _Session(arguments, [world], console)
            await session.run([case for case in others if case.kind is not Kind.FAILOVER], result)
            if arguments.plot is not None:
                result.sweep = await session.sweep()
            # This comes last, because it moves the sequencer.
            await session.run([case for case in others if case.kind is Kind.FAILOVER], result)
            described.append(world.description)
    result.description = "; ".join(described)
    result.rows.sort(key=lambda row: arguments.cases.index(row[0]))
    return result


class _Session:
    """Cases on our world, and on those of its peers."""

    def __init__(self, arguments: Arguments, worlds: Sequence[World], console: Console) -> None:
        self._world, *self._peers = worlds
        self._console = console
        self._effort = Effort(arguments.seconds, arguments.rounds, arguments.raw_seconds)

    async def run(self, cases: Sequence[Case], result: report.Report) -> None:
        """Add their rows. Idle nodes are measured before they have worked."""
        for case in sorted(cases, key=lambda case: case.kind is not Kind.IDLE):
            others = OtherLoad()
            if (row := await self._row(case)) is not None:
                # Nodes that the benchmark has not started would count as other processes.
                share = others.share() if self._world.process_ids else None
                result.add(case, row, share)
                unit = " records/s" if case.kind is Kind.APPEND else ""
                line = f"{case.title}: {row.rate}{unit}, other processes {percent(share)}"
                self._console.print(line, highlight=False)

    async def sweep(self) -> list[Point]:
        return [
            Point(in_flight, (await self._append(sweep_case(in_flight)))[0].of("records_per_s"))
            for in_flight in SWEEP
        ]

    async def _row(self, case: Case) -> report.Row | None:
        """None when this world cannot measure the case."""
        match case.kind:
            case Kind.APPEND:
                ours, *theirs = await self._append(case)
                names = [peer.description for peer in self._peers]
                return report.append_row(ours, dict(zip(names, theirs, strict=True)))
            case Kind.IDLE:
                return await self._idle()
            case Kind.FAILOVER:
                return await self._fail_over(case)

    async def _idle(self) -> report.Row | None:
        if not isinstance(self._world, ClusterWorld):
            return None
        seconds = max(IDLE_S_MIN, self._effort.seconds)
        idle = await measure_idle(self._world.idle_process_ids, seconds)
        return report.idle_row(idle.resident_mb, idle.processor_percent)

    async def _fail_over(self, case: Case) -> report.Row | None:
        if not isinstance(self._world, ClusterWorld):
            return None
        took: list[FailOver] = []
        with self._progress(case) as advance:
            for _ in range(self._effort.rounds):
                took.append(await self._world.fail_over())
                advance(1 / self._effort.rounds)
        return report.failover_row(took)

    async def _append(self, case: Case) -> list[Figures]:
        with self._progress(case) as advance:
            return await run_append_case([self._world, *self._peers], case, self._effort, advance)

    @contextmanager
    def _progress(self, case: Case) -> Iterator[Callable[[float], None]]:
        """A bar on a terminal, and the function that advances it by a share."""
        columns = (TextColumn("{task.description:28}"), BarColumn(), TimeRemainingColumn())
        is_hidden = not self._console.is_terminal
        with Progress(
            *columns, console=self._console, transient=True, refresh_per_second=2, disable=is_hidden
        ) as progress:
            yield partial(progress.advance, progress.add_task(case.title, total=1))


def _world(arguments: Arguments, directory: Path) -> AbstractAsyncContextManager[World]:
    if arguments.address is not None:
        log = BENCHMARK_LOG if arguments.log is None else LogId(arguments.log)
        return remote_world(
            arguments.address,
            arguments.cluster_name,
            log,
            arguments.replication,
            arguments.credentials,
        )
    if arguments.bare:
        return bare_world(directory, arguments.replication)
    return cluster_world(directory, arguments.replication, arguments.partitions)


def main() -> int:
    """Entry point; returns the exit code."""
    arguments = parse()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # It cleans up.
    prepare_process(free_memory_bytes())  # this process is one of the nodes
    configure(LineFormat.COMPACT, parse_log_filter("error")[0], colours=False, output=sys.stderr)
    try:
        with workplace("append", arguments.directory, keep=arguments.keep) as directory:
            result = run(measure(arguments, directory, Console(stderr=True)))
    except KeyboardInterrupt:
        return 130
    except (WorldFailed, LogError, RpcFailure, OSError, EOFError) as error:
        print(f"append benchmark: {str(error) or 'the cluster took too long'}", file=sys.stderr)
        return 1
    if arguments.json:
        print(report.as_json(result))
    else:
        report.print_table((report.as_wide_table if arguments.bare else report.as_table)(result))
    if arguments.plot is not None:
        caption = other_load.marked(result.description.rpartition("; ")[2], result.others)
        arguments.plot.write_text(draw(result.sweep, caption), encoding="utf-8")
    return 0
