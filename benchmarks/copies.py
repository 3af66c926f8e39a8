"""`python -m benchmarks.copies`: how often a byte of a large payload is copied, and written.

Real processes run with a library that counts their calls of `memcpy`, so the copies of RocksDB,
protobuf and uvloop count, too. Those of the kernel do not. One operation is in flight at a time,
and the counts include the last flush, so other load hardly changes them.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final

from benchmarks.append.cluster import cluster_world
from benchmarks.append.load import make_batches
from benchmarks.append.world import WorldFailed
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.local_nodes import local_nodes
from benchmarks.calls.workloads import LARGE_BYTES, WORKLOADS
from benchmarks.common.markdown import figure, markdown_table
from benchmarks.common.processes import free_ports
from benchmarks.common.workplace import workplace
from restate_node.bifrost.errors import AppendFailed
from restate_node.runtime.real.loop import run

SOURCE: Final = Path(__file__).with_name("work") / "copy_counter.c"
CAN_COUNT: Final = sys.platform == "linux" and shutil.which("cc") is not None
BLOCK_BYTES: Final = 512
CALLS: Final = 300
PAYLOADS_PER_CALL: Final = 3
APPENDS: Final = 160
BATCH_RECORDS: Final = 32
RECORD_BYTES: Final = 16 * 1024


async def _call(directory: Path) -> int:
    workload = WORKLOADS["large"]
    async with duplex_service(*free_ports(1)) as uri, local_nodes(directory, 1, 1) as nodes:
        await nodes.register(uri, use_http_11=False)
        with closing(Caller(nodes.places[0].ingress_port)) as caller:
            for _ in range(CALLS):
                status, answer = await caller.post(workload.next_path(), workload.next_body())
                if status != 200:
                    raise WorldFailed(f"a call got the status {status}: {answer[:200]!r}")
    return CALLS * PAYLOADS_PER_CALL * LARGE_BYTES


async def _append(directory: Path) -> int:
    batches = make_batches(BATCH_RECORDS, RECORD_BYTES)
    results = asyncio.Queue[object]()
    # With a smaller write quorum, a log server that falls behind may miss records.
    async with cluster_world(directory, replication=3, partitions=1) as world:
        for number in range(APPENDS):
            world.submit(batches[number % len(batches)], results.put_nowait)
            if isinstance(result := await results.get(), AppendFailed):
                raise WorldFailed(str(result))
    return APPENDS * BATCH_RECORDS * RECORD_BYTES


def _run_calls(directory: Path) -> int:
    return run(_call(directory))


def _run_appends(directory: Path) -> int:
    return run(_append(directory))


def _run_appends_in_child(directory: Path) -> int:
    """The process that appends is one of the nodes, so it needs the library, too."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as child:
        return child.submit(_run_appends, directory).result()


CASES: Final = {
    "calls of 100 kB, one node": _run_calls,
    "appends of 16 KiB, three nodes": _run_appends_in_child,
}
"""Each returns the bytes of its payloads."""


def _measure(directory: Path) -> dict[str, dict[str, float]]:
    """Only the children of this process load the library, so callers and services do not count."""
    library = directory / "copy_counter.so"
    counter = directory / "copied-bytes"
    flags = ["-O2", "-fno-builtin", "-shared", "-fPIC"]
    subprocess.run(["cc", *flags, "-o", library, SOURCE, "-ldl"], check=True)
    counter.write_bytes(bytes(8))
    os.environ.update(LD_PRELOAD=str(library), COPY_COUNTER=str(counter))
    found: dict[str, dict[str, float]] = {}
    for number, (title, case) in enumerate(CASES.items()):
        (data := directory / str(number)).mkdir()
        before = _totals(counter)
        payload_bytes = case(data)
        after = _totals(counter)
        found[title] = {name: (after[name] - before[name]) / payload_bytes for name in after}
    del os.environ["LD_PRELOAD"]
    return found


def _totals(counter: Path) -> dict[str, int]:
    return {
        "copies in memory": int.from_bytes(counter.read_bytes(), sys.byteorder),
        "bytes written": resource.getrusage(resource.RUSAGE_CHILDREN).ru_oublock * BLOCK_BYTES,
    }


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.copies",
        description="Counts the copies in memory and the bytes written for each payload byte.",
    )
    parser.add_argument("--json", action="store_true", help="print JSON instead of a table")
    arguments = parser.parse_args(argv)
    if not CAN_COUNT:
        parser.error("this needs Linux, and a C compiler as `cc`")
    try:
        with workplace("copies", None, keep=False) as directory:
            found = _measure(directory)
    except (WorldFailed, OSError, EOFError, subprocess.CalledProcessError) as error:
        print(f"copies benchmark: {str(error) or 'a node did not answer'}", file=sys.stderr)
        return 1
    rows = [
        {"for each payload byte": title} | {name: figure(count) for name, count in counts.items()}
        for title, counts in found.items()
    ]
    print(json.dumps(found) if arguments.json else markdown_table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
