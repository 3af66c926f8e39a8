"""Workers that run invocations: a real leader, its log in memory, services in memory, faults."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
import structlog

from restate_node.sim.workloads.attempt_errors import HungStepError
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import (
    KILLED,
    Failure,
    Invocation,
    Success,
    id_text,
    raw_id,
)
from restate_node.types.execution.journal import CompletionId, MessageType
from restate_node.types.execution.schema import Overrides, Schema
from restate_node.types.ids import PartitionId, Version
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.invocations import (
    AttachInvocation,
    AttachStatus,
    ControlAction,
    ControlInvocation,
    ControlStatus,
    ReadRows,
    Rows,
)
from restate_node.types.options.choices import OnAttemptsExhausted
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.retry import InvocationRetryOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import PartitionTable
from restate_node.wire.pb import service_protocol_pb2 as pb
from tests.roles.worker.invocation_playground import (
    DAY_MS,
    URI,
    Playground,
    becomes,
    column,
    ended,
    now_ms,
    status,
    submit,
)
from tests.roles.worker.worker_world import P0, World, run
from tests.waiting import until

pytestmark = pytest.mark.parametrize("seed", [1, 2, 3])


def test_a_call_is_answered_with_its_outcome(seed: int) -> None:
    """Goal: submit, run, answer; asked again, the answer comes again and nothing runs. How: an
    object that counts its own calls, submitted twice with one id.
    """

    async def main(world: World) -> None:
        calls: list[bytes] = []

        async def add(ctx: SdkContext) -> bytes:
            calls.append(ctx.argument)
            total = int(ctx.state.get("total", b"0")) + int(ctx.argument)
            ctx.set("total", str(total).encode())
            return str(total).encode()

        play = Playground(world, {"Counter/add": add})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        first, second = (play.call("Counter", "add", "k", b"5") for _ in range(2))
        assert (await submit(worker, first)).outcome == Success(b"5")
        assert (await submit(worker, second)).outcome == Success(b"10")
        again = await submit(worker, first)
        assert (again.is_new, again.outcome) == (True, Success(b"5"))
        assert calls == [b"5", b"5"]
        await world.caught_up(worker)
        assert worker.hash() == world.expected_hash()

    run(main, seed)


def test_a_handler_gets_the_state_that_it_names(seed: int) -> None:
    """Goal: of an object with lazy state, only keys that the handler names go along with a call;
    the rest is there on demand. How: two values, a key for one of them and for one that is not
    there.
    """

    async def main(world: World) -> None:
        async def fill(ctx: SdkContext) -> bytes:
            ctx.set("head", b"1")
            ctx.set("tail", b"2")
            return b""

        async def look(ctx: SdkContext) -> bytes:
            sent = ",".join(ctx.state)
            return f"{sent} {await ctx.get('tail')}".encode()

        play = Playground(world, {"Counter/fill": fill, "Counter/look": look})
        known = world.schema.value
        counter = known.deployments["dp_1"].services["Counter"]
        lazy = Overrides(enable_lazy_state=True, eager_state_keys=("absent", "head"))
        services = {"Counter": replace(counter, overrides=lazy)}
        deployment = replace(known.deployments["dp_1"], services=services)
        world.schema.set(Schema(Version(2), {"dp_1": deployment}))
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        await submit(worker, play.call("Counter", "fill", "k"))
        seen = await submit(worker, play.call("Counter", "look", "k"))
        assert seen.outcome == Success(b"head b'2'")

    run(main, seed)


def test_the_next_leader_goes_on_from_the_journal(seed: int) -> None:
    """Goal: when a leader dies in mid-handler, the next one replays the journal, does not repeat a
    finished step, and returns the outcome to callers. How: one step, then a wait for the
    test."""

    async def main(world: World) -> None:
        steps: list[str] = []
        go_on = asyncio.Event()

        async def work(ctx: SdkContext) -> bytes:
            one = await ctx.run(lambda: steps.append("one") or b"one")
            await go_on.wait()
            two = await ctx.run(lambda: steps.append("two") or b"two")
            return one + two

        play = Playground(world, {"Greeter/work": work})
        first, second = await world.add_workers(2)
        await world.elect(first)
        call = play.call("Greeter", "work")
        await submit(first, call, wait=False)

        async def stored() -> bool:
            rows: Rows = await first.ask(ReadRows(P0, "sys_journal", invocation=call.id))
            return len(rows.rows) == 3

        await until(stored)
        assert await column(first, call.id, "last_attempt_server") == "tiny-sdk"
        first.kill()
        await world.elect(second, to=[second])
        asked = asyncio.ensure_future(submit(second, call))
        go_on.set()
        assert (await asked).outcome == Success(b"onetwo")
        # The attempt of the dead leader keeps running, but its reports are ignored.
        assert steps.count("one") == 1

    run(main, seed)


@pytest.mark.slow_after(1)
@pytest.mark.medium
def test_a_waiting_handler_is_suspended_and_woken(seed: int) -> None:
    """Goal: a long sleep holds no connection, ends in time, and not before. How: sleep an hour
    of virtual time; look while it sleeps, and at the clock afterwards.
    """

    async def main(world: World) -> None:
        async def nap(ctx: SdkContext) -> bytes:
            await ctx.sleep(int(ctx.argument))
            return b"awake"

        play = Playground(world, {"Greeter/nap": nap})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        until_ms = now_ms(world) + 3_600_000
        call = play.call("Greeter", "nap", argument=str(until_ms).encode())
        await submit(worker, call, wait=False)
        await becomes(worker, call.id, "suspended")
        assert play.services.exchange_count == 0
        await asyncio.sleep(3600 - 60)
        assert await status(worker, call.id) == "suspended"
        await becomes(worker, call.id, "completed")
        assert until_ms <= now_ms(world) < until_ms + 1000

    run(main, seed)


def test_signals_of_one_name_are_taken_one_by_one(seed: int) -> None:
    """Goal: a handler that waits for the next signal of a name sleeps until there is one, though
    the journal has others of that name. How: it collects three; each is sent when it is
    suspended, and its attempts are counted.
    """

    async def main(world: World) -> None:
        attempts = 0

        async def collect(ctx: SdkContext) -> bytes:
            nonlocal attempts
            attempts += 1
            taken = [await ctx.signal("go") for _ in range(3)]
            return b"".join(each.value for each in taken if isinstance(each, Success))

        async def give(ctx: SdkContext) -> bytes:
            ctx.send_signal(id_text(call.id), "go", ctx.argument)
            return b""

        play = Playground(world, {"Greeter/collect": collect, "Greeter/give": give})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "collect")
        await submit(worker, call, wait=False)
        for number, value in enumerate((b"a", b"b", b"c"), start=1):
            await becomes(worker, call.id, "suspended")
            await asyncio.sleep(60)
            assert attempts == number
            await submit(worker, play.call("Greeter", "give", argument=value))
        assert (await ended(worker, call.id)).outcome == Success(b"abc")

    run(main, seed)


def test_what_has_come_is_not_waited_for(seed: int) -> None:
    """Goal: SQL shows only what a handler still awaits, even if its SDK reports late. How: a
    handler reports the same await before and after a sleep, and keeps working.
    """

    async def main(world: World) -> None:
        go_on = asyncio.Event()

        async def nap(ctx: SdkContext) -> bytes:
            number = ctx.next_completion()
            wake_up_ms = now_ms(world) + 300
            sleep = pb.SleepCommandMessage(wake_up_time=wake_up_ms, result_completion_id=number)
            ctx.command(MessageType.SLEEP_COMMAND, sleep)
            waiting = pb.AwaitingOnMessage(awaiting_on=pb.Future(waiting_completions=[number]))
            ctx.command(MessageType.AWAITING_ON, waiting)
            await ctx.result(CompletionId(number))
            ctx.command(MessageType.AWAITING_ON, waiting)
            await go_on.wait()
            return b""

        play = Playground(world, {"Greeter/nap": nap}, protocol_version_max=7)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "nap")
        await submit(worker, call, wait=False)

        async def waits() -> bool:
            reported = await column(worker, call.id, "last_awaiting_on_future_json")
            return reported is not None

        await until(waits)
        await asyncio.sleep(0.4)
        assert await status(worker, call.id) == "running"
        assert not await waits()
        go_on.set()
        await becomes(worker, call.id, "completed")

    run(main, seed)


def test_entries_pin_an_invocation_waiting_does_not(seed: int) -> None:
    """Goal: an invocation may move to the next deployment until its handler has written an entry.
    How: two handlers that wait for an awakeable, one of them after a step.
    """

    async def main(world: World) -> None:
        async def wait(ctx: SdkContext) -> bytes:
            if ctx.argument:
                await ctx.run(lambda: b"step")
            await ctx.result(ctx.awakeable()[1])
            return b""

        play = Playground(world, {"Greeter/wait": wait})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        for argument, pinned in ((b"", None), (b"step", "dp_1")):
            call = play.call("Greeter", "wait", argument=argument)
            await submit(worker, call, wait=False)
            await becomes(worker, call.id, "suspended")
            assert await column(worker, call.id, "pinned_deployment_id") == pinned

    run(main, seed)


def test_failed_attempts_are_repeated_then_paused(seed: int) -> None:
    """Goal: the retry policy decides, an operator lets it go on. How: a handler that fails until
    configured otherwise, three attempts, then resume.
    """

    async def main(world: World) -> None:
        attempts = 0
        works = False

        async def flaky(ctx: SdkContext) -> bytes:
            nonlocal attempts
            attempts += 1
            if not works:
                raise RuntimeError("not yet")
            return b"done"

        retry = InvocationRetryOptions(
            initial_interval_ms=10, attempts_max=3, on_attempts_max=OnAttemptsExhausted.PAUSE
        )
        play = Playground(world, {"Greeter/flaky": flaky}, retry)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "flaky")
        with structlog.testing.capture_logs() as lines:
            await submit(worker, call, wait=False)
            await becomes(worker, call.id, "paused")
        assert attempts == 3
        failed = [line for line in lines if line["event"] == "attempt failed"]
        assert [line["log_level"] for line in failed] == ["warning"] * 3
        assert {(line["handler"], line["invocation"]) for line in failed} == {
            ("Greeter/flaky", id_text(call.id))
        }
        assert all("not yet" in line["reason"] for line in failed)
        assert ["paused" in line["then"] for line in failed] == [False, False, True]
        rows: Rows = await worker.ask(ReadRows(P0, "sys_journal_events", invocation=call.id))
        assert [row[4] for row in rows.rows] == ["TransientError", "Paused"]
        assert "not yet" in rows.rows[0][5]
        assert "not yet" in str(await column(worker, call.id, "last_failure"))
        works = True
        resumed = await worker.ask(ControlInvocation(P0, call.id, ControlAction.RESUME))
        assert resumed.status is ControlStatus.DONE
        assert (await ended(worker, call.id)).outcome == Success(b"done")

    run(main, seed)


def test_a_service_that_is_away_is_waited_for(seed: int) -> None:
    """Goal: no connection is a failed attempt like any other. How: stop the service in
    mid-handler, and let it come back.
    """

    async def main(world: World) -> None:
        began = asyncio.Event()
        steps: list[str] = []

        async def work(ctx: SdkContext) -> bytes:
            await ctx.run(lambda: steps.append("x") or b"x")
            began.set()
            await ctx.sleep(now_ms(world) + 300)
            return b"end"

        play = Playground(world, {"Greeter/work": work})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "work")
        asked = asyncio.ensure_future(submit(worker, call))
        await began.wait()
        play.services.stop(URI)
        await becomes(worker, call.id, "backing-off")
        play.services.serve(URI, play.service)
        assert (await asked).outcome == Success(b"end")
        assert steps == ["x"]

    run(main, seed)


@pytest.mark.parametrize("control", [ControlAction.KILL, ControlAction.CANCEL])
def test_operators_end_a_handler(seed: int, control: ControlAction) -> None:
    """Goal: killed or cancelled, it ends and its key is free. How: a handler that sleeps without
    end holds a key that another call wants.
    """

    async def main(world: World) -> None:
        async def hold(ctx: SdkContext) -> bytes:
            await ctx.sleep(now_ms(world) + DAY_MS)
            return b""

        async def free(ctx: SdkContext) -> bytes:
            return b"free"

        play = Playground(world, {"Counter/hold": hold, "Counter/free": free})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        holder, waits = play.call("Counter", "hold", "k"), play.call("Counter", "free", "k")
        await submit(worker, holder, wait=False)
        asked = asyncio.ensure_future(submit(worker, waits))
        await becomes(worker, waits.id, "pending")
        await worker.ask(ControlInvocation(P0, holder.id, control))
        outcome = (await ended(worker, holder.id)).outcome
        assert isinstance(outcome, Failure) and outcome.code == KILLED.code
        assert (await asked).outcome == Success(b"free")

    run(main, seed)


def test_a_restart_goes_on_from_the_middle(seed: int) -> None:
    """Goal: a restart replays the kept prefix and executes the rest again. How: two steps with a
    call between them; restart after the call.
    """

    async def main(world: World) -> None:
        done: list[str] = []

        async def step(ctx: SdkContext, name: str) -> bytes:
            return await ctx.run(lambda: done.append(name) or f"{name}{len(done)}".encode())

        async def work(ctx: SdkContext) -> bytes:
            first = await step(ctx, "first")
            called = await ctx.call("Greeter", "echo", "", b"x")
            assert isinstance(called, Success)
            return b" ".join((first, called.value, await step(ctx, "second")))

        async def echo(ctx: SdkContext) -> bytes:
            return await step(ctx, "called")

        play = Playground(world, {"Greeter/work": work, "Greeter/echo": echo})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Greeter", "work")
        assert (await submit(worker, call)).outcome == Success(b"first1 called2 second3")
        new = raw_id(7, 900)
        control = ControlAction.RESTART_AS_NEW
        restart = ControlInvocation(P0, call.id, control, "dp_1", new, copy_entries=5)
        assert (await worker.ask(restart)).status is ControlStatus.DONE
        assert (await ended(worker, new)).outcome == Success(b"first1 called2 second4")
        assert (await worker.ask(restart)).new_invocation == new
        assert done == ["first", "called", "second", "second"]

    run(main, seed)


def test_partitions_call_each_other(seed: int) -> None:
    """Goal: a call into another partition comes back, once. How: two partitions on one worker;
    the callee counts.
    """

    async def main(world: World) -> None:
        counted: list[bytes] = []

        async def relay(ctx: SdkContext) -> bytes:
            outcome = await ctx.call("Counter", "add", ctx.argument.decode(), b"1")
            assert isinstance(outcome, Success)
            return outcome.value

        async def add(ctx: SdkContext) -> bytes:
            await ctx.run(lambda: counted.append(ctx.argument) or b"")
            return b"added"

        play = Playground(world, {"Greeter/relay": relay, "Counter/add": add})
        world.table.set(PartitionTable.equal_ranges(2))
        [worker] = await world.add_workers(1)
        other = PartitionId(1)
        world.place(1, partition=other)
        await world.elect(worker)
        await world.elect(worker, other)
        key = next(k for k in map(str, range(99)) if partition_key_of_key(k) >= 1 << 63)
        call = play.call("Greeter", "relay", argument=key.encode())
        assert (await submit(worker, call)).outcome == Success(b"added")
        assert counted == [b"1"]

        async def outbox_is_empty() -> bool:
            store = worker.manager.stores()[P0]
            return not store.scan(b"ob", b"oc", rows_max=1)

        await until(outbox_is_empty)

    run(main, seed)


def test_a_call_that_waits_has_not_begun(seed: int) -> None:
    """Goal: clients can tell a call that runs from one that waits. How: two of one object."""

    async def main(world: World) -> None:
        go_on = asyncio.Event()

        async def add(ctx: SdkContext) -> bytes:
            await go_on.wait()
            return b""

        play = Playground(world, {"Counter/add": add})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        first, second = (play.call("Counter", "add", "k") for _ in range(2))
        for call in (first, second):
            await submit(worker, call, wait=False)

        async def has_begun(call: Invocation) -> bool:
            found = await worker.ask(AttachInvocation(P0, call.id, False))
            assert found.status is AttachStatus.NOT_READY
            return found.has_begun

        await until(lambda: has_begun(first))
        assert not await has_begun(second)
        go_on.set()
        assert (await ended(worker, second.id)).outcome == Success(b"")

    run(main, seed)


def test_unknown_invocations_and_other_keys(seed: int) -> None:
    """Goal: requests for unknown invocations are refused. How: an unknown id, a foreign key."""

    async def main(world: World) -> None:
        async def nothing(ctx: SdkContext) -> bytes:
            return b""

        play = Playground(world, {"Greeter/nothing": nothing})
        world.table.set(PartitionTable.equal_ranges(2))
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        found = await worker.ask(AttachInvocation(P0, raw_id(7, 1), False))
        assert found.status is AttachStatus.NOT_FOUND
        call = play.call("Greeter", "nothing")
        foreign = Invocation(raw_id((1 << 64) - 1, 1), call.target, b"")
        with pytest.raises(RpcFailure, match="does not own"):
            await submit(worker, foreign)

    run(main, seed)


def test_a_stopped_run_makes_room_for_the_next(seed: int) -> None:
    """Goal: the limit of running handlers holds, and a killed one frees its place. How: a limit
    of one, a handler that never ends, another that waits behind it.
    """

    async def main(world: World) -> None:
        async def hang(ctx: SdkContext) -> bytes:
            await asyncio.Event().wait()
            return b""

        async def free(ctx: SdkContext) -> bytes:
            return b"free"

        play = Playground(world, {"Greeter/hang": hang, "Greeter/free": free})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        hanging, waits = play.call("Greeter", "hang"), play.call("Greeter", "free")
        await submit(worker, hanging, wait=False)
        await becomes(worker, hanging.id, "running")
        asked = asyncio.ensure_future(submit(worker, waits))
        await becomes(worker, waits.id, "ready")
        await worker.ask(ControlInvocation(P0, hanging.id, ControlAction.KILL))
        assert (await asked).outcome == Success(b"free")

    run(main, seed, WorkerOptions(invoker=InvokerOptions(concurrent_invocations_limit=1)))


def test_a_step_that_hangs_is_executed_again(seed: int) -> None:
    """Goal: an SDK that suspends while its own step is open does not lock a key for good. How:
    the step hangs twice, then returns; another call of the key waits behind it.
    """

    async def main(world: World) -> None:
        hangs = 2

        def step() -> bytes:
            nonlocal hangs
            if hangs:
                hangs -= 1
                raise HungStepError
            return b"done"

        async def add(ctx: SdkContext) -> bytes:
            return await ctx.run(step)

        play = Playground(world, {"Counter/add": add})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        for _ in range(2):
            call = play.call("Counter", "add", "k")
            assert (await submit(worker, call)).outcome == Success(b"done")

    run(main, seed)
