"""A job exists exactly if its Django transaction has committed, on SQLite, PostgreSQL and MySQL."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from subprocess import DEVNULL
from tempfile import TemporaryDirectory

import pymysql
import pytest

from tests.embedding.embedded_nodes import output_of, running
from tests.manual.test_transactions_page import postgres as postgres
from tests.ports import HOST, free_ports
from tests.prerequisites import require
from tests.process.node_processes import NodeProcess, end
from tests.waiting import until, whole_lines

pytestmark = pytest.mark.process

KILLS = int(os.environ.get("OUTBOX_KILLS", "30"))
WITHIN_S = 900
PROGRAMS = "-m", "tests.tasks.outbox.programs"


@pytest.fixture
def mysql(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """An empty server on a unix socket: MariaDB, or the program that `MYSQLD` names."""
    if "MYSQLD" not in os.environ:
        require("mariadbd")
    program = os.environ.get("MYSQLD") or shutil.which("mariadbd") or "/usr/sbin/mariadbd"
    with TemporaryDirectory() as directory:
        socket = f"{directory}/socket"
        command = [program, "--no-defaults", "--user=root", f"--datadir={directory}"]
        if b"MariaDB" not in subprocess.check_output([program, "--version"]):
            subprocess.run([*command, "--initialize-insecure"], check=True)
            command.append("--mysqlx=0")
        command += "--skip-grant-tables", "--skip-networking", f"--socket={socket}"
        with subprocess.Popen(command) as server:
            try:
                asyncio.run(until(Path(socket).exists, WITHIN_S))
                with pymysql.connect(unix_socket=socket, user="root") as connection:
                    connection.cursor().execute("create database shop character set utf8mb4")
                monkeypatch.setenv("MYSQL_UNIX_PORT", socket)
                yield
            finally:
                server.kill()


@pytest.fixture(params=["sqlite", "postgres", "mysql"], autouse=True)
def database(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("OUTBOX_HOME", str(tmp_path))
    monkeypatch.delenv("PGHOST", raising=False)
    monkeypatch.delenv("MYSQL_UNIX_PORT", raising=False)
    if request.param != "sqlite":
        request.getfixturevalue(request.param)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[tuple[NodeProcess, str]]:
    """A node, and the address of its workers' port."""
    [port] = free_ports(1)
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 2"])
    node.tables = [f"workers.bind-port = {port}"]
    try:
        node.start().wait_ready()
        yield node, f"http://{HOST}:{port}"
    finally:
        end([node])


def worker(address: str):
    command = "-m", "restate_node", "worker", "tests.tasks.outbox.shop:jobs", "--no-job-log"
    return running(*command, "--version=1", f"--connect={address}", stdout=DEVNULL)


async def program(*arguments: str) -> str:
    async with running(*PROGRAMS, *arguments) as process:
        printed, _ = await process.communicate()
    assert process.returncode == 0, printed
    return printed.decode().strip()


async def is_outbox_empty() -> bool:
    return await program("left") == "0"


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.usefixtures("directory")
async def test_the_cases() -> None:
    """Goal: each kind of transaction, failure and row. How: `outbox.cases` has a test for each."""
    flags = "--noconftest", "--tb=short", "-p", "no:cacheprovider"
    async with running("-m", "pytest", *flags, "tests/tasks/outbox/cases.py") as process:
        printed, _ = await asyncio.wait_for(process.communicate(), WITHIN_S)
    assert process.returncode == 0, printed.decode()


@pytest.mark.slow
@pytest.mark.parametrize("database", ["postgres"], indirect=True)
@pytest.mark.usefixtures("directory")
async def test_tenants() -> None:
    """Goal: a tenant's job is stored where workers look. How: `outbox.tenants` leaves a row."""
    code, printed = await output_of("-m", "tests.tasks.outbox.tenants")
    assert code == 0, printed


@pytest.mark.slow
async def test_two_workers_send_many_left_rows(server, tmp_path: Path) -> None:
    """Goal: each job runs once. How: the site dies at the commit of 100,000 jobs."""
    count, (_, address) = 100_000, server
    await program("migrate")
    await program("leave_rows", address, str(count))
    async with worker(address), worker(address), asyncio.timeout(WITHIN_S):
        while len(whole_lines(tmp_path / "ledger")) < count:  # noqa: ASYNC110
            await asyncio.sleep(1)
        await until(is_outbox_empty)
    assert sorted(map(int, whole_lines(tmp_path / "ledger"))) == list(range(count))


@pytest.mark.slow
async def test_random_kills(server, tmp_path: Path) -> None:
    """Goal: each committed row has its job, and no other has. How: kill the site, its worker and
    its node under load. `OUTBOX_KILLS` sets how often.
    """
    (node, address), rng, ledger = server, Random(1), tmp_path / "ledger"
    await program("migrate")
    starts = {
        "site": lambda: running(*PROGRAMS, "sell", address, stdout=DEVNULL),
        "worker": lambda: worker(address),
    }
    async with AsyncExitStack() as site, AsyncExitStack() as of_worker:
        blocks = {"site": site, "worker": of_worker}
        for name, block in blocks.items():
            await block.enter_async_context(starts[name]())
        for _ in range(KILLS):
            goal = ledger.stat().st_size + rng.randrange(1, 500)
            await until(lambda goal=goal: ledger.stat().st_size > goal, WITHIN_S)
            if (name := rng.choice(["site", "worker", "node"])) == "node":
                node.kill()
                node.start()
            else:
                await blocks[name].aclose()
                await blocks[name].enter_async_context(starts[name]())
        await site.aclose()
        await until(is_outbox_empty, WITHIN_S)
        committed = set((await program("orders")).split())
        await until(lambda: committed <= set(whole_lines(ledger)), WITHIN_S)
    assert committed == set(whole_lines(ledger))
