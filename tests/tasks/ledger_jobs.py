"""Jobs that write down each of their runs, in the directory that they are given."""

import fcntl
import os
import subprocess
import time
from pathlib import Path

import restate_node
from tests.tasks.sample_jobs import write

ROWS = 12
jobs = restate_node.Tasks("Ledger")


@jobs.task
def parent(ledger: Path, batch: int) -> None:
    for row in range(ROWS):
        job = (stoppable if row % 4 == 0 else plain).delay(ledger, f"{batch}.{row}")
        write(ledger / "sent", f"{batch}.{row} {job.id}")
        if row == ROWS // 2:  # Under load, the parent would end before its fault.
            write(ledger / "parents", f"{batch} {os.getpid()}")
            while not (ledger / f"fault-{batch}").exists():
                time.sleep(0.05)


@jobs.task
def plain(ledger: Path, row: str) -> None:
    write(ledger / "done", row)


@jobs.task(time_limit_s=300, concurrency=2)
def stoppable(ledger: Path, row: str) -> None:
    """The lock stays for as long as any process of this run lives."""
    with (ledger / row).open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            write(ledger / "overlaps", row)
        command = ["sh", "-c", "trap '' TERM; sleep 999"]
        child = subprocess.Popen(command, pass_fds=[lock.fileno()], start_new_session=True)
        write(ledger / "pids", f"{os.getpid()} {os.getppid()} {child.pid}")
        time.sleep(0.5)
    write(ledger / "done", row)
