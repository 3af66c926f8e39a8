"""A Django site with PostgreSQL through ten deploys, judged by a ledger in its database.

Release N has the tasks `added_0` to `added_N`, and gives `changed` and `ours` a further parameter.
Its site keeps enqueuing its newest tasks, and passes that parameter. A `newsletter` ends ten
seconds after the SIGTERM of its worker.
"""

from __future__ import annotations

import asyncio
import os
from asyncio.subprocess import Process
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import pytest

from tests.embedding.embedded_nodes import output_of, running
from tests.manual.test_transactions_page import postgres as postgres
from tests.manual.test_transactions_page import query
from tests.ports import HOST
from tests.process.node_processes import end
from tests.waiting import until
from tests.workers.test_step_ledger import LedgerSite

RELEASES = (1, 2, 3, 4, 5, 4, 6, 7, 8, 9)
WITHIN_S = 180
SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["restate_node.tasks.django"]
DATABASES = {{
    "default": {{
        "ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "OPTIONS": {{"pool": True}}
    }}
}}
TASKS = {{
    "default": {{
        "BACKEND": "restate_node.tasks.django.backend.Backend",
        "OPTIONS": {node} | {{"include": ["shop.jobs"]}},
    }}
}}
"""
SHOP = """
import os, time
import restate_node
from django.db import connection
from restate_node.tasks.django.api import base

jobs = restate_node.Tasks("Shop")

def note(what, job=None):
    row = [what, job or restate_node.current_job().id, {release}]
    connection.cursor().execute("insert into ledger values (%s, %s, %s)", row)

def work():
    note("begin")
    time.sleep(0.2)
    note("end")

@base.task
def changed({parameters}): work()

@jobs.task
def ours({parameters}): work()

@base.task
def newsletter():
    note("begin")
    while not os.path.exists(f"../terminated-{{os.getpid()}}"):
        time.sleep(0.1)
    time.sleep(10)
    note("end")
"""
ADDED = """
@base.task
def added_{release}(): work()

@jobs.task
def our_added_{release}(): work()
"""
SITE = """
import signal, threading, django
django.setup()
from django.db import transaction
from shop import *

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
if {release} in (0, 3, 6):
    note("sent", newsletter.enqueue().id)
while True:
    with transaction.atomic():
        note("sent", changed.enqueue(since_{release}=1).id)
    note("sent", added_{release}.enqueue().id)
    for job in (our_added_{release}.delay(), ours.delay(since_{release}=1)):
        note("sent", job.id)
    print("serving", flush=True)
    if stop.wait(1):
        break
"""
WORKER = "-m", "django", "restate_worker"
PROGRAMS = {"site": ("site_program.py",), "worker-1": WORKER, "worker-2": WORKER}


@pytest.fixture(params=["directory", "three nodes"])
def node(request: pytest.FixtureRequest, directory: Path) -> Iterator[dict[str, str]]:
    """The options of the backend."""
    if request.param == "directory":
        yield {"data_dir": str(directory)}
        return
    nodes = LedgerSite(directory.parent, 3).nodes
    try:
        for one in [one.start() for one in nodes]:
            one.wait_ready()
        yield {"connect": ",".join(f"http://{HOST}:{one.name[1:]}" for one in nodes)}
    finally:
        end(nodes)


def install(home: Path, release: int, node: dict[str, str]) -> None:
    home.mkdir(exist_ok=True)
    parameters = ", ".join(f"since_{one}=0" for one in range(release + 1))
    added = "".join(ADDED.format(release=one) for one in range(release + 1))
    (home / "settings.py").write_text(SETTINGS.format(node=node | {"service": "DjangoTasks"}))
    (home / "shop.py").write_text(SHOP.format(release=release, parameters=parameters) + added)
    (home / "site_program.py").write_text(SITE.format(release=release))


def logs_in(home: Path) -> str:
    return "".join(log.read_text() for log in home.glob("*-[0-9]*.log"))


def jobs_with(what: str) -> list[str]:
    return query(f"select job from ledger where what = '{what}' order by job").split()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.usefixtures("postgres")
async def test_ten_deploys(node: dict[str, str], tmp_path: Path) -> None:
    """Goal: each accepted job runs exactly once. How: each deploy restarts the site and two workers
    in a random order, with default options. One deploy is a rollback.
    """
    query("create table ledger (what text, job text, release int)")
    env, rng = os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}, Random(1)
    processes: dict[str, Process] = {}
    stopping: list[Process] = []
    async with AsyncExitStack() as stack:
        for deploy, release in enumerate((0, *RELEASES)):
            install(home := tmp_path / f"release-{release}", release, node)
            if not deploy:
                assert (await output_of("-m", "django", "migrate", cwd=home, env=env))[0] == 0
            for name in rng.sample(sorted(PROGRAMS), len(PROGRAMS)):
                if name in processes:
                    processes[name].terminate()
                    (tmp_path / f"terminated-{processes[name].pid}").touch()
                    stopping.append(processes[name])
                with (log := tmp_path / f"{name}-{deploy}.log").open("w") as output:
                    program = running(*PROGRAMS[name], cwd=home, env=env, stdout=output)
                    processes[name] = await stack.enter_async_context(program)
                await until(lambda log=log: "serving" in log.read_text(), WITHIN_S)
        processes["site"].terminate()
        codes = await asyncio.gather(*(one.wait() for one in (*stopping, processes["site"])))
        await until(lambda: set(jobs_with("end")) == set(jobs_with("sent")), WITHIN_S)
    assert set(codes) == {0}
    assert jobs_with("begin") == jobs_with("end") == jobs_with("sent")
    logs = logs_in(tmp_path)
    assert " failed (attempt" not in logs and "invocation paused" not in logs
    for met in (
        "no worker has the task",
        "cannot be imported",
        "unexpected keyword",
        "the stop waits",
    ):
        assert met in logs, "the deploys have missed a case"
