"""Plays `deploy_situations` on a whole node, in virtual time."""

from __future__ import annotations

import asyncio
from collections import defaultdict

import pytest
import restate

from restate_node import Tasks
from restate_node.client.host.long_steps import LongSteps
from restate_node.protocol.versions import rollback
from tests.workers import test_tunnels
from tests.workers.deploy_situations import SITUATIONS, Outcome, Situation
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run

pytestmark = pytest.mark.medium
SETTLE_S = 150
MOVE_AFTER_S = 30
CALL_PAUSE_S = 4
SLACK_S = 5


@pytest.fixture(autouse=True)
def short_settling(monkeypatch) -> None:
    monkeypatch.setattr(rollback, "SETTLE_S", SETTLE_S)


class Site:
    """A node, the workers of the application, and a caller of its object. A step is a method."""

    def __init__(self, world: WorkerWorld, caller: WorkerProcess) -> None:
        self.world, self.caller = world, caller
        self.workers = defaultdict[str, list[WorkerProcess]](list)
        self.served: list[tuple[float, str]] = []
        self.v2_ended_s = 0.0
        self._is_busy = self._is_up = True
        self._tasks = [asyncio.ensure_future(self._keep_calling())]

    async def play(self, steps: str) -> None:
        for step in steps.replace("a day", str(2 * SETTLE_S)).split("; "):
            verb, *words = step.split()
            await getattr(self, verb)(*(int(one) if one.isdigit() else one for one in words))

    async def start(self, name: str, count: int = 1) -> None:
        for _ in range(count):
            worker = await self.world.connect(self._code(name), "node-1", version=name[:2])
            self.workers[name].append(worker)

    async def stop(self, name: str, count: int = 1) -> None:
        for _ in range(count):
            await self._ending(name).stop()

    async def kill(self, name: str) -> None:
        self._ending(name).kill()

    async def drain(self, name: str, seconds: int) -> None:
        await self._post("/Jobs/export/send", {"seconds": seconds})
        await asyncio.sleep(1)
        LongSteps.timeout_s = 3600  # As in `restate-node worker`. The end of the stop resets it.
        self._tasks.append(asyncio.ensure_future(self._ending(name).stop()))

    async def cut(self, name: str) -> None:
        self.world.network.cut(self.workers[name][-1].life.host, "node-1")

    async def heal(self) -> None:
        self.world.network.heal()

    async def pause(self, _: str) -> None:
        await self._post("/Orders/place/send")
        await asyncio.sleep(1)

    async def use(self, version: str) -> None:
        self.v2_ended_s = self.world.loop.time()
        await self._admin("POST", "/workers/use", {"application": "shop", "version": version})

    async def outage(self, seconds: int) -> None:
        self._is_up = False
        self.world.kill("node-1")
        await asyncio.sleep(seconds)
        await self.world.restart("node-1")
        self._is_up = True

    async def quiet(self) -> None:
        self._is_busy = False

    async def busy(self) -> None:
        self._is_busy = True

    async def wait(self, seconds: int) -> None:
        await asyncio.sleep(seconds)

    async def has_schedule(self) -> bool:
        return bool((await self._admin("GET", "/schedules"))["schedules"])

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for worker in (one for some in self.workers.values() for one in some):
            worker.kill()

    def _ending(self, name: str) -> WorkerProcess:
        if name == "v2":
            self.v2_ended_s = self.world.loop.time()
        return self.workers[name].pop(0)

    def _post(self, path: str, body: object = None):
        return self.caller.run(self.caller.node.request("POST", path, body))

    def _admin(self, *request):
        return self.caller.run(self.caller.node.admin(*request))

    async def _keep_calling(self) -> None:
        while True:
            await asyncio.sleep(CALL_PAUSE_S)
            if self._is_busy and self._is_up and self.workers:
                await asyncio.gather(self._post("/Account/ada/deposit"), return_exceptions=True)

    def _code(self, name: str):
        version, _, program = name.partition(":")
        account, orders = restate.VirtualObject("Account"), restate.Service("Orders")
        reports, jobs = restate.Service("Reports"), Tasks("Jobs")

        async def nothing() -> None: ...

        @account.handler()
        async def deposit(ctx) -> None:
            ctx.set("writer", version)
            self.served.append((self.world.loop.time(), version))

        @orders.handler()
        async def place(ctx) -> None:
            await ctx.run_typed(f"step of {version}", nothing)
            await ctx.awakeable()[1]

        @reports.handler()
        async def make(ctx) -> None: ...

        @jobs.task(cron="0 3 1 1 *" if version == "v2" else None)
        async def export(seconds: float = 0) -> None:
            await asyncio.sleep(seconds)

        return restate.app([reports] if program else [account, orders, jobs.service])


async def check_v2_returns(site: Site, outcome: Outcome) -> None:
    await asyncio.sleep(CALL_PAUSE_S + SLACK_S)
    versions = [version for _, version in site.served]
    assert ("v1" in versions[versions.index("v2") :]) == (outcome is Outcome.MISTAKEN)
    assert site.served[-1] > (site.world.loop.time() - CALL_PAUSE_S - 1,) and versions[-1] == "v2"
    assert await site.has_schedule()


async def check_v1_takes_over(site: Site, outcome: Outcome, is_by_command: bool) -> None:
    wait_s = {Outcome.AT_ONCE: 0, Outcome.AFTER_30_S: MOVE_AFTER_S}.get(outcome, SETTLE_S)
    schedule_s = wait_s if is_by_command or outcome is Outcome.AFTER_30_S else SETTLE_S
    began_s = site.v2_ended_s

    async def until(seconds: float) -> None:
        await asyncio.sleep(began_s + seconds - site.world.loop.time())

    if site.world.loop.time() < began_s + schedule_s - SLACK_S:
        await until(schedule_s - SLACK_S)
        assert await site.has_schedule()
    await until(schedule_s + 2 * SLACK_S)
    assert not await site.has_schedule()
    if outcome is Outcome.BY_COMMAND:
        await until(3 * SETTLE_S)
        assert site.served[-1][1] == "v2"
        await site.use("v1")
        began_s, wait_s = site.v2_ended_s, 0
        await until(SLACK_S)
    first_s = min(at_s for at_s, version in site.served if version == "v1" and at_s > began_s)
    assert wait_s <= first_s - began_s < wait_s + 2 * SLACK_S
    assert site.served[-1][1] == "v1"


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda one: one.name)
def test_who_gets_objects_and_schedules(situation: Situation) -> None:
    """Goal: the stated version, after the stated wait. How: the steps of the situation."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(1, default_num_partitions=1)
        site = Site(world, await world.connect(None))
        await site.play(situation.steps)
        if situation.outcome in (Outcome.V2_KEEPS, Outcome.MISTAKEN):
            await check_v2_returns(site, situation.outcome)
        else:
            await check_v1_takes_over(site, situation.outcome, "use v1" in situation.steps)
        await site.close()

    run(story)


def test_an_undo_of_tunnels(monkeypatch) -> None:
    """Goal: v1 gets the object after `move-after`. How: a rolling update, and its undo."""
    manifest = test_tunnels.MANIFEST.replace(b'"SERVICE"', b'"VIRTUAL_OBJECT"')
    monkeypatch.setattr(test_tunnels, "MANIFEST", manifest)

    async def story(world: WorkerWorld, tunnels) -> None:
        pool = world.nodes["node-1"].workers

        async def start(version: str) -> test_tunnels.ScriptedWorker:
            worker = test_tunnels.ScriptedWorker(tunnels, **{"tunnel-name": f"shop-{version}"})
            await asyncio.sleep(1)
            return worker

        def route() -> str:
            return world.nodes["node-1"].cache.schema.value.latest_deployment("Shop").uri

        old, new = await start("v1"), await start("v2")
        await pool.take(route(), "Shop")
        old.tunnel.connection_lost(None)
        await asyncio.sleep(60)
        await start("v1")
        new.tunnel.connection_lost(None)
        await asyncio.sleep(MOVE_AFTER_S - 2)
        assert route() == "connect://shop-v2"
        await asyncio.sleep(4)
        assert route() == "connect://shop-v1"

    test_tunnels.with_tunnels(story, timeout_s=SETTLE_S)
