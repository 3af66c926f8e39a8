"""A cluster of the fixture whose leaders move while steps run, with a ledger of those steps."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import count
from random import Random

import restate

import restate_node
from restate_node import testing
from restate_node.protocol.controller.election import STRAGGLERS_S
from restate_node.protocol.invocation.handover import DeferralOutcome
from restate_node.types.monitoring import metrics
from restate_node.types.options.node import NodeOptions
from tests.node.counting_cluster import run_for
from tests.tools.ctl.pairs.terminal import Run, Terminal
from tests.waiting import until

TWICE = restate.InvocationRetryPolicy(max_attempts=2, on_max_attempts="kill")
ONCE = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")


def now_s() -> float:
    return asyncio.get_running_loop().time()


class Ledger:
    """When each step has begun, and when a step was cut off."""

    def __init__(self) -> None:
        self.starts: dict[str, list[float]] = defaultdict(list)
        self.cuts: dict[str, float] = {}

    async def step(self, name: str, seconds: float) -> str:
        self.starts[name].append(now_s())
        end_s = now_s() + seconds
        try:
            while (left_s := end_s - now_s()) > 1e-6:  # noqa: ASYNC110
                await asyncio.sleep(min(left_s, 0.5))  # The fixture would skip a long sleep.
        except asyncio.CancelledError:
            self.cuts.setdefault(name, now_s())
            raise
        return name

    def repeated(self) -> list[str]:
        return [name for name, starts in self.starts.items() if len(starts) > 1]


def shop(ledger: Ledger, rng: Random) -> restate.VirtualObject:
    service = restate.VirtualObject("Shop")
    briefly = {"inactivity_timeout": timedelta(seconds=6), "abort_timeout": timedelta(seconds=2)}

    def step(ctx, seconds, name=None):
        return ctx.run_typed("step", ledger.step, name=name or ctx.key(), seconds=seconds)

    @service.handler()
    async def one(ctx: restate.ObjectContext, seconds: float) -> str:
        return await step(ctx, seconds)

    @service.handler(invocation_retry_policy=TWICE, **briefly)
    async def limited(ctx: restate.ObjectContext, seconds: float) -> str:
        return await step(ctx, seconds)

    @service.handler(invocation_retry_policy=ONCE)
    async def single(ctx: restate.ObjectContext, seconds: float) -> str:
        return await step(ctx, seconds)

    @service.handler()
    async def add(ctx: restate.ObjectContext, number: int) -> int:
        ctx.set("sum", total := (await ctx.get("sum") or 0) + number)
        return total

    @service.handler()
    async def chain(ctx: restate.ObjectContext, durations: list[float]) -> int:
        """Returns the number of steps, if each command has counted once."""
        for number, seconds in enumerate(durations):
            ctx.object_send(add, f"sum of {ctx.key()}", 1)
            await step(ctx, seconds, f"{ctx.key()}/{number}")
        return await ctx.object_call(add, f"sum of {ctx.key()}", 0)

    @service.handler()
    async def parallel(ctx: restate.ObjectContext, width: int) -> int:
        steps = [step(ctx, 2 + number / 1000, str(number)) for number in range(width)]
        await restate.gather(*steps)
        return len({await one for one in steps})

    @service.handler()
    async def races(ctx: restate.ObjectContext) -> str:
        first = await restate.select(step=step(ctx, 30), timer=ctx.sleep(timedelta(seconds=3)))
        return first[0]

    @service.handler()
    async def waits(ctx: restate.ObjectContext) -> None:
        await step(ctx, 0)
        await ctx.sleep(timedelta(hours=1))

    return with_special_steps(with_races(service, ledger), ledger, rng)


def with_races(service: restate.VirtualObject, ledger: Ledger) -> restate.VirtualObject:
    async def work(name: str, seconds: float, fails: bool) -> None:
        await ledger.step(name, seconds)
        if fails:
            raise RuntimeError("too slow")

    def step(ctx, name, seconds, fails=False):
        return ctx.run_typed(name, partial(work, name, seconds, fails))

    @service.handler(invocation_retry_policy=ONCE)
    async def hedges(ctx: restate.ObjectContext, fast_s: float) -> str:
        slow = step(ctx, "slow", 5, fails=True)
        return (await restate.select(slow=slow, fast=step(ctx, "fast", fast_s)))[0]

    @service.handler(invocation_retry_policy=ONCE)
    async def times_out(ctx: restate.ObjectContext) -> str:
        timer = ctx.sleep(timedelta(seconds=2))
        return (await restate.select(slow=step(ctx, "slow", 5, fails=True), timer=timer))[0]

    @service.handler()
    async def pipeline(ctx: restate.ObjectContext) -> None:
        numbers = count()
        async for done in restate.as_completed(step(ctx, "a", 0), step(ctx, "b", 5)):
            await done
            await step(ctx, f"mail {next(numbers)}", 2)

    @service.handler()
    async def in_turn(ctx: restate.ObjectContext) -> None:
        """Its second step has a command from the start, but begins only when it is awaited."""
        first, second = step(ctx, "a", 2), step(ctx, "b", 2)
        await first
        await second

    return service


def with_special_steps(service: restate.VirtualObject, ledger: Ledger, rng: Random):
    @service.handler()
    async def large(ctx: restate.ObjectContext, size_bytes: int) -> int:
        async def fill() -> str:
            await ledger.step(ctx.key(), 2)
            return rng.randbytes(size_bytes // 2).hex()

        return len(await ctx.run_typed("fill", fill))

    @service.handler(invocation_retry_policy=TWICE)
    async def fails(ctx: restate.ObjectContext) -> None:
        async def fail() -> None:
            await ledger.step(ctx.key(), 2)
            raise RuntimeError("declined")

        await ctx.run_typed("fail", fail)

    @service.handler()
    async def fails_once(ctx: restate.ObjectContext) -> None:
        async def fail() -> None:
            await ledger.step(ctx.key(), 2)
            if not ledger.repeated():
                raise ConnectionError("refused")

        await ctx.run_typed("fail", fail, restate.RunOptions(max_attempts=1))

    @service.handler()
    async def writes(ctx: restate.ObjectContext, when: str) -> str:
        async def write(text: str, seconds: float) -> str:
            async with restate_node.stream(ctx, "answer") as out:
                if when != "late":
                    await out.write(text)
                await ledger.step(f"{ctx.key()}/{text}", seconds)
                for number in range(20):
                    await out.write(f" {number}")
                    await asyncio.sleep(seconds / 30)
            return text

        once = restate.RunOptions(max_attempts=1)
        if when != "before":
            return await ctx.run_typed("write", write, once, text="words", seconds=3)
        await ctx.run_typed("write", write, once, text="first", seconds=0)
        return await ctx.run_typed("step", ledger.step, name=ctx.key(), seconds=3)

    return service


class MovingCluster:
    """The fixture's cluster, with an operator. The keys of `Shop` name the steps."""

    def __init__(self, cluster: testing.Cluster, ledger: Ledger, terminal: Terminal) -> None:
        self.cluster, self.ledger, self._terminal = cluster, ledger, terminal

    def node(self, name: str):
        return self.cluster._machines.find(name).node

    def id_of(self, name: str) -> str:
        return f"N{self.node(name).cache.me.id}"

    @property
    def leader(self) -> str | None:
        return self.cluster._machines.leader_of(0)

    @property
    def follower(self) -> str:
        names = (name for name in self.cluster.running if name != self.leader)
        return next(name for name in names if self.node(name).partitions.is_assigned(0))

    @property
    def invoker(self):
        return self.node(self.leader).partitions.processor(0).work.invoker

    async def begin(self, target: str, *argument: object) -> testing.Invocation:
        """Send a call to `Shop`, and wait until a further step has begun."""
        before = len(self.ledger.starts)
        call = await self.cluster.send(f"Shop/{target}", *argument)
        await until(lambda: len(self.ledger.starts) > before)
        await asyncio.sleep(0.1)
        return call

    async def ctl(self, line: str) -> None:
        run = await self._terminal.execute(Run(line))
        assert run.error is None, run.error

    async def move(self) -> str:
        """Pin the first partition to its other replica. Returns the former leader."""
        former, successor = self.leader, self.follower
        await self.ctl(f"partitions leadership pin 0 --node {self.id_of(successor)}")
        await until(lambda: self.leader == successor)
        await asyncio.sleep(0.1)
        return former

    def outcomes(self) -> dict[str, int]:
        """The metric of deferred invocations, over the running nodes."""
        found = Counter[str]()
        for name in self.cluster.running:
            counts = self.node(name).ports.meters.counts
            for outcome in DeferralOutcome:
                found[outcome.value] += counts[metrics.DEFERRED_INVOCATIONS, outcome.value]
        return dict(+found)

    async def check_nothing_is_left(self) -> None:
        await run_for(0.5)
        for name in self.cluster.running:
            node = self.node(name)
            context = node.partitions._context
            left = node.memory.taken_bytes, context.services.slots.shares.taken
            assert left == (0, 0) and not context.former_terms, name


def run(scenario, *, nodes=3, partitions=1, seed=1, **options) -> None:
    async def main() -> None:
        ledger = Ledger()
        application = restate.app([shop(ledger, Random(seed))])
        changed = replace(NodeOptions(), **options)
        async with testing.cluster(
            application, nodes=nodes, partitions=partitions, options=changed
        ) as cluster:
            terminal = Terminal(cluster._machines)
            with terminal.installed():
                await until(lambda: nodes == 1 or cluster._machines.survives_any_kill)
                await run_for(STRAGGLERS_S)  # Until then, a new controller may decide nothing.
                await scenario(MovingCluster(cluster, ledger, terminal))

    testing.run(main, seed=seed)
