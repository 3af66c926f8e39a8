"""Session objects and explicit recovery of the real SDK, and the retry policy of handlers that
keep failing.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
import restate as sdk
from restate import sessions
from restate.exceptions import RetryableError

from restate_node.protocol.invocation.interruptions import FREE_TIMEOUTS_MAX
from restate_node.testing import Cluster, HandlerFailed

ATTEMPTS_MAX = 4
KILLING = sdk.InvocationRetryPolicy(
    initial_interval=timedelta(minutes=1),
    exponentiation_factor=1.0,
    max_attempts=ATTEMPTS_MAX,
    on_max_attempts="kill",
)
OWN_POLICY = sdk.RunOptions(max_attempts=6, initial_retry_interval=timedelta(seconds=1))


def count_and_fail(tries: Counter[str], name: str = "handler", times: int = 100) -> None:
    tries[name] += 1
    if tries[name] <= times:
        raise KeyError("no luck")


def application(tries: Counter[str]) -> Any:
    """Handlers that count their attempts, and those of their steps."""
    notes = sessions.SessionObject(
        "Notes", migrations=["CREATE TABLE notes (text TEXT)"], invocation_retry_policy=KILLING
    )
    anew = sdk.VirtualObject("Anew", explicit_recovery=True, invocation_retry_policy=KILLING)
    plain = sdk.VirtualObject("Plain", invocation_retry_policy=KILLING)

    fail = partial(count_and_fail, tries)

    @plain.handler()
    async def nap(ctx: sdk.ObjectContext, hours: int) -> None:
        await ctx.sleep(timedelta(hours=hours))

    @notes.handler
    async def add(ctx: sessions.SessionContext, text: str) -> int:
        await ctx.db.execute("INSERT INTO notes VALUES (?)", [text])
        return len(await ctx.db.query("SELECT * FROM notes"))

    @notes.handler
    async def count_later(ctx: sessions.SessionContext) -> int:
        fail(times=1)
        await ctx.call(nap, 1, key="a", idempotency_key=ctx.request.id)
        return len(await ctx.db.query("SELECT * FROM notes"))

    @notes.handler
    async def inserts(ctx: sessions.SessionContext) -> None:
        await ctx.db.execute("INSERT INTO notes VALUES ('x')")
        fail()

    @notes.handler
    async def hangs(ctx: sessions.SessionContext) -> None:
        await ctx.db.execute("INSERT INTO notes VALUES ('x')")
        tries["handler"] += 1
        await asyncio.Event().wait()

    @anew.handler()
    async def steps(ctx: sdk.ObjectContext) -> None:
        ctx.set("n", (await ctx.get("n") or 0) + 1)
        await ctx.run_typed("works", lambda: 1)
        await ctx.run_typed("fails", fail)

    @notes.handler
    async def calls(ctx: sessions.SessionContext) -> None:
        await ctx.call(nap, 0, key="a")
        fail()

    @plain.handler()
    async def polls(ctx: sdk.ObjectContext) -> None:
        for number in range(2 * ATTEMPTS_MAX):
            await ctx.object_call(nap, "other", 0)
            fail(name=str(number), times=1)

    add_replaying_handlers(plain, tries)
    return sdk.app([notes, anew, plain])


def add_replaying_handlers(plain: sdk.VirtualObject, tries: Counter[str]) -> None:
    fail = partial(count_and_fail, tries)

    @plain.handler()
    async def writes(ctx: sdk.ObjectContext) -> None:
        for _ in range(tries["handler"] + 1):
            ctx.set("n", 1)
        fail()

    @plain.handler()
    async def asks_to_wait(ctx: sdk.ObjectContext) -> None:
        tries["handler"] += 1
        raise RetryableError("no luck", retry_after=timedelta(seconds=1))

    @plain.handler()
    async def long_way(ctx: sdk.ObjectContext) -> None:
        for number in range(4):
            await ctx.run_typed("same", fail, name=str(number), times=ATTEMPTS_MAX - 1)
        await ctx.run_typed("own", fail, OWN_POLICY, name="own", times=ATTEMPTS_MAX + 1)

    @plain.handler()
    async def two_steps(ctx: sdk.ObjectContext) -> None:
        await ctx.run_typed("charge", fail, name="charge", times=3)
        await ctx.run_typed("ship", fail)


@pytest.fixture
def tries() -> Counter[str]:
    return Counter()


async def test_a_session_keeps_its_rows(restate: Cluster, tries: Counter[str]) -> None:
    """Goal: sessions answer. How: across a retry, a suspension, and a kill of the node."""
    await restate.register(application(tries))
    assert await restate.call("Notes/one/add", "first") == 1
    sent = await restate.send("Notes/one/count_later")
    await restate.time.advance(timedelta(minutes=2))
    restate.kill("n1")
    await restate.start("n1")
    assert await sent.attach() == 1
    assert await restate.call("Notes/one/add", "second") == 2


async def test_time_waits_for_the_database(restate: Cluster) -> None:
    """Goal: time does not jump over the SDK's thread. How: the first query of ten sessions."""
    await restate.register(application(Counter()))
    leaps = restate.time.leaps
    for key in range(10):
        assert await restate.call(f"Notes/{key}/add", "first") == 1
    assert restate.time.leaps == leaps


@pytest.mark.medium
@pytest.mark.parametrize("scope", [None, "acme"])
@pytest.mark.parametrize(
    "target",
    ["Notes/a/inserts", "Anew/a/steps", "Notes/a/calls", "Plain/a/writes", "Plain/a/asks_to_wait"],
)
async def test_the_policy_ends_a_call_that_keeps_failing(
    restate: Cluster, tries: Counter[str], target: str, scope: str | None
) -> None:
    """Goal: no attempt counts as the first. How: handlers that write before they fail."""
    await restate.register(application(tries))
    with pytest.raises(HandlerFailed, match="no luck"):
        await restate.call(target, scope=scope)
    assert tries["handler"] == ATTEMPTS_MAX


@pytest.mark.slow
async def test_the_policy_ends_a_session_that_hangs(restate: Cluster, tries: Counter[str]) -> None:
    """Goal: starting over after silence is bounded. How: a handler that waits for nothing."""
    await restate.register(application(tries))
    sent = await restate.send("Notes/a/hangs")
    while (await sent.status()).status != "completed":
        assert tries["handler"] <= FREE_TIMEOUTS_MAX + ATTEMPTS_MAX
        await asyncio.sleep(0.05)
    assert tries["handler"] == FREE_TIMEOUTS_MAX + ATTEMPTS_MAX


async def test_a_new_leader_continues_the_count(restate: Cluster, tries: Counter[str]) -> None:
    """Goal: restarts give no further attempts. How: restart the node after the second."""
    await restate.register(application(tries))
    sent = await restate.send("Plain/a/two_steps")
    while tries["handler"] < 2:
        await restate.time.advance(20)
    assert (await sent.status()).columns["last_failure_count"] == 2
    assert [event["failure_count"] for event in await sent.events()] == [3, 2]
    restate.kill("n1")
    await restate.start("n1")
    with pytest.raises(HandlerFailed):
        await sent.attach()
    assert tries["handler"] == ATTEMPTS_MAX


async def test_a_repeated_call_is_progress(restate: Cluster, tries: Counter[str]) -> None:
    """Goal: a handler that polls is not killed. How: it fails once after each equal call."""
    await restate.register(application(tries))
    await restate.call("Plain/a/polls")
    assert len(tries) == 2 * ATTEMPTS_MAX


async def test_each_step_has_its_attempts(restate: Cluster, tries: Counter[str]) -> None:
    """Goal: progress resets the count. How: equal steps, and one with its own policy."""
    await restate.register(application(tries))
    await restate.call("Plain/a/long_way")
    assert tries.total() == 4 * ATTEMPTS_MAX + ATTEMPTS_MAX + 2
