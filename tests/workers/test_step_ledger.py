"""Real workers with default options, judged by a ledger of their steps."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from contextlib import asynccontextmanager, suppress
from itertools import count, cycle
from random import Random

import pytest

import restate_node
from restate_node.client.steps.threads import THREADS_MIN
from restate_node.types.workers.link import SILENT_S_MAX
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, end, guarded
from tests.process.released import unpack_release
from tests.waiting import until, whole_lines
from tests.workers import ledger_app
from tests.workers.ledger_app import read_ledger, repeated_steps

pytestmark = [pytest.mark.slow, pytest.mark.process]
WITHIN_S = 180


class Balancer:
    """A TCP proxy, which closes all connections at a reload."""

    def __init__(self, ports) -> None:
        self._ports = ports
        self._turns = cycle(ports)
        self._writers = []

    def reload(self) -> None:
        while self._writers:
            self._writers.pop().transport.abort()

    async def serve(self, reader, writer) -> None:
        self._writers.append(writer)
        for _ in self._ports:
            with suppress(OSError):
                inner_reader, inner = await asyncio.open_connection(HOST, next(self._turns))
                self._writers.append(inner)
                await asyncio.gather(self._copy(reader, inner), self._copy(inner_reader, writer))
                break
        writer.close()

    async def _copy(self, reader, writer) -> None:
        with suppress(OSError):
            while (data := await reader.read(65536)) and not writer.is_closing():
                writer.write(data)
        writer.close()


class LedgerSite:
    def __init__(self, home, size: int, release=None) -> None:
        self.home = home
        self.release = release
        """The earlier release that further workers run, and at first the nodes."""
        self.ledger = home / "ledger"
        self.ledger.touch()
        self.port, *ports = free_ports(size + 1)
        self.balancer = Balancer(ports)
        self.nodes = [
            NodeProcess(home, f"n{port}", tables=[f"workers.bind-port = {port}"]) for port in ports
        ]
        for node in self.nodes:
            node.release = release
            node.keys = [
                "default-num-partitions = 6",
                f"default-replication = {min(size, 2)}",
                f"auto-provision = {str(node is self.nodes[0]).lower()}",
                f"metadata-client.addresses = {[one.address for one in self.nodes]}",
            ]
        self.workers = []
        shutil.copy(ledger_app.__file__, home)

    def add_worker(self):
        command = [
            "restate-node",
            "worker",
            "ledger_app:app",
            "--connect",
            f"http://{HOST}:{self.port}",
        ]
        variables = os.environ | {"LEDGER": str(self.ledger)}
        if self.release:
            variables["PYTHONPATH"] = str(self.release)
        with (log := self.home / f"worker-{len(self.workers)}.log").open("w") as output:
            self.workers.append(
                subprocess.Popen(guarded(command), cwd=self.home, env=variables, stderr=output)
            )
        return until(lambda: "serving" in log.read_text(), WITHIN_S)

    async def send(self, key, steps) -> str:
        return (await self.client.request("POST", f"/Jobs/{key}/run/send", steps))["invocationId"]

    async def progress(self, steps: int) -> None:
        """Wait until so many further steps have begun."""
        goal = len(read_ledger(self.ledger)) + steps
        await until(lambda: len(read_ledger(self.ledger)) >= goal, WITHIN_S)

    @asynccontextmanager
    async def running(self, workers: int):
        server = await asyncio.start_server(self.balancer.serve, HOST, self.port)
        try:
            for node in [node.start() for node in self.nodes]:
                await asyncio.to_thread(node.wait_ready)
            for _ in range(workers):
                await self.add_worker()
            async with restate_node.connect(None, f"http://{HOST}:{self.port}") as self.client:
                yield self
                await asyncio.wait_for(self.client.idle(), WITHIN_S)
                assert {one.status for one in await self.client.invocations()} <= {
                    "completed",
                    "succeeded",
                }
        finally:
            for worker in self.workers:
                worker.kill()
                worker.wait()
            server.close()
            self.balancer.reload()
            await asyncio.to_thread(end, self.nodes)


async def test_no_step_runs_twice(tmp_path):
    """Goal: a step repeats only if it failed, or its process was killed. How: a mix of steps and
    cancellations, through proxy reloads, a rolling restart, and kills of nodes and of a worker.
    """
    rng, is_over = Random(1), False

    async def load(site) -> None:
        for key in count():
            kinds = rng.sample(["def", "async", "failing"], rng.randint(1, 3))
            invocation = await site.send(key, {kind: rng.choice([0, 1, 3, 8]) for kind in kinds})
            await asyncio.sleep(0.3)
            if key % 5 == 0:
                with suppress(Exception):  # Its node may be going down.
                    await site.client.cancel(invocation)
            if is_over:
                return

    async with LedgerSite(tmp_path, 3).running(3) as site, asyncio.TaskGroup() as group:
        group.create_task(load(site))
        for stop in (NodeProcess.terminate, NodeProcess.kill):
            for node in site.nodes:
                await site.progress(15)
                site.balancer.reload()
                await site.progress(15)
                await asyncio.to_thread(stop, node)
                await site.progress(10)
                await asyncio.to_thread(node.start().wait_ready)
        assert repeated_steps(site.ledger) == {}
        site.workers[0].kill()
        await site.progress(10)
        is_over = True
    assert repeated_steps(site.ledger, killed=[site.workers[0].pid]) == {}
    lines = whole_lines(site.ledger)
    undone = [
        (index, line.split("/")[0]) for index, line in enumerate(lines) if "/undo begin" in line
    ]
    late = [line for index, key in undone for line in lines[index:] if line.startswith(f"{key}/")]
    assert undone and all("/undo" in line for line in late)


async def test_nodes_and_workers_are_upgraded_under_load(tmp_path):
    """Goal: each accepted job succeeds, and afterwards a restart repeats no step. How: nodes and
    workers of the last release are replaced one by one, first the nodes.
    """
    sent = []
    is_over = False

    async def load(site) -> None:
        while not is_over:
            sent.append(await site.send(len(sent), {"def": 1, "async": 2}))
            await asyncio.sleep(0.2)

    async def restart_nodes(site) -> None:
        for node in site.nodes:
            await site.progress(30)
            assert (await asyncio.to_thread(node.terminate)).code == 0
            node.release = None
            await asyncio.to_thread(node.start().wait_ready)
        await site.progress(30)

    release = unpack_release(tmp_path / "release")
    (home := tmp_path / "site").mkdir()
    async with LedgerSite(home, 3, release).running(2) as site:
        async with asyncio.TaskGroup() as group:
            group.create_task(load(site))
            await restart_nodes(site)
            site.release = None
            for old in list(site.workers):
                await site.add_worker()
                old.terminate()
                assert await asyncio.to_thread(old.wait) == 0
            sent_before = len(sent)
            await restart_nodes(site)
            is_over = True
        for invocation in sent:
            await site.client.result(invocation, timeout_s=WITHIN_S)
    ended = {step for step, events in read_ledger(site.ledger).items() if "end" in dict(events)}
    assert ended == {f"{key}/{kind}" for key in range(len(sent)) for kind in ("def", "async")}
    assert all(int(step.split("/")[0]) <= sent_before for step in repeated_steps(site.ledger))


async def test_a_step_may_hold_the_gil(tmp_path):
    """Goal: it runs once, beside an idle worker. How: longer than a link may be silent."""
    async with LedgerSite(tmp_path, 1).running(2) as site:
        await site.send("solve", {"gil": SILENT_S_MAX + 8})
    assert [event for event, _ in read_ledger(site.ledger)["solve/gil"]] == ["begin", "end"]


async def test_a_later_worker_shares_the_backlog(tmp_path):
    """Goal: the first does not hoard it. How: start a second after all jobs are sent."""
    async with LedgerSite(tmp_path, 1).running(1) as site:
        await asyncio.gather(*(site.send(key, {"def": 2}) for key in range(12 * THREADS_MIN)))
        await site.add_worker()
    assert len({pid for events in read_ledger(site.ledger).values() for _, pid in events}) == 2
    assert repeated_steps(site.ledger) == {}
