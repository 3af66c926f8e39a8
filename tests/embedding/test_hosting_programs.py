"""Steps beside the rest of their program: child processes, Ctrl-C, and gunicorn's recycling."""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from restate_node.client.host import recycling
from restate_node.client.steps.attempt_runner import CANCELLED_S_MAX
from tests.embedding.embedded_nodes import END_S_MAX, fetch, output_of, running
from tests.ports import HOST, free_ports
from tests.waiting import until

pytestmark = pytest.mark.process
slow = pytest.mark.slow

CHILDREN = """
import asyncio, multiprocessing, os, signal, subprocess, sys, uvloop, restate, restate_node
jobs = restate.Service("Jobs")
signal.signal(signal.SIGALRM, print)

@jobs.handler()
async def pid(ctx):
    return os.getpid()

def check(parent):
    assert {node.client.service_call(pid, None) for _ in range(6)} == {parent}
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    assert signal.getsignal(signal.SIGALRM) is print

async def start_on_loop():
    return await (await asyncio.create_subprocess_exec(sys.executable, __file__, "child")).wait()

def start_children():
    if sys.argv[1] == "uvloop":
        return uvloop.run(start_on_loop())
    if sys.argv[1] == "subprocess":
        return subprocess.call([sys.executable, __file__, "child"])
    context = multiprocessing.get_context(sys.argv[1])
    with context.Pool(1, maxtasksperchild=1) as pool:
        pool.map(check, [os.getpid()] * 2, chunksize=1)
    (child := context.Process(target=check, args=[os.getpid()])).start()
    child.join()
    return child.exitcode

@jobs.handler()
async def run(ctx):
    return await ctx.run_typed("start", start_children, restate.RunOptions(max_attempts=1))

node = restate_node.embedded(restate.app([jobs]), "data").start()
if sys.argv[1:] == ["child"]:
    check(os.getppid())
elif __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: None)  # As a web server does.
    print("exit code", node.client.service_call(run, None))
"""
JOB = """
import asyncio, contextlib, json, os, signal, sys, threading, restate, restate_node
jobs = restate.Service("Jobs")

def until(name):
    while not os.path.exists(name):
        threading.Event().wait(0.02)

def work():
    with open("begun", "a") as file:
        file.write(".")
    until("go")

@jobs.handler()
async def run(ctx):
    await ctx.run_typed("work", work)

block = restate_node.embedded(restate.app([jobs]), "data", OPTIONS)
"""
ASGI = """
from fastapi import FastAPI

@contextlib.asynccontextmanager
async def lifespan(_):
    async with block as node:
        await node.client.service_send(run, None, idempotency_key="k")
        yield

application = FastAPI(lifespan=lifespan)
application.get("/")(lambda: os.getpid())
"""
WSGI = """
node = block.start()

def application(environment, respond):
    if environment["PATH_INFO"] != "/":
        node.client.service_send(run, None, idempotency_key="k")
        threading.Event().wait(0.3)
    if environment["PATH_INFO"] == "/send":
        until("begun")
    if environment["PATH_INFO"] == "/result":
        node.client.service_call(run, None, idempotency_key="k")
    respond("200 OK", [])
    return [json.dumps(os.getpid()).encode()]
"""
LAST_VIEW = """
from restate_node.client.host import recycling
recycling.LAST_REQUESTS_S = 600

@jobs.handler()
async def inner(ctx):
    await ctx.run_typed("wait", lambda: threading.Event().wait(0.3))

@jobs.handler()
async def outer(ctx):
    await ctx.service_call(inner, None)

node = restate_node.embedded(restate.app([jobs]), "data").start()

def application(environment, respond):
    if environment["PATH_INFO"] == "/last":
        node.client.service_send(run, None)
        node.client.service_call(outer, None)
        node.result(node.client.service_send(outer, None).invocation_id)
        list(node.stream(node.client.service_send(inner, None).invocation_id))
        node.client.service_send(inner, None, idempotency_key="k")
        node.client.service_call(inner, None, idempotency_key="k")
    respond("200 OK", [])
    return [json.dumps({"has_begun": os.path.exists("begun")}).encode()]
"""
FORMS = {
    "blocking": """
with block as node:
    node.client.service_call(run, None)
""",
    "caught": """
with block as node, contextlib.suppress(KeyboardInterrupt):
    node.client.service_call(run, None)
""",
    "async": """
async def main():
    async with block as node:
        await node.client.service_call(run, None)

asyncio.run(main())
""",
    "start": "block.start().client.service_call(run, None)",
    "uvicorn": f"{ASGI}import uvicorn; uvicorn.run(application, port=0)",
}
ENDS = """
restate_node.client.api.entry_points.BLOCK_TIMEOUT_S = 600
block = restate_node.embedded(restate.app([jobs]), "data")

async def main():
    HANDLER
    with contextlib.suppress(asyncio.CancelledError):
        async with block as node:
            await node.client.service_send(run, None)
            await asyncio.to_thread(until, "begun")
            ENDING
    print("after the block:", os.path.exists("go"), flush=True)

import uvloop
(uvloop if sys.argv[1] == "uvloop" else asyncio).run(main())
"""
DETACHED = """
import os, subprocess, sys, restate, restate_node
jobs = restate.Service("Jobs")

def start_children():
    child = [sys.executable, __file__, "child"]
    ways = {"start_new_session": True}, {"preexec_fn": os.setsid}, {"stderr": subprocess.DEVNULL}
    outputs = [subprocess.check_output(child, text=True, **way).strip() for way in ways]
    return [*outputs, subprocess.check_output(["/usr/bin/env"], env={}, text=True)]

@jobs.handler()
async def run(ctx):
    return await ctx.run_typed("start", start_children, restate.RunOptions(max_attempts=1))

with restate_node.embedded(restate.app([jobs]), "data") as node:
    if sys.argv[1:]:
        print(len(node.admin("GET", "/workers")["workers"]))
    else:
        print(node.client.service_call(run, None))
"""
FIRST_INTERRUPT = """
signal.signal(signal.SIGINT, signal.default_int_handler)

async def main():
    try:
        async with block as node:
            await node.client.service_send(run, None, idempotency_key="k")
            await asyncio.to_thread(until, "begun")
    finally:
        print("cleaned up", flush=True)

if sys.argv[1] == "async":
    asyncio.run(main())
try:
    with block as node:
        way = node.client.service_call if sys.argv[1] == "result" else node.client.service_send
        way(run, None, idempotency_key="k")
        until("begun")
finally:
    print("cleaned up", flush=True)
"""
OWN_HANDLERS = "signal.signal(2, lambda *_: None); signal.signal(15, lambda *_: None)"
ON_LOOP = "asyncio.get_running_loop().add_signal_handler(15, (stop := asyncio.Event()).set)"


def program(directory: Path, text: str, options: str = "") -> Path:
    """Returns its working directory."""
    directory.with_name("main.py").write_text(text.replace("OPTIONS", options))
    return directory.parent


@pytest.mark.medium
@pytest.mark.parametrize(
    "method",
    [
        "fork",
        *(pytest.param(one, marks=slow) for one in ("spawn", "forkserver", "subprocess", "uvloop")),
    ],
)
async def test_a_child_of_a_step_only_calls(directory: Path, method: str) -> None:
    """Goal: it takes no job, and SIGTERM ends it. How: it imports or inherits a started node."""
    code, printed = await output_of("main.py", method, cwd=program(directory, CHILDREN))
    assert code == 0 and "exit code 0" in printed, printed
    opens = {"fork": 0, "subprocess": 1, "uvloop": 1}.get(method)
    assert opens in (None, printed.count("so it only makes calls"))


@slow
async def test_a_child_with_its_own_session_serves(directory: Path) -> None:
    """Goal: and an empty environment stays empty. How: the child counts the node's workers."""
    code, printed = await output_of("main.py", cwd=program(directory, DETACHED))
    assert (code, printed) == (0, "['2', '2', '1', '']\n")


@slow
@pytest.mark.parametrize("form", ["blocking", "async"])
async def test_the_first_interrupt_raises(directory: Path, form: str) -> None:
    """Goal: clean-up runs, and the result is stored. How: Ctrl-C while the block's end waits."""
    home = program(directory, JOB + FIRST_INTERRUPT, "stop_timeout_s=600")
    async with running("main.py", form, cwd=home) as process, asyncio.timeout(END_S_MAX):
        await process.stdout.readuntil(b"delays the end")
        process.send_signal(signal.SIGINT)
        await process.stdout.readuntil(b"cleaned up")
        (home / "go").touch()
        await process.wait()
    assert (await output_of("main.py", "result", cwd=home))[0] == 0
    assert (home / "begun").read_text() == "."


@slow
@pytest.mark.parametrize("stop_timeout_s", [0, 600])
@pytest.mark.parametrize("form", FORMS)
async def test_two_interrupts_end_a_program(
    directory: Path, form: str, stop_timeout_s: int
) -> None:
    """Goal: during a step without end. How: the second comes after the stop timeout, or in it. A
    first one that the program handles itself does not count.
    """
    usual = "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    home = program(directory, JOB + usual + FORMS[form], f"stop_timeout_s={stop_timeout_s}")
    async with running("main.py", cwd=home) as process, asyncio.timeout(END_S_MAX):
        await until((home / "begun").exists, END_S_MAX)
        for pause_s in (0.5, 3, 1) if form in ("caught", "uvicorn") else (0.5, 3):
            await asyncio.sleep(pause_s)
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGINT)
        assert await process.wait() == 128 + signal.SIGINT


@slow
@pytest.mark.parametrize(
    ("loop", "handler", "ending", "waits"),
    [
        ("asyncio", "", "pass", True),
        ("asyncio", "", "raise asyncio.CancelledError", False),
        ("asyncio", "", OWN_HANDLERS, False),
        ("asyncio", OWN_HANDLERS, "pass", False),
        ("asyncio", OWN_HANDLERS, "signal.raise_signal(15)", False),
        ("asyncio", OWN_HANDLERS, "signal.raise_signal(2)", False),
        ("asyncio", ON_LOOP, "signal.raise_signal(15); await stop.wait()", False),
        ("uvloop", ON_LOOP, "signal.raise_signal(15); await stop.wait()", False),
        ("uvloop", "", "pass", True),
    ],
)
async def test_a_block_waits_longer_without_a_signal(
    directory: Path, loop: str, handler: str, ending: str, waits: bool
) -> None:
    """Goal: the code after it follows the step, unless a signal may have come. How: end the step
    after the stop timeout.
    """
    home = program(directory, JOB + ENDS.replace("ENDING", ending).replace("HANDLER", handler))
    async with running("main.py", loop, cwd=home) as process, asyncio.timeout(END_S_MAX):
        while b"after the block" not in (line := await process.stdout.readuntil()):
            if waits and b"outlasts stop_timeout_s" in line:
                await asyncio.sleep(2 * CANCELLED_S_MAX)  # Any block waits for so long.
                (home / "go").touch()
        assert line.split()[-1].decode() == str(waits)


async def pid_at(port: int, path: str = "/") -> int:
    async with asyncio.timeout(20):  # gunicorn would end a waiting worker after 30 s.
        return await fetch(port, "GET", path)


@slow
@pytest.mark.parametrize(
    "flag", ["--preload", "--threads=2", "--worker-class=uvicorn_worker.UvicornWorker"]
)
async def test_recycling_waits_for_a_step(directory: Path, flag: str) -> None:
    """Goal: the worker serves meanwhile, and the step runs once. How: twice the requests."""
    (port,), home = free_ports(1), program(directory, JOB + (ASGI if "uvi" in flag else WSGI))
    command = "-m", "gunicorn", f"--bind={HOST}:{port}", "--max-requests=4", flag, "main"

    async def is_replaced() -> bool:
        return await pid_at(port) not in (None, *pids)

    async with running(*command, cwd=home):
        await until(lambda: fetch(port, "GET", "/"), END_S_MAX)
        await pid_at(port, "/send")
        await until((home / "begun").exists)
        pids = {await asyncio.sleep(0.1, await pid_at(port)) for _ in range(8)}
        (home / "go").touch()
        await until(is_replaced, END_S_MAX)
    assert len(pids) == 1 and (home / "begun").read_text() == "."


@slow
async def test_the_site_comes_first(directory: Path) -> None:
    """Goal: the next page waits only for the stop timeout. How: the last request begins a step."""
    (port,), home = free_ports(1), program(directory, JOB + WSGI, "stop_timeout_s=0")
    command = "-m", "gunicorn", f"--bind={HOST}:{port}", "--max-requests=2", "main"
    async with running(*command, cwd=home) as server, asyncio.timeout(2 * END_S_MAX):
        await until(lambda: fetch(port, "GET", "/"), END_S_MAX)
        first = await pid_at(port, "/send")
        assert await pid_at(port) not in (None, first)
        await server.stdout.readuntil(b"will run again: run long steps in a process of their own")


@slow
async def test_the_job_of_the_last_request_runs_once(directory: Path) -> None:
    """Goal: it waits for the next worker. How: the view goes on for a moment after its send."""
    (port,), home = free_ports(1), program(directory, JOB + WSGI)
    command = "-m", "gunicorn", f"--bind={HOST}:{port}", "--max-requests=2", "main"
    async with running(*command, cwd=home):
        await until(lambda: fetch(port, "GET", "/"), END_S_MAX)
        first = await pid_at(port, "/enqueue")
        assert await pid_at(port) not in (None, first)
        await until((home / "begun").exists, END_S_MAX)
        (home / "go").touch()
        await pid_at(port, "/result")
    assert (home / "begun").read_text() == "."


@slow
async def test_the_last_request_begins_only_what_it_waits_for(directory: Path) -> None:
    """Goal: its long job waits for the next worker. How: it waits for others in each way."""
    (port,), home = free_ports(1), program(directory, JOB + LAST_VIEW)
    command = "-m", "gunicorn", f"--bind={HOST}:{port}", "--max-requests=2", "main"
    async with running(*command, cwd=home):
        await until(lambda: fetch(port, "GET", "/"), END_S_MAX)
        assert await fetch(port, "GET", "/last") == {"has_begun": False}
        await until((home / "begun").exists, END_S_MAX)


def test_a_long_delay_of_recycling_is_logged(monkeypatch, caplog) -> None:
    """Goal: once, with the way out. How: requests beyond the limit find a running step."""
    monkeypatch.setattr(recycling, "LONG_S", -1)
    limit = recycling.RequestLimit(2, lambda: True)
    assert not any(requests >= limit for requests in range(5))
    assert caplog.text.count("`restate-node worker`") == 1
