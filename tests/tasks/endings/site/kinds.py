"""A task for each kind of job. Each job writes to the ledger, and does what its `plan` says:

wait      until its gate opens, or until it is cancelled. Only its first run waits
convert   the same, in a subprocess
pool      use a process pool. The first run does so when its program has begun to end
raise     raise at its end, instead of returning
"""

import asyncio
import concurrent.futures
import os
import subprocess
import time
from contextlib import suppress
from functools import wraps
from pathlib import Path
from subprocess import PIPE

import restate
from asgiref.sync import sync_to_async
from django.db import connection

import restate_node
from restate_node.tasks.django.api import base, signals

LEDGER = Path("../ledger")
POLL_S = 0.05
SHORT_LIMIT_S, LONG_LIMIT_S = 2, 600
CONVERTER = "sh", "-c", "echo; exec cat"
"""A subprocess that prints a line when it is ready for a signal."""

jobs = restate_node.Tasks("Jobs")


def note(job, what):
    with LEDGER.open("a") as ledger:
        ledger.write(f"{job} {what}\n")


def note_signal(task_result, **_):
    note(task_result.args[0], task_result.status.value)


signals.task_started.connect(note_signal)
signals.task_finished.connect(note_signal)


def start(job, plan):
    """Note the start, and return the steps of the plan for this run."""
    is_first = f"{job} start\n" not in LEDGER.read_text()
    note(job, "start")
    return plan if is_first else set(plan) - {"wait", "convert"}


def clean_up(job, what):
    connection.cursor().execute("select 1")
    note(job, what)


def gate_of(job):
    """A FIFO, which the driver closes and removes."""
    return f"../gate-{job.partition('/')[0]}"


def must_wait(job):
    if restate_node.should_stop():
        raise restate.TerminalError("cancelled", 409)
    return os.path.exists(gate_of(job))


def use_pool(*, at_exit):
    from restate_node.client.sdk.step_host import STEP_HOST

    while at_exit and not STEP_HOST.get().is_process_ending:
        time.sleep(POLL_S)
    concurrent.futures.ProcessPoolExecutor(1).shutdown()


def work(job, plan):
    plan = start(job, plan)
    try:
        if "wait" in plan:
            note(job, "waits")
            while must_wait(job):
                time.sleep(POLL_S)
        if "convert" in plan:
            with (
                open(gate_of(job)) as gate,
                subprocess.Popen(CONVERTER, stdin=gate, stdout=PIPE) as converter,
            ):
                converter.stdout.readline()
                note(job, "waits")
            if converter.returncode:
                raise restate.TerminalError("the converter has failed")
        if "pool" in plan:
            use_pool(at_exit="wait" in plan)
        if "raise" in plan:
            raise KeyError("vat")
    finally:
        clean_up(job, "clean-up")


async def async_work(job, plan, *, has_own_loop=True):
    if not plan:  # A query would leave a thread, and so end a reused process.
        return
    plan = start(job, plan)
    try:
        if "wait" in plan:
            note(job, "waits")
            while must_wait(job):  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
        if "convert" in plan:
            gate = os.open(gate_of(job), os.O_RDONLY)
            converter = await asyncio.create_subprocess_exec(*CONVERTER, stdin=gate, stdout=PIPE)
            os.close(gate)
            await converter.stdout.readline()
            note(job, "waits")
            if await converter.wait():
                raise OSError("the converter has failed")
        if "raise" in plan:
            await asyncio.gather(*([left_task(job)] if has_own_loop else []), fail())
    finally:
        await sync_to_async(clean_up)(job, "clean-up")


async def fail():
    raise KeyError("vat")


async def left_task(job):
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(LONG_LIMIT_S)
    await sync_to_async(clean_up)(job, "left-task-clean-up")


def plain_decorator(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


async def on_shared_loop(job, plan):
    await async_work(job, plan, has_own_loop=False)


@base.task
def django_def(job, plan):
    work(job, plan)


@base.task
async def django_async(job, plan):
    await async_work(job, plan)


TASKS = {"django_def": django_def, "django_async": django_async}
for variant, retries, limit_s in (
    ("", 0, LONG_LIMIT_S),
    ("_with_retry", 1, LONG_LIMIT_S),
    ("_with_short_limit", 0, SHORT_LIMIT_S),
):
    for kind, function, options in (
        ("def", work, {}),
        ("async", on_shared_loop, {}),
        ("decorated", plain_decorator(async_work), {}),
        ("new_process", work, {"time_limit_s": limit_s}),
        ("reused_process", async_work, {"time_limit_s": limit_s, "reuse_process": True}),
    ):
        TASKS[kind + variant] = jobs.task(name=kind + variant, retries=retries, **options)(function)
