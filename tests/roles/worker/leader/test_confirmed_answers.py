"""Answers that a leader gives only when the log has confirmed that it still leads."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from restate_node.roles.worker.leader import submissions, unknown_invocations
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Success, id_text, raw_id
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.invocations import AttachStatus, ReadRows
from tests.roles.worker.invocation_playground import Playground, ended, submit
from tests.roles.worker.worker_world import P0, World, run

pytestmark = pytest.mark.parametrize("seed", [1, 2, 3])


async def call_with_held_log(world: World):
    """A leader whose log commits nothing for now, and a call for it."""

    async def nothing(ctx: SdkContext) -> bytes:
        return b"done"

    play = Playground(world, {"Greeter/nothing": nothing})
    [worker] = await world.add_workers(1)
    await world.elect(worker)
    world.logs.held.set(True)
    return worker, play.call("Greeter", "nothing")


def test_what_is_on_its_way_is_not_unknown(seed: int) -> None:
    """Goal: a leader that may have been deposed does not say that there is no such invocation.
    How: the log takes its time; a question behind a call waits for the log, as the call does.
    """

    async def main(world: World) -> None:
        worker, call = await call_with_held_log(world)
        submitted = asyncio.ensure_future(submit(worker, call))
        await asyncio.sleep(0)
        asked = asyncio.ensure_future(ended(worker, call.id))
        other = asyncio.ensure_future(ended(worker, raw_id(7, 99)))
        await asyncio.sleep(1)
        assert not asked.done() and not other.done()
        world.logs.held.set(False)
        assert (await submitted).outcome == (await asked).outcome == Success(b"done")
        assert (await other).status is AttachStatus.NOT_FOUND

    run(main, seed)


def test_a_confirmed_read_waits_for_the_log(seed: int) -> None:
    """Goal: a batch never takes a caller for gone because a deposed leader lacks it, and so never
    cancels a compensation. How: hold the log, and read with and without confirmation.
    """

    async def main(world: World) -> None:
        worker, call = await call_with_held_log(world)
        submitted = asyncio.ensure_future(submit(worker, call))
        await asyncio.sleep(0.1)
        read = partial(ReadRows, P0, "sys_invocation", invocation=call.id, columns=("id",))
        confirmed = asyncio.ensure_future(worker.ask(read(is_confirmed=True)))
        assert (await worker.ask(read())).rows == []
        await asyncio.sleep(1)
        assert not confirmed.done()
        world.logs.held.set(False)
        assert (await confirmed).rows == [[id_text(call.id)]]
        await submitted

    run(main, seed)


def test_a_confirmed_read_fails_if_its_record_is_not_written(seed: int) -> None:
    """Goal: the end of a term is no confirmation. How: the appender breaks during the wait."""

    async def main(world: World) -> None:
        worker, _ = await call_with_held_log(world)
        confirming = asyncio.ensure_future(worker.manager.processor(P0).work.requests.confirm())
        await asyncio.sleep(0.1)
        world.logs.failing = True
        world.logs.held.set(False)
        with pytest.raises(RpcFailure):
            await confirming

    run(main, seed)


def test_the_callers_that_wait_for_the_log_are_bounded(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a further lookup, and a further call, are refused. How: both limits are one."""
    monkeypatch.setattr(submissions, "QUESTIONS_MAX", 1)
    monkeypatch.setattr(unknown_invocations, "QUESTIONS_MAX", 1)

    async def main(world: World) -> None:
        worker, call = await call_with_held_log(world)
        waiting = []
        for ask in (partial(ended, worker, raw_id(7, 99)), partial(submit, worker, call)):
            waiting.append(asyncio.ensure_future(ask()))
            await asyncio.sleep(0.1)
            with pytest.raises(RpcFailure) as refused:
                await asyncio.wait_for(ask(), 1)
            assert refused.value.code is RpcCode.OVERLOADED
        world.logs.held.set(False)
        await asyncio.gather(*waiting)

    run(main, seed)
