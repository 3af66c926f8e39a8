"""The stops of real web servers with default options, and of a container's first process."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from pathlib import Path

import psutil
import pytest

import restate_node
from tests.embedding.embedded_nodes import END_S_MAX, running
from tests.embedding.uwsgi_program import GRACEFUL_STOP, install_uwsgi
from tests.ports import HOST
from tests.waiting import until, whole_lines

pytestmark = pytest.mark.process

SITE = """
import asyncio, pathlib, restate_node
jobs = restate_node.Tasks("Jobs")

@jobs.task
async def mail():
    with open("ledger", "a") as ledger:
        print("start", file=ledger, flush=True)
        while not pathlib.Path("go").exists():
            await asyncio.sleep(0.05)
        print("end", file=ledger, flush=True)

def block():
    return restate_node.embedded(jobs, "data", version="1")

async def asgi(scope, receive, send):
    await receive()
    async with block():
        await send({"type": "lifespan.startup.complete"})
        await receive()
    await send({"type": "lifespan.shutdown.complete"})

def started():
    block().start()
    async def application(*_): ...
    return application

if __name__ == "__main__":
    import uvicorn
    uvicorn.run(started(), port=0, lifespan="off")
"""
UVICORN = "-m", "uvicorn", f"--host={HOST}", "--port=0"
GUNICORN = "-m", "gunicorn", f"--bind={HOST}:0", "--no-control-socket"
HYPERCORN = "-m", "hypercorn", f"--bind={HOST}:0"
UWSGI = f"--http-socket={HOST}:0", "--master", "--module=shop:started()", *GRACEFUL_STOP
WAITING = {
    "uvicorn": (*UVICORN, "shop:asgi"),
    "uvicorn with start": (*UVICORN, "--factory", "--lifespan=off", "shop:started"),
    "uvicorn with workers": (*UVICORN, "--workers=2", "shop:asgi"),
    "uvicorn.run": ("shop.py",),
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
    "Ctrl-C": (WAITING["uvicorn"], signal.SIGINT),
    "short timeout": ((*WAITING["uvicorn"], "--timeout-graceful-shutdown=1"), signal.SIGTERM),
}


@pytest.fixture
def home(directory: Path):
    """A site whose job waits for a host."""
    directory.with_name("shop.py").write_text(SITE)
    directory.with_name("ledger").touch()
    with restate_node.embedded(None, directory):
        restate_node.Tasks("Jobs").task(name="mail")(lambda: None).delay()
        yield directory.parent


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("host", WAITING)
async def test_a_web_server_waits_for_its_job(home: Path, host: str) -> None:
    """Goal: beyond the 5 s of other programs. How: the job ends once the stop has said so."""
    program = install_uwsgi(home / "uwsgi") if "uwsgi" in host else sys.executable
    async with running(*WAITING[host], program=program, cwd=home) as server:
        await until(lambda: whole_lines(home / "ledger"), END_S_MAX)
        async with asyncio.timeout(END_S_MAX):
            if host == "uvicorn.run":  # Its job begins before its server.
                await server.stdout.readuntil(b"Uvicorn running")
            server.terminate()
            await server.stdout.readuntil(b"the stop waits up to")
            (home / "go").touch()
            await until(lambda: server.returncode is not None, END_S_MAX)
    assert whole_lines(home / "ledger") == ["start", "end"]


@pytest.mark.slow
@pytest.mark.parametrize("case", QUICK)
async def test_a_web_server_that_does_not_wait(home: Path, case: str) -> None:
    """Goal: a developer's server, or a short timeout, ends the job. How: it never ends itself."""
    command, number = QUICK[case]
    async with running(*command, cwd=home) as server, asyncio.timeout(END_S_MAX):
        await until(lambda: whole_lines(home / "ledger"), END_S_MAX)
        server.send_signal(number)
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
