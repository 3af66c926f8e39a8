"""The Django site of `examples/` under each web server, and the other hosts of an embedded node."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
import sys
from pathlib import Path
from types import ModuleType

import psutil
import pytest

import restate_node
from restate_node.embedding import EmbeddingError
from tests.embedding.club_site import WITHIN_S, Club, ended
from tests.embedding.embedded_nodes import ROOT, end_node, fetch, output_of
from tests.embedding.uwsgi_program import GRACEFUL_STOP, install_uwsgi
from tests.ports import HOST, free_ports
from tests.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.slow]

GUNICORN = f"-m gunicorn --bind={HOST}:PORT"
UVICORN = "-m uvicorn club.asgi:application --port=PORT --loop=uvloop"
UWSGI = f"--http-socket={HOST}:PORT --module=club.wsgi --need-app --processes=2 " + shlex.join(
    GRACEFUL_STOP
)
SERVERS = {
    "gunicorn": f"{GUNICORN} --workers=2 club.wsgi",
    "threads": f"{GUNICORN} --threads=4 club.wsgi",
    "gevent": f"{GUNICORN} --worker-class=gevent club.wsgi",
    "preload": f"{GUNICORN} --workers=2 --preload club.wsgi",
    "max-requests": f"{GUNICORN} --max-requests=1 club.wsgi",
    "uvicorn-worker": f"{GUNICORN} --worker-class=uvicorn_worker.UvicornWorker club.asgi",
    "uvicorn": UVICORN,
    "uvicorn-workers": f"{UVICORN} --workers=2",
    "runserver": f"manage.py runserver {HOST}:PORT --noreload",
}
SLOW, LATER = "slow@example.com", "later@example.com"

NOTEBOOK = """
import os
from jupyter_client.manager import KernelManager

CELL = '''
import restate, restate_node
prices = restate.Service("Prices")

@prices.handler()
async def quote(ctx):
    return await ctx.run_typed("quote", lambda: "VERSION")

block = restate_node.embedded(restate.app([prices]), "data")
'''
STARTS = "node = block.start(); print({node.client.service_call(quote, None) for _ in range(6)})"
AWAITS = "async with block as awaited: print({await awaited.client.service_call(quote, None)})"
manager = KernelManager(transport="ipc", ip="kernel", connection_file="kernel.json")
manager.start_kernel(env={**os.environ, "IPYTHONDIR": "ipython"})
kernel = manager.client()
kernel.start_channels()
try:
    kernel.wait_for_ready(60)
    for version, use in zip("abcdc", (AWAITS, AWAITS, STARTS, STARTS, STARTS)):
        kernel.execute_interactive(CELL.replace("VERSION", version) + use, timeout=30)
finally:
    manager.shutdown_kernel(now=True)
"""
PRELOADED = """
import json, restate, restate_node
jobs = restate.Service("Jobs")

@jobs.handler()
async def ping(ctx):
    return await ctx.run_typed("ping", lambda: "pong")

node = restate_node.embedded(restate.app([jobs]), "../restate-data").start()

def application(environment, respond):
    respond("200 OK", [])
    return [json.dumps([node.client.service_call(ping, None) for _ in range(4)]).encode()]
"""
IN_MASTER = """
import os, restate, restate_node
jobs = restate.Service("Jobs")

@jobs.handler()
async def parent(ctx, title: str):
    if not os.path.exists("crashed"):
        open("crashed", "w").close()
        os._exit(1)
    print(title, "in", os.getpid(), flush=True)
    print(title, "under", os.getppid(), flush=True)

node = restate_node.embedded(restate.app([jobs]), "../restate-data").start()
node.client.service_call(parent, "awaited")
node.client.service_send(parent, "sent")
node.invocations()
application = print
"""
WITH_BACKLOG = """
import asyncio, os, restate, restate_node
jobs = restate.Service("Jobs")

async def created(name):
    while not os.path.exists(name):
        await asyncio.sleep(0.02)

async def work():
    import plain
    print("step began in", os.getpid(), flush=True)
    open("began", "w").close()
    await created("go")
    print("step ended", flush=True)

@jobs.handler()
async def long(ctx):
    await ctx.run_typed("work", work)

@jobs.handler()
async def short(ctx):
    await ctx.run_typed("wait", created, name="began")

def warm_up(server=None):
    node.client.service_send(long, None)
    for _ in range(2):
        node.client.service_call(short, None)

node = restate_node.embedded(restate.app([jobs]), "../restate-data").start()
application = print
"""
STARTED_TWICE = """
import restate, restate_node

def start(version):
    jobs = restate.Service("Jobs")

    @jobs.handler()
    async def name(ctx):
        return version

    return restate_node.embedded(restate.app([jobs]), "../restate-data", version=version).start()

first, second = start("first"), start("second")
print(first.request("POST", "/Jobs/name"))
second.close()
print(first.request("POST", "/Jobs/name"))
"""
TESTS = """
import os, pytest, restate, restate_node
jobs = restate.Service("Jobs")

@jobs.handler()
async def pid(ctx):
    return os.getpid()

@pytest.mark.parametrize("number", range(4))
def test_own_node(number, tmp_path):
    with restate_node.embedded(restate.app([jobs]), tmp_path / "data") as node:
        assert {node.client.service_call(pid, None) for _ in range(6)} == {os.getpid()}
"""
TYPED = """\
import restate, restate_node
shop = restate.Service("Shop")
@shop.handler()
async def order(ctx: restate.Context, item: str) -> int: ...
with restate_node.embedded(restate.app([shop])) as node:
    count: int = node.client.service_call(order, "a lamp")
    text: str = node.client.service_call(order, "a lamp")
    node.client.service_call(order, 5)
    node.client.servce_call(order, "a lamp")
"""


@pytest.fixture(scope="module")
def uwsgi(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install_uwsgi(tmp_path_factory.mktemp("uwsgi"))


async def restart_during_a_step(club: Club, line: str, program: str | Path) -> None:
    """Stop the server during a step, and add a member by a command. The next server must end both
    invocations without a request, and must not repeat the step.
    """
    (port,), release = free_ports(1), club.home / "release-0"
    command = shlex.split(line.replace("PORT", str(port)))
    async with club.served(release, *command, program=program) as server:
        await club.sign_up(port, SLOW)
        await until(lambda: club.events("step"), WITHIN_S)
        server.terminate()
        await ended(server)
    await club.manage(release, "sign_up", LATER)
    async with club.served(release, *command, program=program) as server:
        await club.is_welcomed(SLOW, LATER)
        await club.sign_up(port, "last@example.com")
        await club.is_welcomed("last@example.com")
    assert [step.email for step in club.events("step")].count(SLOW) == 1, club.printed()
    assert "Traceback" not in club.printed()


@pytest.mark.parametrize("name", SERVERS)
async def test_a_restart_repeats_no_step(club: Club, name: str) -> None:
    """Goal: `start()` works, and ends in order. How: `restart_during_a_step`."""
    await restart_during_a_step(club, SERVERS[name], sys.executable)


@pytest.mark.parametrize("flags", ["--master", "--master --lazy-apps", "--master --threads=2"])
async def test_uwsgi(club: Club, uwsgi: Path, flags: str) -> None:
    """Goal: the same, and the master keeps no link. How: also compare the processes."""
    await restart_during_a_step(club, f"{UWSGI} {flags}", uwsgi)
    if "--lazy-apps" not in flags:
        assert club.events("step")[-1].pid != club.events("started")[-1].pid


async def test_preloaded_workers_serve_without_a_request(club: Club) -> None:
    """Goal: the master runs no handler. Workers serve, also after SIGHUP. How: the import waits
    for a call that crashes once, and sends another.
    """
    (port,), release = free_ports(1), club.home / "release-0"
    (release / "plain.py").write_text(IN_MASTER)
    command = f"{GUNICORN} --preload plain".replace("PORT", str(port)).split()
    async with club.served(release, *command) as server:
        await until(lambda: f"sent under {server.pid}" in club.printed(), WITHIN_S)
        assert "awaited in" in club.printed() and f" in {server.pid}" not in club.printed()
        server.send_signal(signal.SIGHUP)
        await until(lambda: "Worker exiting" in club.printed(), WITHIN_S)
        async with restate_node.embedded(None, club.data) as node, asyncio.timeout(WITHIN_S):
            await node.request("POST", "/Jobs/parent", "later")
        assert f"later under {server.pid}" in club.printed()


@pytest.mark.parametrize("ending", ["step", "server", "SIGTERM", "SIGINT"])
async def test_a_temporary_worker_drains(club: Club, ending: str) -> None:
    """Goal: a step of the backlog runs once, and its process holds no port and ends. How: the step
    imports the module that is loading, and outlasts two calls of the master.
    """
    (port,), release = free_ports(1), club.home / "release-0"
    (release / "plain.py").write_text(WITH_BACKLOG + ("" if ending == "server" else "warm_up()"))
    if ending == "server":
        (release / "gunicorn.conf.py").write_text("from plain import warm_up as when_ready")
    command = f"{GUNICORN} --preload plain".replace("PORT", str(port)).split()
    async with club.served(release, *command) as server:
        await until(lambda: "Booting worker" in club.printed(), WITHIN_S)
        (pid,) = re.findall(r"step began in (\d+)", club.printed())
        worker = psutil.Process(int(pid))
        processes = [worker, psutil.Process(worker.ppid())]
        assert not any(process.net_connections("tcp") for process in processes)
        if ending == "server":
            server.terminate()
        else:
            if ending != "step":
                worker.send_signal(signal.Signals[ending])
            (release / "go").touch()
            await until(lambda: "step ended" in club.printed(), WITHIN_S)
        await until(lambda: not any(process.is_running() for process in processes), WITHIN_S)
        assert club.printed().count("step began") == 1


async def test_a_closed_start_gives_the_handlers_back(club: Club) -> None:
    """Goal: the calls of the first node do not hang afterwards."""
    async with club.served(club.home / "release-0", "-c", STARTED_TWICE) as program:
        assert await ended(program) == 0
    assert [line for line in club.printed().splitlines() if " " not in line] == ["second", "first"]


async def test_greenlets_are_not_forked(club: Club) -> None:
    """Goal: the start names the remedy. How: gevent patches after the fork, and then before
    it. Django itself cannot run in the first way, so this is a plain application.
    """
    (port,), release = free_ports(1), club.home / "release-0"
    (release / "plain.py").write_text(PRELOADED)
    command = f"{GUNICORN} --worker-class=gevent --preload plain".replace("PORT", str(port)).split()
    async with club.served(release, *command):
        await until(lambda: "Booting worker" in club.printed(), WITHIN_S)
        assert await asyncio.wait_for(fetch(port, "GET", "/"), WITHIN_S) == ["pong"] * 4
    (release / "gunicorn.conf.py").write_text("from gevent import monkey; monkey.patch_all()")
    async with club.served(release, *command) as server:
        assert await ended(server) != 0
    assert "remove --preload" in club.printed().splitlines()[-1]


def test_uwsgi_needs_threads(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the start names the remedy. How: the module of a uWSGI before 2.0.27."""
    monkeypatch.setitem(sys.modules, "uwsgi", module := ModuleType("uwsgi"))
    vars(module)["has_threads"] = 0
    with pytest.raises(EmbeddingError, match="add --enable-threads"):
        restate_node.embedded(None, directory).start()


async def test_runserver_and_commands(club: Club) -> None:
    """Goal: a save replaces the code, and the site's own tests pass without touching its node.
    How: run them while a call waits for the site, and then save under `runserver`.
    """
    (port,), release = free_ports(1), club.home / "release-0"
    async with club.served(release, "manage.py", "runserver", f"{HOST}:{port}") as server:
        await club.sign_up(port, "first@example.com")
        await club.is_welcomed("first@example.com")

        async def has_reloaded() -> bool:  # The reloader misses a save before its first poll.
            club.install(1, release)
            await asyncio.sleep(0.5)
            return "reloading" in club.printed() or len(club.events("started")) > 1

        await until(has_reloaded, WITHIN_S)
        await until(lambda: club.events("started")[-1].release == 1, WITHIN_S)
        await club.sign_up(port, "second@example.com")
        await club.is_welcomed("second@example.com")
        # The calls must end first: Django's reloader kills its server 0.25 s after Ctrl-C.
        async with restate_node.embedded(None, club.data) as node:
            for call in await node.invocations(handler="welcome"):
                await node.result(call.id, WITHIN_S)
        os.killpg(server.pid, signal.SIGINT)
        await ended(server)
    await club.manage(release, "sign_up", LATER)
    assert "\nOK\n" in await club.manage(ROOT / "examples/django_site", "test")
    assert [step.release for step in club.events("step")] == [0, 1]
    async with restate_node.embedded(None, club.data) as node:
        found = await node.invocations(handler="welcome")
    assert sorted(one.status == "completed" for one in found) == [False, True, True]


async def test_a_notebook(directory: Path) -> None:
    """Goal: a cell that runs again replaces its handlers, in both forms. How: edit one in a
    kernel of Jupyter, and undo the last edit.
    """
    code, printed = await output_of("-c", NOTEBOOK, cwd=directory.parent)
    answers = [line[2] for line in printed.splitlines() if line.startswith("{'") and len(line) == 5]
    assert (code, "".join(answers)) == (0, "abcdc"), printed


async def test_tests_side_by_side(tmp_path: Path) -> None:
    """Goal: each runs its own handlers. How: pytest-xdist, with a directory for each test."""
    (tmp_path / "test_jobs.py").write_text(TESTS)
    code, printed = await output_of("-m", "pytest", "-n2", "--basetemp=tests", cwd=tmp_path)
    for directory in await asyncio.to_thread(lambda: list(tmp_path.glob("tests/*/*/data"))):
        await end_node(directory)
    assert code == 0 and "4 passed" in printed, printed


async def test_the_blocking_client_has_types(tmp_path: Path) -> None:
    """Goal: a type checker finds a wrong result, argument and name. How: pyright."""
    (tmp_path / "program.py").write_text(TYPED.replace("...", "return 1"))
    command = "-m", "pyright", "--pythonpath", sys.executable, "program.py"
    _, printed = await output_of(*command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": ROOT})
    lines = {line.split(":")[1] for line in printed.splitlines() if " - error: " in line}
    assert lines == {"7", "8", "9"}, printed
