"""Three nodes and six workers go through releases and faults. `test_walled_workers` runs this
program in new namespaces, and all its processes end with it.

    v1 ─ faults ─▶ v2, which fits ─▶ v3, which breaks ─▶ back to v2 ─▶ v4 ─▶ v3 helps out

A quote that waits for its offer fits all releases. One that waits for its approval fits either only
v3, or only the others.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from time import monotonic
from typing import Any

import restate

import restate_node
from restate_node.client.connection.cluster_dialer import ClusterDialer
from restate_node.embedding import EmbeddingError
from tests.access.guarded_node import entry, token, write_tokens
from tests.process.node_processes import WITH_SECRET
from tests.workers.walled_machines import Machine, build_bridge

PORT = 9072
WITHIN_S = 120.0
POLL_S = 0.3
CLIENTS = 4
ORDER_PAUSE_S = 0.2
QUOTES = 3
NODE = """
node-name = "{name}"
advertised-host = "{address}"
auto-provision = {founds}
default-num-partitions = 4
default-replication = 2
metadata-client.addresses = {peers}
workers.bind-port = {port}
workers.move-after = "4s"
{tokens}
"""
TOKENS = entry("shop", "serve", application="shop"), entry("operator", "admin")


class Site:
    """The machines, and what an operator and the clients do."""

    node: Any
    """The block of a process that only calls."""

    def __init__(self, directory: Path) -> None:
        build_bridge()
        self.nodes = [Machine(directory, f"node{n}", 10 + n) for n in range(3)]
        self.workers = [Machine(directory, f"worker{n}", 20 + n) for n in range(6)]
        self.addresses = [f"http://{one.address}:{PORT}" for one in self.nodes]
        self.answered: list[str] = []
        self.unanswered: list[str] = []
        self.is_busy = True
        self._numbers, self._began_s = count(), monotonic()
        shutil.copy(Path(__file__).with_name("walled_shop.py"), directory / "shop.py")
        peers = json.dumps([f"http://{one.address}:5122/" for one in self.nodes])
        same = {"peers": peers, "port": PORT, "tokens": write_tokens(directory, TOKENS)}
        for one in self.nodes:
            founds = json.dumps(one is self.nodes[0])
            text = NODE.format(name=one.name, address=one.address, founds=founds, **same)
            (directory / f"{one.name}.toml").write_text(text)
        for one in self.workers:
            one.only_dial(PORT)

    async def until(self, what: str, probe: Callable[[], Awaitable[Any]], expected: Any) -> None:
        """Requests may fail while a node is away."""
        deadline_s, seen = monotonic() + WITHIN_S, None
        while seen != expected:
            assert monotonic() < deadline_s, f"{what}: {seen}, not {expected}"
            await asyncio.sleep(POLL_S)
            with suppress(restate.HttpError, EmbeddingError, TimeoutError):
                seen = await asyncio.wait_for(probe(), WITHIN_S / 4)
        print(f"{monotonic() - self._began_s:5.1f} s, {len(self.answered)} orders: {what}")

    # ------------------------------------------------------------ processes

    def start_node(self, machine: Machine) -> None:
        machine.start(["restate-node", "--config", f"{machine.name}.toml"], WITH_SECRET)

    def start_worker(self, machine: Machine, release: str) -> None:
        flags = ["--connect", ",".join(self.addresses), "--version", release, "--concurrency", "4"]
        variables = {"RELEASE": release, "RESTATE_AUTH_TOKEN": token("shop")}
        machine.start(["restate-node", "worker", "shop:app", *flags], variables)

    async def replace(self, machines: Sequence[Machine], release: str, **counts: int) -> None:
        """Stop their workers in order, start others, and wait for so many of each release."""
        for one in machines:
            assert not one.listens()
            one.process.terminate()
        for one in machines:
            assert await asyncio.to_thread(one.process.wait, WITHIN_S) == 0, one.name
            self.start_worker(one, release)
        await self.has_workers(**counts)

    async def has_workers(self, **counts: int) -> None:
        async def listed() -> Counter[str]:
            workers = (await self.node.admin("GET", "/workers"))["workers"]
            return Counter(one["version"] for one in workers)

        await self.until(f"the workers are {counts}", listed, counts)

    async def has_versions(self, *expected: str) -> None:
        async def listed() -> set[str]:
            return {
                one["version"] for one in (await self.node.admin("GET", "/workers"))["versions"]
            }

        await self.until(f"the versions are {expected}", listed, set(expected))

    async def has_healed(self) -> None:
        """All nodes are ready, and all of them vote."""

        async def answers() -> bool:
            wait = ["--address", f"http://{self.nodes[0].address}:5122/", "status"]
            ctl = str(Path(sys.executable).with_name("restatectl"))
            asked = await asyncio.create_subprocess_exec(
                ctl, *wait, env=WITH_SECRET, stdout=-1, stderr=-1
            )
            return (await asked.communicate())[0].count(b"Member") == len(self.nodes)

        await self.until("all nodes take part", answers, True)

    # ------------------------------------------------------------ clients

    async def keep_ordering(self) -> None:
        """No idempotency key, and no retry. After a 503 the order may or may not exist."""
        while self.is_busy:
            name = f"order-{next(self._numbers)}"
            try:
                assert await self.node.request("POST", "/Orders/place", name) == name
                self.answered.append(name)
            except restate.HttpError as error:
                assert error.status_code == 503, error.body
                self.unanswered.append(name)
            await asyncio.sleep(ORDER_PAUSE_S)

    async def works(self) -> None:
        async def has_more(goal: int = len(self.answered) + 2 * CLIENTS) -> bool:
            return len(self.answered) >= goal

        await self.until("orders go on", has_more, True)

    async def open_quotes(self, waiting_for: str) -> set[str]:
        keys = {f"quote-{next(self._numbers)}" for _ in range(QUOTES)}

        async def advance(key: str) -> str:
            await self.node.request("POST", f"/Quote/{key}/run/send")
            if waiting_for == "approval":
                await self.node.request("POST", f"/Quote/{key}/give", "offer")
            return await self.node.request("POST", f"/Quote/{key}/waits_for")

        what, expected = f"quotes wait for their {waiting_for}", [waiting_for] * QUOTES
        await self.until(what, lambda: asyncio.gather(*map(advance, keys)), expected)
        return keys

    async def finish(self, keys: set[str], release: str) -> None:
        async def finish_one(key: str) -> str:
            for promise in ("offer", "approval"):
                await self.node.request("POST", f"/Quote/{key}/give", promise)
            return await self.node.request("GET", f"/restate/workflow/Quote/{key}/attach")

        what, expected = f"quotes end on {release}", [release] * len(keys)
        await self.until(what, lambda: asyncio.gather(*map(finish_one, keys)), expected)
        self.answered += keys

    async def has_paused(self, keys: set[str]) -> None:
        async def paused() -> set[str]:
            return {one.key or one.id for one in await self.node.invocations(status="paused")}

        await self.until(f"{len(keys)} misfits are paused", paused, keys)

    async def check_ledger(self) -> None:
        await asyncio.wait_for(self.node.idle(), WITHIN_S)
        pages = [await self.node.request("POST", f"/Ledger/{digit}/names") for digit in range(10)]
        booked = Counter(name for page in pages for name in page)
        assert [name for name, times in booked.items() if times > 1] == [], "doubled"
        assert booked.keys() - set(self.unanswered) == set(self.answered), "lost, or invented"
        print(f"{len(booked)} bookings, {len(self.unanswered)} orders got 503")


async def survive_faults(site: Site) -> None:
    """One worker is killed, one vanishes, and the founder is killed."""
    killed, silent, founder = *site.workers[:2], site.nodes[0]
    silent.unplug()
    killed.kill()
    founder.kill()
    await site.has_workers(v1=4)
    await site.works()
    site.start_node(founder)
    site.start_worker(killed, "v1")
    silent.plug_in()
    await site.has_workers(v1=6)
    await site.has_healed()


async def release_and_go_back(site: Site) -> None:
    nodes, first, second = site.nodes, site.workers[:3], site.workers[3:]
    early, late = await site.open_quotes("offer"), await site.open_quotes("approval")
    await survive_faults(site)

    nodes[0].cut_from(nodes[1])
    await site.replace(first, "v2", v1=3, v2=3)
    await site.replace(second, "v2", v2=6)
    await site.has_versions("v2")
    await site.has_paused(set())
    nodes[0].rejoin(nodes[1])
    late |= await site.open_quotes("approval")

    await site.replace(first, "v3", v2=3, v3=3)
    await site.replace(second, "v3", v3=6)
    nodes[1].kill()  # The keeper needs its partitions now, or dies with it.
    first[0].kill()
    site.start_worker(first[0], "v3")
    await site.has_paused(late)
    site.start_node(nodes[1])
    await site.finish(early, "v3")
    early, broken = await site.open_quotes("offer"), await site.open_quotes("approval")
    await site.has_paused(late)
    await site.has_healed()

    await site.replace(first, "v2", v2=3, v3=3)
    await site.node.admin("POST", "/workers/use", {"application": "shop", "version": "v2"})
    await site.has_paused(set())
    await site.replace(second, "v2", v2=6)
    await site.has_paused(broken)

    nodes[2].unplug()
    await site.has_workers(v2=6)
    await site.works()
    await site.replace(first, "v4", v2=3, v4=3)
    nodes[2].plug_in()
    await site.replace(second, "v4", v4=6)
    await site.has_versions("v3", "v4")
    await site.finish(early | late, "v4")
    await site.has_paused(broken)

    await site.replace(first[:1], "v3", v3=1, v4=5)
    await site.finish(broken, "v3")
    await site.has_paused(set())


async def main(directory: Path) -> None:
    site = Site(directory)
    for one in site.nodes:
        site.start_node(one)
    for one in site.workers:
        site.start_worker(one, "v1")
    ClusterDialer.connect_timeout_s = WITHIN_S
    async with restate_node.connect(None, site.addresses, token=token("operator")) as site.node:
        await site.has_workers(v1=6)
        await site.has_healed()
        async with asyncio.TaskGroup() as clients:
            for _ in range(CLIENTS):
                clients.create_task(site.keep_ordering())
            await release_and_go_back(site)
            site.is_busy = False
        await site.check_ledger()
    for one in site.nodes:
        assert "Traceback" not in one.log.read_text(), one.log


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
