"""The stops of real web servers with default options, and of a container's first process."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import psutil
import pytest

import restate_node
from tests.embedding.embedded_nodes import END_S_MAX, running
from tests.embedding.uwsgi_program import GRACEFUL_STOP, install_uwsgi
from tests.ports import HOST, free_ports
from tests.waiting import until, whole_lines

pytestmark = pytest.mark.process

SITE = """
import asyncio, pathlib, sys, restate_node
jobs = restate_node.Tasks("Jobs")

@jobs.task
async def mail():
    with open("ledger", "a") as ledger:
        print("start", file=ledger, flush=True)
        while not pathlib.Path("go").exists():
            await asyncio.sleep(0.05)
        print("closed" if is_closed else "end", file=ledger, flush=True)
        if pathlib.Path("raise").exists():
            raise KeyError("vat")

@jobs.task
async def flush():
    pathlib.Path("flushed").touch()

is_closed = False

def block():
    return restate_node.embedded(jobs, "data", version="1")

async def asgi(scope, receive, send):
    assert scope["type"] == "lifespan"
    await receive()
    global is_closed
    async with block():
        await send({"type": "lifespan.startup.complete"})
        await receive()
        is_closed = True
        await (await flush.adelay()).aresult()
    await send({"type": "lifespan.shutdown.complete"})

async def with_caller(scope, receive, send):
    async def call():
        while not pathlib.Path("call").exists():
            await asyncio.sleep(0.05)
        job = await flush.adelay()
        pathlib.Path("go").touch()
        await job.aresult()

    await receive()
    async with block():
        caller = asyncio.create_task(call())
        await send({"type": "lifespan.startup.complete"})
        await receive()
        if pathlib.Path("call").read_text() == "cancelled":
            caller.cancel()
        await asyncio.gather(caller, asyncio.sleep(0.5), return_exceptions=True)
    await send({"type": "lifespan.shutdown.complete"})

def started():
    block().start()
    return lambda *_: 1 / 0

if __name__ == "__main__":
    import uvicorn
    uvicorn.run(started(), port=int(sys.argv[1]), lifespan="off")
"""
UVICORN = "-m", "uvicorn", f"--host={HOST}", "--port=PORT"
GUNICORN = "-m", "gunicorn", f"--bind={HOST}:PORT", "--no-control-socket"
HYPERCORN = "-m", "hypercorn", f"--bind={HOST}:PORT"
UWSGI = f"--http-socket={HOST}:PORT", "--master", "--module=shop:started()", *GRACEFUL_STOP
WAITING = {
    "uvicorn": (*UVICORN, "shop:asgi"),
    "uvicorn with start": (*UVICORN, "--factory", "--lifespan=off", "shop:started"),
    "uvicorn with workers": (*UVICORN, "--workers=2", "shop:asgi"),
    "uvicorn.run": ("shop.py", "PORT"),
    "gunicorn": (*GUNICORN, "shop:started()"),
    "gunicorn with preload": (*GUNICORN, "--preload", "shop:started()"),
    "gunicorn with gevent": (*GUNICORN, "--worker-class=gevent", "shop:started()"),
    "gunicorn with uvicorn": (*GUNICORN, "-k", "uvicorn_worker.UvicornWorker", "shop:asgi"),
    "hypercorn": (*HYPERCORN, "--graceful-timeout=30", "shop:asgi"),
    "uwsgi": UWSGI,
    "uwsgi with gevent": (*UWSGI, "--lazy-apps", "--gevent=20", "--gevent-early-monkey-patch"),
}
QUICK = {
    "uvicorn reloads": ((*UVICORN, "--reload", "shop:asgi"), signal.SIGTERM),
    "gunicorn reloads": ((*GUNICORN, "--reload", "shop:started()"), signal.SIGTERM),
    "Ctrl-C for uvicorn": (WAITING["uvicorn"], signal.SIGINT),
    "Ctrl-C for gunicorn": (WAITING["gunicorn"], signal.SIGINT),
    "short timeout": ((*WAITING["uvicorn"], "--timeout-graceful-shutdown=1"), signal.SIGTERM),
}


@pytest.fixture
def home(directory: Path):
    """A site whose job waits for a host."""
    directory.with_name("shop.py").write_text(SITE)
    directory.with_name("ledger").touch()
    with restate_node.embedded(None, directory):
        job = restate_node.Tasks("Jobs").task(name="mail")(lambda: None).delay()
        directory.with_name("job").write_text(job.id)
        yield directory.parent


@asynccontextmanager
async def serving(home: Path, command, program=sys.executable):
    """A server that runs the job, and has answered a request: the job may begin before that."""
    [port] = free_ports(1)

    async def has_answered() -> bool:
        with suppress(OSError):
            reader, writer = await asyncio.open_connection(HOST, port)
            with closing(writer):
                writer.write(b"GET / HTTP/1.0\r\nhost: shop\r\n\r\n")
                await reader.read()
                return True
        return False

    flags = (one.replace("PORT", str(port)) for one in command)
    async with running(*flags, program=program, cwd=home) as server, asyncio.timeout(END_S_MAX):
        await until(lambda: whole_lines(home / "ledger"), END_S_MAX)
        await until(has_answered, END_S_MAX)
        yield server


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("host", WAITING)
async def test_a_web_server_waits_for_its_job(home: Path, host: str) -> None:
    """Goal: beyond the 5 s of other programs. How: the job ends once the stop has said so."""
    program = install_uwsgi(home / "uwsgi") if "uwsgi" in host else sys.executable
    async with serving(home, WAITING[host], program) as server:
        server.terminate()
        await server.stdout.readuntil(b"the stop waits up to")
        (home / "go").touch()
        await until(lambda: server.returncode is not None, END_S_MAX)
    assert whole_lines(home / "ledger") == ["start", "end"]
    assert (home / "flushed").exists() == ("shop:asgi" in WAITING[host])


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("host", [one for one in WAITING if "." not in one])
async def test_an_error_during_that_wait_is_the_jobs_own(home: Path, host: str) -> None:
    """Goal: a job without retries does not run again. How: it raises while the stop waits."""
    program = install_uwsgi(home / "uwsgi") if "uwsgi" in host else sys.executable
    async with serving(home, WAITING[host], program) as server:
        server.terminate()
        await server.stdout.readuntil(b"the stop waits up to")
        (home / "raise").touch()
        (home / "go").touch()
        await until(lambda: server.returncode is not None, END_S_MAX)
    job = restate_node.Tasks("Jobs").job((home / "job").read_text())
    assert (await job.astatus(), whole_lines(home / "ledger")) == ("failed", ["start", "end"])


def signal_masks(pid: int) -> dict[int, int]:
    """The signals that each thread of the process blocks."""
    return {
        int(one.parent.name): int(one.read_text().partition("SigBlk:")[2].split()[0], 16)
        for one in Path(f"/proc/{pid}/task").glob("*/status")
    }


@pytest.mark.slow
async def test_only_the_main_thread_of_uwsgi_takes_its_stop(home: Path) -> None:
    """Goal: the worker does not exit in a step's thread. How: read the threads' signal masks."""
    async with serving(home, UWSGI, install_uwsgi(home / "uwsgi")) as server:
        children = psutil.Process(server.pid).children()
        worker = max(
            (one for one in children if one.name() == "uwsgi"), key=lambda one: one.num_threads()
        )
        masks = signal_masks(worker.pid)
        (home / "go").touch()
    assert len(masks) > 1
    assert [one for one, mask in masks.items() if not mask >> signal.SIGHUP - 1 & 1] == [worker.pid]


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("ending", ["cancelled", "awaited"])
async def test_a_background_task_that_waits_for_a_job(home: Path, ending: str) -> None:
    """Goal: no job begins while the lifespan ends, unless the lifespan needs it. How: a task of the
    lifespan waits for a job that it has sent during the stop.
    """
    async with serving(home, (*UVICORN, "shop:with_caller")) as server:
        server.terminate()
        await server.stdout.readuntil(b"the stop waits up to")
        (home / "call").write_text(ending)
        await until(lambda: server.returncode is not None, END_S_MAX)
    assert (home / "flushed").exists() == (ending == "awaited")


@pytest.mark.slow
@pytest.mark.parametrize("case", QUICK)
async def test_a_web_server_that_does_not_wait(home: Path, case: str) -> None:
    """Goal: a developer's server, or a short timeout, ends the job. How: it never ends itself."""
    command, number = QUICK[case]
    async with serving(home, command) as server:
        (os.killpg if number == signal.SIGINT else os.kill)(server.pid, number)
        assert b"the stop waits" not in await server.stdout.readuntil(b"interrupts a job")


@pytest.mark.medium
@pytest.mark.needs("namespaces")
@pytest.mark.parametrize(
    "command",
    [("restate_node", "worker", "slow:jobs", "--data-dir=data"), ("django", "restate_worker")],
    ids=["worker", "manage.py"],
)
async def test_process_1_obeys_a_sigterm_during_its_import(tmp_path: Path, command) -> None:
    """Goal: the kernel drops no signal. How: the import never ends."""
    (tmp_path / "slow.py").write_text(
        "import time\nprint('importing', flush=True)\ntime.sleep(999)"
    )
    (tmp_path / "settings.py").write_text("INSTALLED_APPS = ['restate_node.tasks.django', 'slow']")
    env = os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}
    apart = "--map-root-user", "--pid", "--fork", "--kill-child", sys.executable, "-m"
    async with running(*apart, *command, program="unshare", cwd=tmp_path, env=env) as container:
        async with asyncio.timeout(END_S_MAX):
            await container.stdout.readuntil(b"importing")
            psutil.Process(container.pid).children()[0].terminate()
            assert await container.wait() == 128 + signal.SIGTERM
