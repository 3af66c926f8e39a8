"""The shop of `examples/` under uvicorn: with kills, with reloads, and on its way to a cluster."""

from __future__ import annotations

import asyncio
import os
import random
import re
import shutil
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from tests.embedding.embedded_nodes import ROOT, end_node, fetch, node_has_ended, running
from tests.manual.pages import pastes, perform, section, terminal, with_ports
from tests.ports import free_ports
from tests.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.slow]

WORKERS, KILLS, CLIENTS = 4, 20, 8
ORDERS_OF_AN_ITEM, IN_STOCK = 5, 10
WITHIN_S = 180.0
STARTED = "Application startup complete"
DELIVERY = {"name": "delivery", "every": "1s", "target": "Stock/lamp/take", "body": -1}


@dataclass(frozen=True, slots=True)
class Shop:
    """A copy of the example, and the ports of its web API and its page."""

    directory: Path
    port: int
    page: int

    @property
    def data(self) -> Path:
        return self.directory / "restate-data"

    def printed(self) -> str:
        return (self.directory / "web.log").read_text()

    @asynccontextmanager
    async def served(self, *flags: str) -> AsyncIterator[asyncio.subprocess.Process]:
        command = ("-m", "uvicorn", "web:api", f"--port={self.port}", "--no-access-log", *flags)
        variables = {**os.environ, "PAGE_PORT": str(self.page)}
        with (self.directory / "web.log").open("a") as log:
            async with running(*command, cwd=self.directory, env=variables, stdout=log) as uvicorn:
                yield uvicorn

    async def has_started(self, count: int) -> None:
        await until(lambda: self.printed().count(STARTED) >= count, WITHIN_S)

    async def order(self, number: str, item: str, cents: int) -> None:
        """Repeats the request until it is accepted, as the client of a shop does."""
        order = {"item": item, "count": 1, "cents": cents, "card": "good"}
        await until(lambda: fetch(self.port, "PUT", f"/orders/{number}", order), WITHIN_S)

    async def reaches(self, number: str, status: str) -> None:
        async def has_it() -> bool:
            return await fetch(self.port, "GET", f"/orders/{number}") == status

        await until(has_it, WITHIN_S)

    def nodes(self) -> list[psutil.Process]:
        home = str(self.data / "embedded")
        processes = psutil.process_iter(["cmdline"])
        return [each for each in processes if home in (each.info["cmdline"] or ())]


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    made = Shop(tmp_path / "shop", *free_ports(2))
    shutil.copytree(ROOT / "examples/shop", made.directory, ignore=lambda *_: ["restate-data"])
    yield made
    await end_node(made.data)


def price(number: int) -> int:
    """In cents. It shows which order was charged, and needs no approval."""
    return number % 10_000 + 1


async def kill_under_load(shop: Shop) -> int:
    """Kill a worker, the node, or both, in turn. Returns the number of small orders."""
    count, is_over, rng = 0, False, random.Random(47)

    async def keep_ordering() -> None:
        nonlocal count
        while not is_over:
            number, count = count, count + 1
            await shop.order(
                f"small-{number}", f"item-{number // ORDERS_OF_AN_ITEM}", price(number)
            )
            await shop.reaches(f"small-{number}", "paid")

    async with asyncio.TaskGroup() as group:
        for _ in range(CLIENTS):
            group.create_task(keep_ordering())
        starts, dead = WORKERS, set[str]()
        for turn in range(KILLS):
            await shop.has_started(starts)
            await until(lambda goal=count + 2 * CLIENTS: count >= goal, WITHIN_S)
            if turn % 3 != 0:
                (node,) = shop.nodes()
                node.kill()
            if turn % 3 != 1:
                workers = set(re.findall(r"Started server process \[(\d+)", shop.printed())) - dead
                dead.add(worker := rng.choice(sorted(workers)))
                os.kill(int(worker), signal.SIGKILL)
                starts += 1
        is_over = True
    return count


async def test_the_shop_survives_kills_and_grows(shop: Shop) -> None:
    """Goal: nothing is lost or doubled, and the directory becomes a cluster. How: four workers
    and twenty kills; then count stock and payments. Paste the manual's walk, which approves an
    order that has waited all the time. A schedule of the embedded node must go on, too.
    """
    async with shop.served(f"--workers={WORKERS}", "--timeout-worker-healthcheck=20") as uvicorn:
        await shop.order("4711", "sofa", 90_000)
        count = await kill_under_load(shop)
        query = "select value_utf8 from state where service_name = 'Stock'"
        rows = (await fetch(shop.page, "POST", "/query", {"query": query}))["rows"]
        assert sum(IN_STOCK - int(row["value_utf8"]) for row in rows) == count + 1
        await shop.reaches("4711", "waits for approval")
        assert await fetch(shop.page, "POST", "/schedules", DELIVERY)
        uvicorn.terminate()
        await node_has_ended(shop.data)
    # A step may run again after a kill, but then with the same payment id.
    payments = set(re.findall(r"payment (\S+): charged (\d+) cents", shop.printed()))
    assert sorted(int(cents) for _, cents in payments) == sorted(map(price, range(count)))

    named = ["8000", *(f"1{kind}00{node}" for kind in "1234" for node in "123")]
    ports = dict(zip(named, free_ports(len(named)), strict=True))
    walk = section(
        (ROOT / "docs/building/embedded.md").read_text("utf-8"), "Growing into a cluster"
    )
    with terminal(shop.directory) as shell:
        shell.paste(f". {sys.prefix}/bin/activate")
        for paste in pastes(with_ports(walk, ports)):
            perform(shell, paste)

        async def lamps() -> int:
            found = {"query": f"{query} and service_key = 'lamp'"}
            rows = (await fetch(ports["12003"], "POST", "/query", found))["rows"]
            return int(rows[0]["value_utf8"]) if rows else IN_STOCK

        async def has_more(before: int = await lamps()) -> bool:
            return await lamps() > before

        await until(has_more, WITHIN_S)
    (shop.directory / "web.py.old").replace(shop.directory / "web.py")
    async with shop.served() as uvicorn:
        assert await asyncio.wait_for(uvicorn.wait(), WITHIN_S) != 0
    assert "has grown into a cluster (embedded, second, third)" in shop.printed()


async def test_a_reload_and_ctrl_c(shop: Shop) -> None:
    """Goal: a waiting order continues on the saved code, and Ctrl-C leaves nothing behind. How:
    change its last status, and then signal the process group, as a terminal does.
    """
    source = shop.directory / "orders.py"
    async with shop.served("--reload") as uvicorn:
        await shop.order("large", "sofa", 90_000)
        await shop.reaches("large", "waits for approval")
        source.write_text(source.read_text().replace('"paid"', '"settled"'))
        await shop.has_started(2)
        assert await fetch(shop.port, "POST", "/orders/large/approve")
        await shop.reaches("large", "settled")
        os.killpg(uvicorn.pid, signal.SIGINT)
        assert await asyncio.wait_for(uvicorn.wait(), WITHIN_S) == 0
        await node_has_ended(shop.data)
    assert "Traceback" not in shop.printed() and "attempt failed" not in shop.printed()
