"""A running step is not started again, whatever happens to its attempt. In virtual time."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, asynccontextmanager
from datetime import timedelta
from unittest.mock import patch

import pytest
import restate
from structlog.testing import capture_logs

import restate_node
from restate_node.client.errors import TransientConnectError
from restate_node.client.sdk import step_context
from restate_node.client.steps import runner
from restate_node.protocol.workers.leases import LEASE_S
from restate_node.roles.worker.leader import step_results
from restate_node.runtime.simulated.hosts import CrashKind, current_incarnation
from restate_node.sim.workers.dialer import SimDialer
from restate_node.worker_pool.presence import Presence
from tests.streams.readers import all_of, text_of
from tests.waiting import until
from tests.workers.step_lab import ONCE, in_lab
from tests.workers.worker_world import NAMES

SECOND = timedelta(seconds=1)


@in_lab
async def test_a_failing_step_spares_its_neighbour(lab):
    """Goal: the neighbour runs once, within its `with` block. How: two workers, two failures."""

    async def handler(ctx):
        with ExitStack() as block:
            if not lab.starts:
                block.callback(lab.events.append, "closed")
            await restate.gather(lab.step(ctx, "charge", 5), lab.step(ctx, "ask", 0.1, failures=2))

    await lab.open(handler)
    await lab.call()
    assert lab.starts == {"charge": 1, "ask": 3}
    assert lab.events == ["ask ended", "charge ended", "closed"]


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("fault", ["reset", "stop", "kill", "cut"])
@in_lab
async def test_steps_outlive_links_and_leaders(lab, fault):
    """Goal: no step repeats, and no retry is used. How: a node that leads and has a worker meets a
    fault, just after short and long steps have begun on all nodes.
    """

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), (0.5, 16)[int(ctx.key()) % 2])

    nodes = [(name, "node-1") for name in NAMES]
    await lab.open(handler, *nodes, size=3, invocation_retry_policy=ONCE)
    calls = [lab.call(key) for key in range(18)]
    await lab.begun(18)
    world, hosts = lab.world, [life.host for life in lab.workers]
    if fault == "reset":
        for host, node in zip(hosts, NAMES, strict=True):
            world.network.reset(host, node)
    elif fault == "stop":
        world.nodes["node-3"].tasks.request_shutdown("a test")
    elif fault == "kill":
        world.kill("node-3")
    else:
        for other in (*hosts, *NAMES[:2]):
            world.network.cut(other, "node-3")
    assert await asyncio.gather(*calls) == [str(key) for key in range(18)]
    assert set(lab.starts.values()) == {1}


@pytest.mark.parametrize("away_s", [2.5, 4.5])
@in_lab
async def test_a_step_outlives_the_restart_of_a_proxy(lab, away_s):
    """Goal: it does not start on the other worker, although the node sees the same as when a
    container is killed. How: reset the link, and refuse new ones for a while.
    """

    async def handler(ctx):
        return await lab.step(ctx, "long", 8)

    await lab.open(handler)
    call = lab.call()
    await lab.begun()
    with patch.object(SimDialer, "_join_at", side_effect=TransientConnectError("refused")):
        lab.world.network.reset(lab.worker_of["long"].host, "node-1")
        await asyncio.sleep(away_s)
    assert await call == "long" and lab.starts == {"long": 1}


@pytest.mark.slow
@in_lab
async def test_reports_of_a_reconnection_may_overtake_each_other(lab):
    """Goal: the lease has no gap. How: a worker moves from the third node to the first, and the
    second hears of that late.
    """

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 16)

    def hear_late(presence, node, report):
        is_late = (node.id, presence._me.id) == (first, second)
        asyncio.get_running_loop().call_later(2 * is_late, hear, presence, node, report)

    def join_first(dialer, _, link, join_at=SimDialer._join_at):
        return join_at(dialer, "node-1", link)

    await lab.open(handler, ("node-3",), ("node-2",), size=3)
    world, host, hear = lab.world, next(iter(lab.workers)).host, Presence.hear
    first, second = (world.nodes[name].workers.leases.me.id for name in NAMES[:2])
    calls = [lab.call(key) for key in range(36)]
    await lab.begun(36)
    with patch.object(Presence, "hear", hear_late), patch.object(SimDialer, "_join_at", join_first):
        world.network.reset(host, "node-3")
        await asyncio.gather(*calls)
    assert set(lab.starts.values()) == {1}


@pytest.mark.medium
@in_lab
async def test_a_lease_outlasts_an_outage_from_which_its_node_does_not_return(lab):
    """Goal: the others wait for its worker. How: kill three nodes, start two, and delay it."""

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 16)

    await lab.open(handler, ("node-3", "node-1"), ("node-2",), size=3)
    world, late = lab.world, next(iter(lab.workers))
    calls = [lab.call(key) for key in range(12)]
    await lab.begun(12)
    world.loop.pause(late)
    for name in NAMES:
        world.kill(name)
    await world.cluster(2)
    await asyncio.sleep(LEASE_S)
    world.loop.resume(late)
    await asyncio.gather(*calls)
    assert set(lab.starts.values()) == {1}


@in_lab
async def test_a_restarted_node_waits_for_its_workers(lab):
    """Goal: the first worker to return does not get the other's step. How: delay that other."""

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), 8 if ctx.key() == "k" else 0)

    await lab.open(handler)
    call = lab.call()
    await lab.begun()
    lab.world.loop.pause(lab.worker_of["k"])
    lab.world.kill("node-1")
    await lab.world.cluster(1)
    assert await asyncio.wait_for(lab.call("new"), 2) == "new"
    lab.world.loop.resume(lab.worker_of["k"])
    assert await call == "k" and lab.starts == {"k": 1, "new": 1}


@pytest.mark.parametrize(
    ("death", "within_s"), [(CrashKind.KILLED, LEASE_S + 1), (CrashKind.POWER_LOST, 15)]
)
@in_lab
async def test_a_lease_expires(lab, death, within_s):
    """Goal: the step of a dead worker starts elsewhere in time. How: end its process."""

    async def handler(ctx):
        return await lab.step(ctx, "long", 3)

    await lab.open(handler)
    call = lab.call()
    await lab.begun()
    lab.world.loop.kill(lab.worker_of["long"], death)
    await until(lambda: lab.starts["long"] == 2, within_s)
    assert await call == "long"


@pytest.mark.parametrize("is_paused", [False, True])
@in_lab
async def test_compensation_follows_the_step(lab, is_paused):
    """Goal: in this order, once each. How: cancel, and cut the link during the compensation."""

    async def handler(ctx):
        try:
            await lab.step(ctx, "book", 100)
        except restate.TerminalError:
            lab.events.append("caught")
            await lab.step(ctx, "undo", 2)
            raise

    await lab.open(handler)
    invocation = await lab.send()
    await lab.begun()
    if is_paused:
        await lab.operate(invocation, "pause")
        await asyncio.sleep(1)
    await lab.operate(invocation, "cancel")
    await lab.begun(2)
    lab.world.network.reset(lab.worker_of["undo"].host, "node-1")
    await until(lambda: "undo ended" in lab.events)
    assert lab.events == ["book cancelled", "caught", "caught", "undo ended"]
    assert lab.starts == {"book": 1, "undo": 1}


@pytest.mark.parametrize("actions", ["kill", "pause kill"])
@in_lab
async def test_a_kill_stops_the_step(lab, actions):
    """Goal: also without an open attempt. How: kill a running invocation, and a paused one."""

    async def handler(ctx):
        await lab.step(ctx, "long", 100)

    await lab.open(handler)
    invocation = await lab.send()
    await lab.begun()
    for action in actions.split():
        await asyncio.sleep(1)
        await lab.operate(invocation, action)
    await until(lambda: lab.events == ["long cancelled"], 2)


@pytest.mark.parametrize(("bytes_max", "starts"), [(runner.RESULTS_BYTES_MAX, 1), (0, 2)])
@in_lab
async def test_a_result_waits_within_a_bound(lab, monkeypatch, bytes_max, starts):
    """Goal: a worker keeps a result, if it has room. How: the step ends during a pause."""

    async def handler(ctx):
        return await lab.step(ctx, "short", 2)

    monkeypatch.setattr(runner, "RESULTS_BYTES_MAX", bytes_max)
    monkeypatch.setattr(step_results, "ENTRIES_SEARCHED_MAX", 0)
    await lab.open(handler)
    invocation = await lab.send()
    await lab.begun()
    await lab.operate(invocation, "pause")
    await asyncio.sleep(4)
    await lab.operate(invocation, "resume")
    await lab.caller.run(lab.caller.node.request("GET", f"/restate/invocation/{invocation}/attach"))
    assert lab.starts == {"short": starts}


@pytest.mark.medium
@pytest.mark.parametrize("size", [2**20 - 2, 2**20 - 1, 3 * 2**20 + 7])
@in_lab
async def test_a_large_result_outlasts_its_worker(lab, size):
    """Goal: it is stored whole. How: the step ends during a pause; replace the worker."""
    text = ("0123456" * size)[:size]

    async def export() -> str:
        lab.starts["export"] += 1
        await asyncio.sleep(2)
        return text

    async def handler(ctx):
        return await ctx.run_typed("export", export) == text

    await lab.open(handler, (), size=2)
    invocation = await lab.send()
    await lab.begun()
    await lab.operate(invocation, "pause")
    await lab.workers.popitem()[1].stop()
    await lab.add_worker()
    await lab.operate(invocation, "resume")
    assert await lab.caller.run(lab.caller.node.result(invocation, 30)) is True
    assert lab.starts == {"export": 1}


@pytest.mark.medium
@pytest.mark.parametrize("attempts", [1, 9], ids=["paused", "backing off"])
@in_lab
async def test_a_result_is_stored_without_an_attempt(lab, attempts):
    """Goal: a repair repeats no finished step. How: its neighbour fails; replace the worker."""

    async def handler(ctx):
        charge = lab.step(ctx, "charge", 2)
        await restate.gather(lab.step(ctx, "ask", 0.1, failures=1), charge)
        lab.events.append(await charge)

    policy = restate.InvocationRetryPolicy(
        initial_interval=60 * SECOND, max_attempts=attempts, on_max_attempts="pause"
    )
    await lab.open(handler, (), invocation_retry_policy=policy)
    invocation = await lab.send()
    await lab.begun(2)
    await asyncio.sleep(0.5)  # A failure during the stop would not count.
    await lab.workers[lab.worker_of["charge"]].stop()
    await lab.add_worker()
    await lab.operate(invocation, "resume")
    await until(lambda: "charge" in lab.events)
    assert lab.starts == {"charge": 1, "ask": 2}


@pytest.mark.slow
@in_lab
async def test_silent_addresses_cost_no_lease(lab):
    """Goal: the worker is back in time. How: its link drops, and only its last node answers."""

    async def handler(ctx):
        await lab.step(ctx, "long", 2 * LEASE_S)

    await lab.open(handler, NAMES, NAMES, size=3, invocation_retry_policy=ONCE)
    call = lab.call()
    await lab.begun()
    host = lab.worker_of["long"].host
    lab.world.network.reset(host, NAMES[0])
    for node in NAMES[:2]:
        lab.world.network.cut(host, node)
    await call
    assert lab.starts == {"long": 1}


@in_lab
async def test_a_bug_in_a_task_group_spares_the_step(lab, caplog):
    """Goal: the retry joins it, and a warning names the blocks. How: a sibling raises once."""
    errors = [KeyError("bug")]
    step_context._warn_of_blocks.cache_clear()

    async def handler(ctx):
        async def charge():
            await lab.step(ctx, "charge", 3)

        async with asyncio.TaskGroup() as group:
            group.create_task(charge())
            await lab.step(ctx, "ask", 0.1)
            if errors:
                raise errors.pop()

    await lab.open(handler)
    await lab.call()
    assert lab.starts == {"charge": 1, "ask": 1} and "has left its `with` blocks" in caplog.text


@in_lab
async def test_a_bug_leaves_the_context_managers_open(lab):
    """Goal: those of the service close after the step. How: the handler raises once beside it."""
    errors = [KeyError("bug")]

    @asynccontextmanager
    async def session():
        try:
            yield
        finally:
            lab.events.append("closed")

    async def handler(ctx):
        charge = lab.step(ctx, "charge", 3)
        await restate.select(charge=charge, ask=lab.step(ctx, "ask", 0.1))
        if errors:
            raise errors.pop()
        await charge

    await lab.open(handler, invocation_context_managers=[session])
    await lab.call()
    assert lab.starts == {"charge": 1, "ask": 1}
    assert lab.events == ["ask ended", "charge ended", "closed", "closed"]


@in_lab
async def test_a_cancellation_passes_the_lock_of_a_handler(lab):
    """Goal: it reaches the step. How: the second attempt waits for the lock of the first."""
    lock = asyncio.Lock()

    async def handler(ctx):
        async with lock:
            await lab.step(ctx, "long", 100)

    await lab.open(handler)
    invocation = await lab.send()
    await lab.begun()
    lab.world.network.reset(lab.worker_of["long"].host, "node-1")
    await asyncio.sleep(1)
    await lab.operate(invocation, "cancel")
    await until(lambda: lab.events == ["long cancelled"], 3)


@pytest.mark.parametrize("is_refused", [False, True])
@in_lab
async def test_other_code_waits_for_the_running_step(lab, is_refused):
    """Goal: and gets its outcome. How: pause as the step begins, and resume on a new version."""

    async def charge() -> str:
        lab.starts["charge"] += 1
        await asyncio.sleep(4)
        if is_refused:
            raise restate.TerminalError("refused", 402)
        return "paid"

    async def handler(ctx):
        try:
            lab.events.append(await ctx.run_typed("charge", charge))
        except restate.TerminalError as error:
            lab.events.append(error.status_code)

    await lab.open(handler, ())
    invocation = await lab.send()
    await lab.begun()
    await lab.operate(invocation, "pause")
    await lab.add_worker(version="v2")
    await lab.operate(invocation, "resume?deployment=latest")
    await until(lambda: lab.events == [402 if is_refused else "paid"])
    assert lab.starts == {"charge": 1}


@in_lab
async def test_a_cancelled_step_stays_cancelled(lab):
    """Goal: also if no attempt had joined it. How: the handler awaits it a second time."""

    async def handler(ctx):
        step = lab.step(ctx, "book", 100)
        for _ in range(2):
            try:
                await restate.select(step=step)
            except restate.TerminalError:
                lab.events.append("caught")

    await lab.open(handler)
    invocation = await lab.send()
    await lab.begun()
    for action in ("pause", "cancel"):
        await lab.operate(invocation, action)
    await until(lambda: lab.events == ["book cancelled", "caught", "caught"], 5)


@in_lab
async def test_the_first_step_wins_after_an_outage(lab):
    """Goal: results keep their order. How: both steps of a `select` end while no node runs."""

    async def handler(ctx):
        return await restate.select(slow=lab.step(ctx, "slow", 3), quick=lab.step(ctx, "quick", 2))

    await lab.open(handler, ())
    call = lab.call()
    await lab.begun(2)
    lab.world.kill("node-1")
    await until(lambda: len(lab.events) == 2)
    await lab.world.cluster(1)
    assert await call == ["quick", "quick"]


@in_lab
async def test_a_running_step_keeps_the_slot_of_its_scope(lab):
    """Goal: a limit bounds steps, and only those. How: its neighbour fails, and backs off."""

    async def handler(ctx):
        key = ctx.key()
        await restate.gather(lab.step(ctx, key, 4), lab.step(ctx, f"ask {key}", 0, failures=1))

    policy = restate.InvocationRetryPolicy(initial_interval=10 * SECOND)
    await lab.open(handler, invocation_retry_policy=policy)
    node, rule = lab.caller.node, {"pattern": "x", "limits": {"concurrency": 1}}
    await lab.caller.run(node.admin("PUT", "/limits/rules", [rule]))
    await asyncio.sleep(2)
    calls = [lab.caller.run(node.request("POST", "/restate/scope/x/call/Job/a/run"))]
    await lab.begun()
    calls.append(lab.caller.run(node.request("POST", "/restate/scope/x/call/Job/b/run")))
    await until(lambda: "b" in lab.starts)
    assert lab.events == ["a ended"]
    await asyncio.gather(*calls)


@in_lab
async def test_timers_fire_beside_a_long_step(lab):
    """Goal: `select` returns at once. How: its timeout is longer than the inactivity timeout."""

    async def handler(ctx):
        if ctx.key() == "timer":  # The SDK's own timers follow the real clock.
            return await asyncio.sleep(3)
        timer = ctx.generic_call("Job", "run", b"", key="timer")
        first = await restate.select(done=lab.step(ctx, "long", 100), late=timer)
        return first[0]

    await lab.open(handler, inactivity_timeout=SECOND)
    assert await asyncio.wait_for(lab.call(), 3.5) == "late"
    await until(lambda: lab.events == ["long cancelled"], 1)


@pytest.mark.parametrize("by_handler", [False, True])
@in_lab
async def test_a_timeout_cancels_an_async_step(lab, by_handler):
    """Goal: it is retried after its end. How: configured timeouts, and `asyncio.timeout`."""

    async def handler(ctx):
        async with asyncio.timeout(2 if by_handler else None):
            await lab.step(ctx, "hangs", 0 if lab.starts else 100)

    await lab.open(
        handler, inactivity_timeout=SECOND, abort_timeout=(99 if by_handler else 2) * SECOND
    )
    await asyncio.wait_for(lab.call(), 6)
    assert lab.events == ["hangs cancelled", "hangs ended"]


@pytest.mark.slow
@in_lab
async def test_a_step_gets_an_hour(lab):
    """Goal: the default, and its warning. How: steps of 15 minutes and of two hours."""

    async def handler(ctx):
        return await lab.step(ctx, ctx.key(), int(ctx.key()))

    await lab.open(handler, (), invocation_retry_policy=ONCE)
    with capture_logs() as log:
        short, long = lab.call(900), lab.call(7200)
        await asyncio.sleep(3590)
    assert await short == "900" and not long.done()
    assert sum("abort_timeout" in line.get("remedy", "") for line in log) == 2
    with pytest.raises(restate.HttpError) as raised:
        await asyncio.wait_for(long, 15)
    assert "timed out after 3600000 ms" in raised.value.body


@in_lab
async def test_the_stream_of_a_joined_step_goes_on(lab):
    """Goal: readers get the whole text, once. How: cut the link in mid-sentence."""

    async def handler(ctx):
        async def talk() -> None:
            lab.starts["talk"] += 1
            async with restate_node.stream(ctx, "answer") as out:
                for letter in "abcdef":
                    await out.write(letter)
                    await asyncio.sleep(0.3)
                    if letter in "bf":
                        lab.world.network.reset(current_incarnation.get().host, "node-1")

        await ctx.run_typed("talk", talk)

    await lab.open(handler)
    events = await lab.caller.run(all_of(lab.caller.node.stream(await lab.send())))
    assert text_of(events) == {"answer": "abcdef"} and lab.starts == {"talk": 1}


@pytest.mark.medium
@in_lab
async def test_a_late_result_does_not_reach_an_attempt_that_joins_its_step(lab):
    """Goal: the SDK would panic at the second result. How: the retry is due while the first one
    waits for a slow disk, and reaches the step only after that.
    """

    async def handler(ctx):
        charge, ask = lab.step(ctx, "charge", 1), lab.step(ctx, "ask", 0.1, failures=1)
        await (asyncio.sleep(3) if lab.starts else restate.gather(charge, ask))
        return [await charge, await ask, await lab.step(ctx, "ship", 2)]

    policy = restate.InvocationRetryPolicy(
        initial_interval=2 * SECOND, max_attempts=2, on_max_attempts="kill"
    )
    await lab.open(handler, (), invocation_retry_policy=policy)
    call = lab.call()
    await until(lambda: "charge ended" in lab.events)
    lab.world.fail_disk("node-1", "hung", 2)
    assert await call == ["charge", "ask", "ship"]
    assert lab.starts == {"charge": 1, "ask": 2, "ship": 1}
