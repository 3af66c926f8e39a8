"""What the disk allows: plain synced writes of the same bytes, from one process for each copy.

Each process appends all the bytes that a case has in flight to its file, calls `fdatasync`, and
repeats. That is a log with perfect group commit, without network, checksums or an index.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from tempfile import TemporaryFile
from typing import Final

from benchmarks.append.raw_sync import timed_syncs
from benchmarks.common.measurement import MEGABYTE, percentile

WRITE_BYTES_MAX: Final = 64 * 1024 * 1024
ROOT: Final = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class DiskLimit:
    """The rate of one copy while all are written, and the latency of a synced write."""

    megabytes_per_s: float = 0.0
    p99_ms: float = 0.0


def measure_disk_limit(directory: Path, copies: int, write_bytes: int, seconds: float) -> DiskLimit:
    """Blocks for `seconds`: run it on a thread. Zeros if no copy is on this machine."""
    if not copies:
        return DiskLimit()
    write_bytes = min(write_bytes, WRITE_BYTES_MAX)
    with ExitStack() as stack:
        # The files outlive all writers: deleting one would slow down the others.
        files = [stack.enter_context(TemporaryFile(dir=directory)) for _ in range(copies)]
        writers = [
            stack.enter_context(_start_writer(file.fileno(), write_bytes, seconds))
            for file in files
        ]
        for writer in writers:
            assert writer.stdin is not None
            writer.stdin.write(b"\n")
        outputs = [writer.communicate()[0] for writer in writers]
    if any(writer.returncode for writer in writers):
        raise OSError(f"plain writes to {directory} failed")
    latencies: list[list[float]] = [json.loads(output) for output in outputs]
    return DiskLimit(
        mean(write_bytes / mean(took) for took in latencies) / MEGABYTE,
        percentile(sorted(one for took in latencies for one in took), 0.99) * 1000,
    )


def _start_writer(descriptor: int, write_bytes: int, seconds: float) -> subprocess.Popen[bytes]:
    """A process that is ready, and begins to write when it reads a line."""
    writer = subprocess.Popen(
        [sys.executable, "-m", __name__, *map(str, (descriptor, write_bytes, seconds))],
        bufsize=0,
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        pass_fds=[descriptor],
    )
    assert writer.stdout is not None
    writer.stdout.readline()
    return writer


def _write(descriptor: str, write_bytes: str, seconds: str) -> None:
    payload = os.urandom(int(write_bytes))
    print("ready", flush=True)
    if sys.stdin.readline():
        print(json.dumps(timed_syncs(int(descriptor), payload, float(seconds))))


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C ends it without a traceback.
    _write(*sys.argv[1:])
