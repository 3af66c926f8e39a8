"""The recipes of docs/building/transactions.md. Slow tests need PostgreSQL, and the extra
`docs`.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest
import restate as sdk

from tests.embedding.embedded_nodes import end_node
from tests.manual.pages import FILE, application, manual_page, page_module, section
from tests.prerequisites import require
from tests.testing.test_testing_page import ALONE, run

PAGE = manual_page("transactions")
PROGRAM = Path(__file__).with_name("transactions_program.py")
COUNTS = "SELECT (SELECT count(*) FROM shop_order), (SELECT count(*) FROM shop_shipment)"
SCENARIOS = [
    # name, exit code, orders and shipments afterwards
    ("roll-back", 0, "0|0"),
    ("die-after-order", -signal.SIGKILL, "1|0"),
    ("die-after-step", -signal.SIGKILL, "1|1"),
    ("recover", 0, "1|1"),
    ("order", 0, "2|2"),
    ("race", 0, "2|3"),
]


@pytest.fixture
def postgres(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """An empty server on a unix socket, which the environment names."""
    require("postgresql")
    debian = map(str, Path("/usr/lib/postgresql").glob("*/bin"))
    monkeypatch.setenv("PATH", os.pathsep.join([*debian, os.environ["PATH"]]))
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses root.
    with TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)
        monkeypatch.setenv("PGHOST", directory)
        monkeypatch.setenv("PGUSER", "shop")
        monkeypatch.setenv("PGDATABASE", "postgres")
        monkeypatch.setenv("DATABASE_URL", "postgresql+psycopg://")

        def pg_ctl(*arguments: str) -> None:
            command = ["pg_ctl", "-D", "data", *arguments]
            subprocess.run(command, cwd=directory, user=user, check=True)

        pg_ctl("init", "-o", "--no-sync --auth=trust --username=shop --encoding=UTF8 --no-locale")
        pg_ctl("start", "-o", f"-h '' -k {directory}")
        yield
        pg_ctl("stop", "--mode=immediate")


def query(sql: str) -> str:
    return subprocess.check_output(["psql", "-XAtc", sql], text=True).strip()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.usefixtures("postgres")
@pytest.mark.parametrize("orm", ["SQLAlchemy", "Django"])
def test_each_order_gets_one_shipment(tmp_path: Path, orm: str) -> None:
    """Goal: nothing is lost or doubled. How: roll back, kill right after each commit, and race."""
    package = tmp_path / "shop" if orm == "Django" else tmp_path
    package.mkdir(exist_ok=True)
    for name, code in FILE.findall(section(PAGE, orm) + section(PAGE, "The shared part")):
        if orm == "Django":
            code = code.replace("from models", "from shop.models")
        (package / name).write_text(code, "utf-8")
    try:
        for scenario, code, counts in SCENARIOS:
            command = [sys.executable, PROGRAM, orm, scenario]
            ended = subprocess.call(command, cwd=tmp_path, timeout=120)
            assert (ended, query(COUNTS)) == (code, counts), scenario
        assert query("SELECT count(*) FROM shop_pendingcall") == "0"
    finally:
        asyncio.run(end_node(tmp_path / "restate-data"))


@pytest.mark.slow
def test_the_test_of_the_page_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: both recipes work in virtual time. How: run pytest on the files, with SQLite."""
    for name, code in FILE.findall(PAGE.replace(section(PAGE, "Django"), "")):
        (tmp_path / name).write_text(code, "utf-8")
    monkeypatch.setenv("DATABASE_URL", "sqlite://")
    assert "1 passed" in run(tmp_path, "-m", "pytest", "-q", *ALONE)


async def test_the_relay_outlasts_an_outage(restate, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it is never paused, reaches objects and workflows, and keeps a row that it cannot send.
    How: a table in memory, which fails more often than the default policy allows.
    """
    calls = {"a": ["Signup", "run", None, "ada"], "b": ["Account", "deposit", 7, "ada"]}
    failures = [ConnectionError] * 75

    def read_outbox(limit: int) -> list:
        if failures:
            raise failures.pop()
        return [[row, json.dumps(call)] for row, call in calls.items()][:limit]

    models = SimpleNamespace(
        commit_once=None, read_outbox=read_outbox, delete_sent=lambda ids: [*map(calls.pop, ids)]
    )
    monkeypatch.setitem(sys.modules, "models", models)
    durable = page_module("transactions", "durable.py", BATCH_ROWS=1)
    await restate.register(sdk.app([durable["outbox"]]))
    await restate.register(application("service-types", "kinds.py"))
    await restate.call("Outbox/all/relay")
    await asyncio.sleep(1)
    assert (calls, await restate.call("Account/ada/balance")) == ({}, 507)
    assert await restate.call("Signup/ada/status") == "complete"
    calls["c"] = ["Unknown", "handler", None, None]
    await restate.send("Outbox/all/relay")
    await asyncio.sleep(5)
    assert list(calls) == ["c"]


AFTER_A_RESTART = """
import os, subprocess, django.conf, django.db, restate, restate_node
from asgiref.sync import sync_to_async
database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
django.conf.settings.configure(DATABASES={"default": database})
jobs, once = restate.Service("Jobs"), restate.RunOptions(max_attempts=1)
OTHERS = "FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND datname = 'postgres'"

def ask():
    django.db.connection.cursor().execute("SELECT 1")

async def ask_async():
    await sync_to_async(ask)()

@jobs.handler()
async def run(ctx):
    for step in (ask, ask, ask_async):
        await ctx.run_typed("ask", step, once)

with restate_node.embedded(restate.app([jobs])) as node:
    for _ in range(3):
        node.client.service_call(run, None)
        subprocess.run(["psql", "-Xc", f"SELECT pg_terminate_backend(pid) {OTHERS}"], check=True)
"""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.usefixtures("postgres")
def test_steps_of_django_outlast_a_restart_of_the_database(tmp_path: Path) -> None:
    """Goal: not one attempt fails. How: the server ends all connections between the calls."""
    try:
        assert subprocess.call([sys.executable, "-c", AFTER_A_RESTART], cwd=tmp_path) == 0
    finally:
        asyncio.run(end_node(tmp_path / "restate-data"))
