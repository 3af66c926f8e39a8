"""`replay`: how fast a restore applies the records since its full backup.

    one node: first full backup ─▶ calls with three steps, and calls of objects ─▶ stop
    rounds:   `restatectl backup drill --from`

The time is that of the whole restore, with the start of its processes and the opening of stores.
"""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

from benchmarks.append.world import WorldFailed
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import LocalNodes, local_nodes
from benchmarks.calls.workloads import WORKLOADS
from benchmarks.common.processes import free_ports
from benchmarks.operations.backup_case import FULL_TAKEN, IN_FLIGHT
from benchmarks.operations.figures import ReplayFigures, ReplayRound
from benchmarks.operations.snapshot_case import Progress

PARTITIONS = 8
RECORDS_PER_CALL = 4
"""About that many, for the two workloads together."""
UPLOAD_INTERVAL_S = 0.5


async def measure_replay(
    directory: Path, records: int, rounds: int, progress: Progress
) -> ReplayFigures:
    """Raises WorldFailed, TimeoutError."""
    url = (directory / "backup").as_uri()
    tables = (
        f'[backup]\ndestination = "{url}"\nmax-replay-time = "0s"\n'
        f'upload-interval = "{UPLOAD_INTERVAL_S * 1000:.0f}ms"\n'
    )
    async with (
        local_nodes(directory, 1, PARTITIONS, tables=tables) as node,
        duplex_service(*free_ports(1)) as uri,
    ):
        await node.logged(FULL_TAKEN)
        await node.register(uri, use_http_11=False)
        progress(f"writing about {records:,} records")
        calls = records // RECORDS_PER_CALL // IN_FLIGHT + 1
        await asyncio.gather(*(_call(node, calls) for _ in range(IN_FLIGHT)))
        await asyncio.sleep(4 * UPLOAD_INTERVAL_S)
    found: list[ReplayRound] = []
    for number in range(1, rounds + 1):
        progress(f"drill {number} of {rounds}")
        if not (drill := await node.ctl("backup", "drill", "--from", url)):
            raise WorldFailed("restatectl failed: see above")
        found.append(ReplayRound(drill["replayed_records"], drill["took_ms"] / 1000))
    listing = await node.ctl("backup", "list", "--from", url)
    return ReplayFigures(tuple(found), listing["restore_estimate_ms"] / 1000)


async def _call(node: LocalNodes, calls: int) -> None:
    with closing(Caller(node.places[0].ingress_port)) as caller:
        for number in range(calls):
            workload = WORKLOADS["steps" if number % 2 else "object"]
            status, body = await caller.post(workload.next_path(), workload.body)
            if status != 200:
                raise WorldFailed(f"a call failed: status {status}, {body[:200]!r}")
