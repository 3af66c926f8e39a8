"""The processes of an unfinished step do not run beside its retry."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.embedding.embedded_nodes import END_S_MAX, running
from tests.ports import HOST
from tests.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.slow]

STAYING = {"daemon", "detached", "setsid"}
KINDS = {"shell", "stubborn", "on_loop", "process", "pool", "early_pool", "executor", *STAYING}
JOBS = f"""
import asyncio, concurrent.futures, contextlib, multiprocessing, os, pathlib, subprocess, threading
import restate, restate_node
jobs, fork = restate.Service("Jobs"), multiprocessing.get_context("fork")

def command(kind):
    return f"sh -c 'touch {{kind}}.$$.pid; exec sleep 600'; touch went_on"

def stay(kind):
    pathlib.Path(f"{{kind}}.{{os.getpid()}}.pid").touch()
    threading.Event().wait(600)

early, shared = fork.Pool(1), concurrent.futures.ProcessPoolExecutor(1, fork)

def shell():
    subprocess.run(command("shell"), shell=True)
    pathlib.Path("went_on").touch()

def stubborn():
    subprocess.run("trap '' TERM; touch stubborn.$$.pid; exec sleep 600", shell=True)

async def on_loop():
    await (await asyncio.create_subprocess_shell(command("on_loop"))).wait()

def process():
    (child := fork.Process(target=stay, args=["process"])).start()
    child.join()

def pool():
    with fork.Pool(1) as own:
        own.apply(stay, ["pool"])

def early_pool():
    early.apply(stay, ["early_pool"])

async def executor():
    await asyncio.wrap_future(shared.submit(stay, "executor"))

def detached():
    subprocess.run("exec >&- 2>&-;" + command("detached"), shell=True, start_new_session=True)

def setsid():
    subprocess.run("exec >&- 2>&-;" + command("setsid"), shell=True, preexec_fn=os.setsid)

def daemon():
    subprocess.Popen(command("daemon"), shell=True)

@jobs.handler()
async def run(ctx, kind: str):
    await ctx.run_typed(kind, globals()[kind])

@contextlib.asynccontextmanager
async def working(_=None):
    app = restate.app([jobs])
    async with restate_node.embedded(app, "data", stop_timeout_s=0, concurrency=11) as node:
        await node.client.service_call(run, "daemon")
        for kind in {sorted(KINDS - {"daemon"})}:
            await node.client.service_send(run, kind)
            while not list(pathlib.Path().glob(f"{{kind}}.*.pid")):
                await asyncio.sleep(0.02)
        await node.invocations()
        pathlib.Path("ready").touch()
        yield

async def main():
    async with working():
        while not os.path.exists("leave"):
            await asyncio.sleep(0.02)
    await asyncio.Event().wait()

if __name__ == "__main__":
    asyncio.run(main())
else:
    from fastapi import FastAPI
    application = FastAPI(lifespan=working)
"""
GUNICORN = f"-m gunicorn -b {HOST}:0 -k uvicorn_worker.UvicornWorker --graceful-timeout=1 main"


def alive(home: Path) -> set[str]:
    kinds = set[str]()
    for kind, pid, _ in (file.name.split(".") for file in home.glob("*.pid")):
        with suppress(psutil.NoSuchProcess):
            if psutil.Process(int(pid)).status() != psutil.STATUS_ZOMBIE:
                kinds.add(kind)
    return kinds


@pytest.fixture
def home(directory: Path) -> Iterator[Path]:
    directory.with_name("main.py").write_text(JOBS)
    yield directory.parent
    for kind in alive(directory.parent):
        (file,) = directory.parent.glob(f"{kind}.*.pid")
        with suppress(psutil.NoSuchProcess):
            psutil.Process(int(file.name.split(".")[1])).kill()


async def until_ready(home: Path) -> None:
    await until(lambda: (home / "ready").exists() and alive(home) == KINDS, END_S_MAX)


@pytest.mark.parametrize(
    ("command", "number"),
    [
        ("main.py", signal.SIGTERM),
        ("main.py", signal.SIGKILL),
        ("-m uvicorn --port=0 --loop=uvloop main:application", signal.SIGTERM),
        (GUNICORN, signal.SIGTERM),
    ],
    ids=["script", "killed", "uvicorn", "gunicorn"],
)
async def test_children_end_with_their_worker(home: Path, command: str, number: int) -> None:
    """Goal: but for a finished step's and those with their own session, and no step sees that.
    How: only the worker is signalled.
    """
    async with running(*command.split(), cwd=home) as process:
        await until_ready(home)
        process.send_signal(number)
        await until(lambda: alive(home) == STAYING, END_S_MAX)
        assert not (home / "went_on").exists()


async def test_a_program_that_goes_on_keeps_its_pools(home: Path) -> None:
    """Goal: only a cancelled step's own child ends. How: leave the block, where threads go on."""
    async with running("main.py", cwd=home):
        await until_ready(home)
        (home / "leave").touch()
        await until(lambda: "on_loop" not in alive(home), END_S_MAX)
        assert alive(home) == KINDS - {"on_loop"}
