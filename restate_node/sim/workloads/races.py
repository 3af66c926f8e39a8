"""Handlers that race a step against another step or a timer, during planned maintenance.

    Shift/judge ─ calls ─▶ Race/hedge     a fast step wins, and a slow one fails later
        ▲       └────────▶ Race/timeout   a timer wins, and a step hangs
        └─ sends the next Shift/judge for its key, until the maintenance ends

A race has one attempt, so the first failure that counts ends it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from restate_node.sim.history.invocations import HandlerReturned
from restate_node.sim.history.maintenance import RaceEnded, TimerWon
from restate_node.sim.workloads.fake_endpoint import Handler
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.world import World
from restate_node.types.execution.invocations import Success, partition_key_of_id
from restate_node.types.execution.journal import CompletionId, MessageType
from restate_node.wire.pb import service_protocol_pb2 as pb

KEYS: Final = tuple(f"{race} {number}" for race in ("hedge", "timeout") for number in range(3))
WINNER_SECONDS: Final = (0.02, 0.1, 0.3)
LOSER_SECONDS: Final = 1.1
HANG_SECONDS: Final = 6.0
WON: Final = b"won"


class Races:
    """The handlers of the races. Each key names its kind of race."""

    def __init__(self, world: World, is_over: Callable[[], bool]) -> None:
        self.running = set(KEYS)
        self.handlers: dict[str, Handler] = {
            "Shift/judge": self._judge,
            "Race/hedge": self._hedge,
            "Race/timeout": self._timeout,
        }
        self._world = world
        self._recorder = world.recorder
        self._rng = world.loop.streams.stream("races")
        self._is_over = is_over
        self._began: dict[str, float] = {}

    async def _judge(self, ctx: SdkContext) -> bytes:
        outcome = await ctx.call("Race", ctx.key.split()[0], ctx.key, b"")
        text = outcome.value.decode() if isinstance(outcome, Success) else repr(outcome)
        self._recorder.add(RaceEnded(self._recorder.now(), ctx.key, text))
        if await ctx.run(lambda: b"" if self._is_over() else b"go on"):
            ctx.send("Shift", "judge", ctx.key, b"")
        else:
            self.running.discard(ctx.key)
        return self._returned(ctx, b"")

    async def _hedge(self, ctx: SdkContext) -> bytes:
        async def lose() -> bytes:
            await asyncio.sleep(LOSER_SECONDS)
            raise RuntimeError("the loser has failed")

        slow, fast = ctx.begin_step("slow"), ctx.begin_step("fast")
        win = partial(asyncio.sleep, self._rng.choice(WINNER_SECONDS), b"")
        first = await ctx.first({slow: lose, fast: win})
        return self._returned(ctx, WON if first == fast else b"the slow step")

    async def _timeout(self, ctx: SdkContext) -> bytes:
        began = self._began.setdefault(ctx.invocation, self._recorder.now())
        node = self._world.lives[0].node
        due_ms = node.clock.unix_ms() + int(1000 * self._rng.choice(WINNER_SECONDS))
        timer = CompletionId(ctx.next_completion())
        sleep = pb.SleepCommandMessage(wake_up_time=due_ms, result_completion_id=timer.number)
        ctx.command(MessageType.SLEEP_COMMAND, sleep)
        hang = partial(asyncio.sleep, HANG_SECONDS, b"")
        if await ctx.first({ctx.begin_step("hang"): hang}, timer) != timer:
            return self._returned(ctx, b"the step")
        partition = node.cache.partition_table.value.partition_of(partition_key_of_id(ctx.id))
        assert partition is not None, "the partitions cover all keys"
        self._recorder.add(TimerWon(self._recorder.now(), ctx.invocation, partition.id, began))
        return self._returned(ctx, WON)

    def _returned(self, ctx: SdkContext, value: bytes) -> bytes:
        self._recorder.add(HandlerReturned(self._recorder.now(), ctx.invocation, value.decode()))
        return value
