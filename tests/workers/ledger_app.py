"""An application that writes each start and end of a step to the file `LEDGER`."""

from __future__ import annotations

import asyncio
import ctypes
import os
import threading
from collections import defaultdict
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import restate

jobs = restate.VirtualObject("Jobs")


def read_ledger(file: Path) -> dict[str, list[tuple[str, int]]]:
    """The events of each step, in order, each with its process."""
    steps = defaultdict(list)
    for line in file.read_text().split("\n")[:-1]:  # The last one may be incomplete.
        step, event, pid = line.split()
        steps[step].append((event, int(pid)))
    return steps


def repeated_steps(file: Path, killed=()) -> dict[str, list[tuple[str, int]]]:
    """Those that began again, although they had not failed, and their process was not killed."""
    return {
        step: events
        for step, events in read_ledger(file).items()
        if any(
            later == "begin" and event != "fail" and pid not in killed
            for (event, pid), (later, _) in pairwise(events)
        )
    }


@contextmanager
def noted(step: str):
    def note(event: str) -> None:
        with open(os.environ["LEDGER"], "a") as file:
            file.write(f"{step} {event} {os.getpid()}\n")

    note("begin")
    try:
        yield
    except BaseException as error:
        note("fail" if isinstance(error, ConnectionError) else "cancel")
        raise
    note("end")


def in_thread(step: str, seconds: int) -> None:
    with noted(step):
        threading.Event().wait(seconds)


def with_gil(step: str, seconds: int) -> None:
    with noted(step):
        ctypes.PyDLL(None).sleep(seconds)


async def on_loop(step: str, seconds: int) -> None:
    with noted(step):
        await asyncio.sleep(seconds)


async def failing(step: str, seconds: int) -> None:
    with noted(step):
        if len(read_ledger(Path(os.environ["LEDGER"]))[step]) < 4:
            raise ConnectionError("try again")


KINDS = {"def": in_thread, "gil": with_gil, "async": on_loop, "failing": failing}


@jobs.handler()
async def run(ctx: restate.ObjectContext, steps: dict) -> None:
    """Runs one step of each given kind, side by side, for its seconds."""
    try:
        await restate.gather(
            *(
                ctx.run_typed(kind, KINDS[kind], step=f"{ctx.key()}/{kind}", seconds=seconds)
                for kind, seconds in steps.items()
            )
        )
    except restate.TerminalError:
        await ctx.run_typed("undo", in_thread, step=f"{ctx.key()}/undo", seconds=0)


app = restate.app([jobs])
