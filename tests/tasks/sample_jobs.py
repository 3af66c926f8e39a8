"""Tasks for the tests with real processes. Each writes to the file that it is given."""

import asyncio
import multiprocessing.util
import os
import random
import re
import signal
import subprocess
import time
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from uuid import UUID

import psutil
import restate

import restate_node

jobs = restate_node.Tasks("Jobs")


def write(file: Path, line: object) -> None:
    with file.open("a") as out:
        out.write(f"{line}\n")


@jobs.task
async def double(number: int) -> int:
    return 2 * number


@jobs.task
async def quadruple(number: int) -> int:
    return 2 * await (await double.adelay(number)).aresult()


@jobs.task(concurrency=1)
def following(id: UUID) -> UUID:
    return UUID(int=double.delay(id.int).result())


@jobs.task(time_limit_s=300)
def in_a_process(what: str) -> int:
    match what:
        case "raise":
            return {}["missing"]
        case "refuse":
            raise restate.TerminalError("no", 422)
        case "die":
            os.kill(os.getpid(), signal.SIGKILL)
        case "fork":
            child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(999,))
            child.start()
            child.terminate()
            child.join(30)
            return child.exitcode or 0
        case "term":
            os.killpg(0, signal.SIGTERM)
    return double.delay(4).result()


@dataclass
class Surroundings:
    server: int
    earlier_jobs: int
    random: float
    zone: str
    directory: str


earlier_jobs: list[None] = []


@jobs.task(time_limit_s=300)
def surroundings() -> Surroundings:
    server, count = psutil.Process(os.getppid()).ppid(), len(earlier_jobs)
    earlier_jobs.append(None)
    return Surroundings(server, count, random.random(), time.tzname[0], os.getcwd())


def hang(file: Path) -> None:
    """Holds the GIL. One of its children ignores SIGTERM, and has a session of its own."""
    child = subprocess.Popen(["sh", "-c", "trap '' TERM; sleep 999"], start_new_session=True)
    write(file, f"{os.getpid()} {os.getppid()} {child.pid}")
    re.match(r"(a+)+$", "a" * 99 + "b")


hang_briefly = jobs.task(name="hang_briefly", time_limit_s=2)(hang)
hang_long = jobs.task(name="hang_long", time_limit_s=999)(hang)


@jobs.task(rerun_after_crash=False)
def at_most_once(file: Path) -> None:
    write(file, "ran")
    time.sleep(999)


@jobs.task(rerun_after_crash=False)
async def at_most_once_async(file: Path, seconds: int) -> None:
    write(file, "ran")
    await asyncio.sleep(seconds)


@jobs.task(time_limit_s=300, reuse_process=True)
def pid_of_process(command: str = "") -> int:
    subprocess.run(command, shell=True, check=True)
    return double.delay(os.getpid()).result() // 2


@jobs.task(time_limit_s=0.1, reuse_process=True)
def outlast_limit() -> None:
    time.sleep(30)


@jobs.task
def newsletter(file: Path, seconds: int) -> None:
    write(file, "ran")
    time.sleep(seconds)


@jobs.task
def await_child(file: Path) -> int:
    write(file, "ran")
    return double.using(after_s=999).delay(1).result()


loops: list[asyncio.AbstractEventLoop] = []


async def count_loops(heartbeat: Path | None = None) -> tuple[int, int]:
    """How many jobs this process has run, and on how many loops. It leaves a thread of its loop."""
    loops.append(asyncio.get_running_loop())
    await asyncio.to_thread(double.delay, 1)
    if heartbeat:
        beating = asyncio.create_task(asyncio.Event().wait())
        beating.add_done_callback(lambda _: write(heartbeat, "ended"))
    return len(loops), len(set(loops))


def plain(function):
    return wraps(function)(lambda *args: function(*args))


loops_in_process = jobs.task(name="in_process", time_limit_s=300, reuse_process=True)(count_loops)
loops_behind_decorator = jobs.task(name="behind_decorator")(plain(count_loops))


@jobs.task
@plain
async def block_on_child(depth: int) -> int:
    return block_on_child.delay(depth - 1).result() + 1 if depth else 0


@jobs.task(rerun_after_crash=False)
def fail_in_stop(file: Path) -> None:
    """As if the signal of the stop had reached its subprocess, which is slow to end."""
    write(file, "ran")
    while not file.with_suffix(".stop").exists():
        time.sleep(0.05)
    raise OSError("the converter has ended")


_kept: list[object] = []


@jobs.task(time_limit_s=600)
def keep_resources(file: Path, hangs: bool) -> None:
    """Leave a semaphore and a directory to the end of the process, as pools do."""
    _kept.append(lock := multiprocessing.get_context("spawn").Lock())
    write(file, f"/dev/shm/sem.{lock._semlock.name[1:]}\n{multiprocessing.util.get_temp_dir()}")
    time.sleep(999 * hangs)
