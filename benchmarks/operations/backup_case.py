"""`backup`: a full backup and a restore beside a plain copy, and what uploads add to a call.

    one node       plain copy ─ copy with SHA-256 ─ backup create ─ restore to a new node
    two clusters   the same calls by turns; only one cluster has a destination

The destination is a directory. The times are those of `restatectl`, including its start.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from time import perf_counter

from benchmarks.append.world import WorldFailed
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import NAP, LocalNodes, local_nodes
from benchmarks.common.processes import processor_seconds
from benchmarks.operations.figures import BackupFigures, BackupRound, CallCosts, Command
from benchmarks.operations.filled_partition import fill_stopped
from benchmarks.operations.snapshot_case import Progress, TransferPlan
from benchmarks.operations.strain import MemoryWatch
from benchmarks.plain_copy import PlainCopy, plain_copy
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.types.ids import PartitionId
from restate_node.types.options.backup import BackupOptions

FULL_TAKEN = b"full backup taken"
WAITS_FOR_RESTORE = b"has a backup of this cluster"
IN_FLIGHT = 48
UPLOAD_INTERVAL_S = BackupOptions().upload_interval_ms / 1000


async def measure_backup(directory: Path, plan: TransferPlan, progress: Progress) -> BackupFigures:
    """Raises WorldFailed, TimeoutError."""
    size_bytes, rounds = await _measure_transfers(directory / "transfers", plan, progress)
    progress("calls with and without a backup")
    return BackupFigures(size_bytes, rounds, await _measure_calls(directory / "calls", plan))


def _backing_up_to(destination: Path) -> str:
    return f'[backup]\ndestination = "{destination.as_uri()}"\n'


async def _measure_transfers(
    directory: Path, plan: TransferPlan, progress: Progress
) -> tuple[int, tuple[BackupRound, ...]]:
    destination, files = directory / "backup", directory / "filled"
    rounds: list[BackupRound] = []
    async with local_nodes(directory, 1, 1, tables=_backing_up_to(destination)) as node:
        await node.logged(FULL_TAKEN)
        await node.stop()
        progress("filling a partition")
        home = directory / node.places[0].name
        await fill_stopped(home, plan.size_bytes)
        shutil.copytree(home / store_path(PartitionId(0)), files)
        node.start()
        await node.first_calls()
        for number in range(1, plan.rounds + 1):
            progress(f"backup and restore {number} of {plan.rounds}")
            plain = await plain_copy(PlainCopy("copy", str(files), directory / "copy"))
            hashed = await plain_copy(PlainCopy("hashed", str(files), directory / "copy"))
            backup = await _measure_command(node, "backup", "create")
            restore = await _measure_restore(directory / "restored", destination)
            rounds.append(BackupRound(median(plain), median(hashed), backup, restore))
            await node.ctl("backup", "expire", "--keep", "0s")
    return sum(file.stat().st_size for file in files.iterdir()), tuple(rounds)


async def _measure_restore(directory: Path, destination: Path) -> Command:
    """The former node still writes, so the new one does not take the destination over."""
    node = LocalNodes(directory, 1, 1, tables=_backing_up_to(destination))
    node.start()
    try:
        await node.logged(WAITS_FOR_RESTORE)
        return await _measure_command(node, "restore", "--from", destination.as_uri())
    finally:
        await node.stop()
        shutil.rmtree(directory)


async def _measure_command(node: LocalNodes, *arguments: str) -> Command:
    memory = MemoryWatch(node.process_ids[0])
    used_s, began = processor_seconds(node.process_ids), perf_counter()
    memory.start()
    try:
        if not await node.ctl(*arguments):
            raise WorldFailed("restatectl failed: see above")
    finally:
        memory_mb = memory.stop()
    return Command(perf_counter() - began, processor_seconds(node.process_ids) - used_s, memory_mb)


async def _measure_calls(directory: Path, plan: TransferPlan) -> tuple[CallCosts, ...]:
    """Both clusters run in the same seconds, so whatever else the machine does slows both."""
    tables = _backing_up_to(directory / "backup")
    async with (
        local_nodes(directory / "without") as without,
        local_nodes(directory / "with", tables=tables) as backed_up,
    ):
        await backed_up.logged(FULL_TAKEN)
        window_s = UPLOAD_INTERVAL_S * max(1, round(plan.window_s / UPLOAD_INTERVAL_S))
        clusters = (without, backed_up)
        await _call_by_turns(clusters, window_s)  # The rates of calls settle meanwhile.
        costs = [CallCosts(*await _call_by_turns(clusters, window_s)) for _ in range(plan.rounds)]
        listing = await backed_up.ctl("backup", "list")
    if not listing or listing["problems"] or listing["gaps"]:
        raise WorldFailed(f"the backup has not kept up: {listing}")
    return tuple(costs)


async def _call_by_turns(clusters: Sequence[LocalNodes], window_s: float) -> list[float]:
    """The CPU time of each cluster for a call, in microseconds."""
    with ExitStack() as stack:
        callers = [
            [
                stack.enter_context(closing(Caller(place.ingress_port)))
                for place in cluster.places * (IN_FLIGHT // len(cluster.places))
            ]
            for cluster in clusters
        ]
        before_s = [processor_seconds(cluster.process_ids) for cluster in clusters]
        calls, end = 0, perf_counter() + window_s
        while perf_counter() < end:
            for turn in callers:
                await asyncio.gather(*map(_call, turn))
            calls += IN_FLIGHT
    return [
        (processor_seconds(cluster.process_ids) - used_s) / calls * 1e6
        for cluster, used_s in zip(clusters, before_s, strict=True)
    ]


async def _call(caller: Caller) -> None:
    status, body = await caller.post(NAP)
    if status != 200:
        raise WorldFailed(f"a call failed: status {status}, {body[:200]!r}")
