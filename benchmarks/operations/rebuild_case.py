"""`rebuild`: a damaged replica gets its store from the leader, without a snapshot repository.

    idle   plain copy ─ copy with SHA-256 ─ rebuild
    load   calls alone ─ calls during a rebuild

    rebuild   stop the follower ─ damage ─ start ─ FOUND ─ transfer ─ RECEIVED ─ replay ─ REBUILT

Three processes have one partition, so the sender also serves all calls. The times come from the
lines of the follower's log: asking the nodes a hundred times a second would make them busy.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import BinaryIO

from benchmarks.append.cluster_files import Place
from benchmarks.append.world import WorldFailed
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import NAP, READY_WITHIN_S, LocalNodes, local_nodes
from benchmarks.common.processes import processor_seconds
from benchmarks.operations.figures import Rebuild, RebuildFigures, RebuildRound
from benchmarks.operations.filled_partition import fill_stopped
from benchmarks.operations.snapshot_case import Progress, TransferPlan
from benchmarks.operations.strain import MemoryWatch
from benchmarks.plain_copy import PlainCopy, plain_copy
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.types.ids import PartitionId

FOUND = b"partition store needs a rebuild"
RECEIVED = b"store received"
REBUILT = b"partition store rebuilt"
IN_FLIGHT = 16
POLL_S = 0.01
STEP_WITHIN_S = 900.0


async def measure_rebuild(
    directory: Path, plan: TransferPlan, progress: Progress
) -> RebuildFigures:
    """Raises WorldFailed, TimeoutError."""
    async with local_nodes(directory, partitions=1) as nodes:
        case = _Rebuilds(nodes, directory)
        progress("filling a partition")
        size_bytes = await case.fill(plan.size_bytes)
        rounds: list[RebuildRound] = []
        for number in range(1, plan.rounds + 1):
            progress(f"rebuild {number} of {plan.rounds}")
            rounds.append(await case.round(plan.window_s))
    return RebuildFigures(size_bytes, tuple(rounds))


class _Rebuilds:
    """The rounds in one cluster."""

    def __init__(self, nodes: LocalNodes, directory: Path) -> None:
        self._nodes = nodes
        self._directory = directory
        self._files = directory / "filled"
        self._calls = 0
        self._workers: dict[str, Place] = {}

    async def fill(self, size_bytes: int) -> int:
        """Give both replicas the same large store. Returns the size of its files."""
        await self._drain_third_node()
        leader, follower = await self._replicas()
        await self._nodes.stop()
        await fill_stopped(self._directory / leader.name, size_bytes)
        shutil.rmtree(self._store(follower))
        for target in (self._store(follower), self._files):
            shutil.copytree(self._store(leader), target, copy_function=_link_or_copy)
        self._nodes.start()
        await self._nodes.first_calls()
        return sum(file.stat().st_size for file in self._files.iterdir())

    async def round(self, window_s: float) -> RebuildRound:
        source, target = str(self._files), self._directory / "plain-copy"
        plain = await plain_copy(PlainCopy("copy", source, target), window_s)
        hashed = await plain_copy(PlainCopy("hashed", source, target), window_s)
        idle = await self._rebuild(*await self._replicas())
        leader, follower = await self._replicas()
        async with self._load(leader):
            await asyncio.sleep(window_s)  # The rate of calls settles meanwhile.
            calls, began = self._calls, perf_counter()
            await asyncio.sleep(window_s)
            alone_per_s = (self._calls - calls) / (perf_counter() - began)
            loaded = await self._rebuild(leader, follower)
        return RebuildRound(median(plain), median(hashed), idle, alone_per_s, loaded)

    async def _rebuild(self, leader: Place, follower: Place) -> Rebuild:
        with self._nodes.log(follower).open("rb") as log:
            async with self._nodes.stopped(follower):
                (self._store(follower) / "CURRENT").write_bytes(b"damaged")
                log.seek(0, os.SEEK_END)
            found = await self._logged(log, FOUND)
            process_ids = [self._nodes.process_ids[one.number - 1] for one in (leader, follower)]
            calls, used_s = self._calls, processor_seconds(process_ids)
            sender, receiver = map(MemoryWatch, process_ids)
            sender.start()
            receiver.start()
            try:
                received_s = await self._logged(log, RECEIVED) - found
            finally:
                calls, memory_mb = self._calls - calls, (sender.stop(), receiver.stop())
            used_s = processor_seconds(process_ids) - used_s
            rebuilt_s = await self._logged(log, REBUILT) - found
        return Rebuild(received_s, rebuilt_s, used_s, *memory_mb, calls / received_s)

    async def _logged(self, log: BinaryIO, event: bytes) -> float:
        """Wait for the next line with this event, and return the time."""
        async with asyncio.timeout(STEP_WITHIN_S):
            while event not in (line := log.readline()):
                if not line:
                    self._nodes.check_lives()
                    await asyncio.sleep(POLL_S)
        return perf_counter()

    @asynccontextmanager
    async def _load(self, place: Place) -> AsyncIterator[None]:
        callers = [asyncio.create_task(self._call_on(place)) for _ in range(IN_FLIGHT)]
        try:
            yield
        finally:
            failures = [task.exception() for task in callers if not task.cancel()]
            await asyncio.wait(callers)
        if failures:
            raise WorldFailed(f"a call failed: {failures[0]}")

    async def _call_on(self, place: Place) -> None:
        with closing(Caller(place.ingress_port)) as caller:
            while (answer := await caller.post(NAP))[0] == 200:
                self._calls += 1
        raise WorldFailed(f"status {answer[0]}, {answer[1][:200]!r}")

    async def _replicas(self) -> tuple[Place, Place]:
        """The leader and the follower, when both are active and the third node has no replica."""
        async with asyncio.timeout(READY_WITHIN_S):
            while True:
                rows = (await self._nodes.ctl("partitions", "list")).get("processors", [])
                active = {
                    row["mode"]: self._workers.get(row["node"].split(":")[0])
                    for row in rows
                    if row["status"] == "Active"
                }
                leader, follower = active.get("Leader"), active.get("Follower")
                if leader and follower and len(rows) == 2:
                    return leader, follower

    async def _drain_third_node(self) -> None:
        """Otherwise it would replace the stopped follower, and get a store at the same time."""
        members = (await self._nodes.ctl("nodes", "list")).get("nodes", [])
        ids = {row["name"]: row["id"] for row in members}
        *workers, third = self._nodes.places
        drain = ("nodes", "set-worker-state", "--worker-state", "draining", "--nodes")
        if not ids or not await self._nodes.ctl(*drain, ids[third.name]):
            raise WorldFailed("restatectl failed: see above")
        self._workers = {ids[place.name]: place for place in workers}

    def _store(self, place: Place) -> Path:
        return self._directory / place.name / store_path(PartitionId(0))


def _link_or_copy(source: str, target: str) -> None:
    """RocksDB never changes a table or blob file, so stores can share it."""
    (os.link if source.endswith((".sst", ".blob")) else shutil.copyfile)(source, target)
