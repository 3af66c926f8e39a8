"""The program of the process that reads or replays closed partition stores for its parent.

`roles.worker.store_jobs` is the node's side. Standard input is a socket to it, and the
process ends when that ends.
"""

from __future__ import annotations

import os
import sys
import threading
from pathlib import Path
from queue import SimpleQueue
from typing import Final

import msgspec

from restate_node.roles.worker.backup.replay_job import ReplayJob
from restate_node.roles.worker.comparison.hashing import HashJob, ScanJob
from restate_node.roles.worker.store_jobs import LENGTH_BYTES, framed, outcome_of
from restate_node.runtime.fatal_signals import enable_faulthandler
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.loop import run
from restate_node.runtime.real.processes import RealCoprocess

PROGRAM: Final = "restate_node.node.job_child"
DIRECTORY_VARIABLE: Final = "JOB_DATA_DIRECTORY"
NICENESS: Final = 10

_decoder: Final = msgspec.msgpack.Decoder(tuple[bool, HashJob | ScanJob | ReplayJob])


def start_job_process(directory: Path) -> RealCoprocess:
    """Start a process for jobs on the stores below that directory. Raises OSError."""
    return RealCoprocess(PROGRAM, {DIRECTORY_VARIABLE: str(directory.absolute())})


async def serve() -> None:
    """Run the parent's jobs one at a time.

    The wait for the next job blocks the event loop, which has no other task.
    """
    # The parent has set the directory's mode, which may let a proxy reach the sockets.
    disk = RealDisk(Path(os.environ[DIRECTORY_VARIABLE]), keeps_mode=True)
    requests = SimpleQueue[bytes]()
    threading.Thread(target=_receive, args=(requests,), daemon=True).start()
    with os.fdopen(os.dup(sys.stdin.fileno()), "wb") as sending:

        def send(message: object) -> None:
            sending.write(framed(message))
            sending.flush()

        while True:
            is_urgent, job = _decoder.decode(requests.get())
            if not is_urgent:
                os.nice(max(0, NICENESS - os.nice(0)))
            send(await outcome_of(job, disk, send))


def _receive(requests: SimpleQueue[bytes]) -> None:
    try:
        while length := sys.stdin.buffer.read(LENGTH_BYTES):
            requests.put(sys.stdin.buffer.read(int.from_bytes(length)))
    finally:
        os._exit(0)  # also while the main thread is working


if __name__ == "__main__":
    enable_faulthandler()
    run(serve())
