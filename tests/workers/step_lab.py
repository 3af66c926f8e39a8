"""A cluster in virtual time whose workers run one handler, and a ledger of its steps."""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from functools import wraps

import restate

from restate_node.runtime.simulated.hosts import current_incarnation
from tests.waiting import until
from tests.workers.worker_world import WorkerWorld, run

ONCE = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")


class StepLab:
    def __init__(self, world: WorkerWorld) -> None:
        self.world = world
        self.events: list[str] = []
        self.starts = Counter()
        self.workers = {}
        self.worker_of = {}
        """The worker that has last begun each step."""

    async def open(self, handler, *nodes: tuple[str, ...], size=1, **options) -> None:
        """Start the cluster, and one worker for each list of nodes. It serves `Job/KEY/run`."""
        job = restate.VirtualObject("Job", **options)
        job.handler("run")(handler)
        self._app = restate.app([job])
        await self.world.cluster(size)
        self.caller = await self.world.connect(None)
        for names in nodes or ((), ()):
            await self.add_worker(*names)

    async def add_worker(self, *nodes: str, **options):
        worker = await self.world.connect(self._app, *nodes, **options)
        self.workers[worker.life] = worker
        return worker

    def step(self, ctx, name: str, seconds: float, *, failures: int = 0):
        async def work() -> str:
            self.starts[name] += 1
            self.worker_of[name] = current_incarnation.get()
            try:
                await asyncio.sleep(seconds)
            except asyncio.CancelledError:
                await asyncio.sleep(0.3)
                self.events.append(f"{name} cancelled")
                raise
            if self.starts[name] <= failures:
                raise ConnectionError("try again")
            self.events.append(f"{name} ended")
            return name

        return ctx.run_typed("step", work)

    def call(self, key="k"):
        return self.caller.run(self.caller.node.request("POST", f"/Job/{key}/run"))

    async def send(self, key="k") -> str:
        sent = await self.caller.run(self.caller.node.request("POST", f"/Job/{key}/run/send"))
        return sent["invocationId"]

    async def operate(self, invocation: str, action: str) -> None:
        await self.caller.run(
            self.caller.node.admin("PATCH", f"/invocations/{invocation}/{action}")
        )

    async def begun(self, count: int = 1) -> None:
        await until(lambda: len(self.starts) >= count)

    async def all_forgotten(self) -> None:
        """Wait until no living worker keeps a step or a result."""
        runners = [one.link._attempts.runner for one in self.workers.values() if one.life.alive]
        await until(lambda: not any(runner.executions for runner in runners), 10)


def in_lab(test):
    """Run a test whose first argument is a `StepLab`."""

    @wraps(test)
    def run_test(**arguments) -> None:
        async def story(world: WorkerWorld) -> None:
            async with asyncio.timeout(5000):
                await test(lab := StepLab(world), **arguments)
                await lab.all_forgotten()

        run(story)

    del run_test.__wrapped__
    _, *fixtures = inspect.signature(test).parameters.values()
    run_test.__signature__ = inspect.Signature(fixtures)
    return run_test
