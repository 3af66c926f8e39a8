"""Flow control in whole clusters, in virtual time."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
import restate as sdk

from restate_node.testing import Cluster, HandlerFailed, NotPossible
from restate_node.types import introspection as sql
from restate_node.types.partition_keys import partition_key_of_scope

KEY = partition_key_of_scope("s")
MINUTE = timedelta(minutes=1)
THRICE = sdk.InvocationRetryPolicy(
    initial_interval=MINUTE, max_interval=MINUTE, max_attempts=3, on_max_attempts="kill"
)

work = sdk.Service("Work", invocation_retry_policy=THRICE)
item = sdk.VirtualObject("Item")


@work.handler()
async def nothing(_: sdk.Context) -> None:
    pass


@work.handler()
async def fail(_: sdk.Context) -> None:
    raise RuntimeError("not today")


@work.handler()
async def sleep(ctx: sdk.Context) -> None:
    await ctx.sleep(MINUTE)


@item.handler()
async def hold(_: sdk.ObjectContext) -> None:
    await asyncio.sleep(30)


APP = sdk.app([work, item])


@pytest.mark.restate(app=APP, nodes=3)
async def test_a_rate_survives_its_leader(restate: Cluster) -> None:
    """Goal: a new leader has no new tokens, and takes new rules. How: kill the old one."""
    await restate.set_rule("s", rate=1, per="hour")
    before = restate.time.now()
    await restate.call("Work/nothing", scope="s")
    restate.kill(restate.leader("", scope="s"))
    await restate.call("Work/nothing", scope="s")
    assert restate.time.now() - before >= 60 * MINUTE
    waiting = await restate.send("Work/nothing", scope="s")
    await restate.delete_rule("s")
    await waiting.attach()
    assert restate.time.now() - before < 62 * MINUTE


@pytest.mark.restate(app=APP)
async def test_a_long_backoff_frees_the_slot_and_keeps_count(restate: Cluster) -> None:
    """Goal: others run meanwhile, the failure stays visible, and the retry policy still ends."""
    await restate.set_rule("s", concurrency=1)
    before = restate.time.now()
    failing = await restate.send("Work/fail", scope="s")
    await restate.call("Work/nothing", scope="s")
    status = await failing.status()
    assert (status.status, status.retry_count) == ("ready", 1)
    assert "not today" in str(status.last_failure)
    assert await failing.waits_for() == "its next attempt"
    await restate.time.advance(1.5 * MINUTE)
    assert (await failing.status()).retry_count == 2
    assert len(await restate.rows(sql.SYS_JOURNAL_EVENTS, KEY)) == 1
    with pytest.raises(HandlerFailed, match="not today"):
        await failing.attach()
    assert 2 * MINUTE <= restate.time.now() - before < 3 * MINUTE


@pytest.mark.restate(app=APP)
async def test_the_scheduler_table_shows_locks_and_delays(restate: Cluster) -> None:
    """Goal: each queue names its next call, and what holds that back."""
    holder, locked_out = [await restate.send("Item/k/hold", scope="s") for _ in range(2)]
    _, soon = [await restate.send("Work/nothing", scope="s", delay=s) for s in (99, 50)]
    rows = await restate.rows(sql.SYS_SCHEDULER, KEY)
    found = {row["head_entry_id"]: (row["status"], row["blocked_on"]) for row in rows}
    assert found == {locked_out.id: ("blocked", "lock"), soon.id: ("scheduled", None)}
    [lock] = await restate.rows(sql.SYS_LOCKS, KEY)
    assert (lock["scope"], lock["lock_name"], lock["acquired_by"]) == ("s", "Item/k", holder.id)


@pytest.mark.restate(app=APP)
async def test_rows_of_calls_that_wait_for_a_slot(restate: Cluster) -> None:
    """Goal: statuses, locks and durations are those that Restate 1.8.1 shows."""
    await restate.set_rule("s", concurrency=1)
    cancelled = await restate.send("Work/sleep", scope="s")
    await cancelled.cancel()
    failed = await restate.send("Work/fail", scope="s")
    await restate.time.advance(timedelta(seconds=55))
    running, new = [await restate.send(f"Item/{key}/hold", scope="s") for key in "ab"]
    await restate.time.advance(timedelta(seconds=25))
    rows = await restate.rows(sql.SYS_VQUEUES, KEY)
    assert {row["entry_id"]: (row["status"], row["has_lock"]) for row in rows} == {
        cancelled.id: ("cancelled", False),
        failed.id: ("backing-off", False),
        running.id: ("started", True),
        new.id: ("new", False),
    }
    assert [row["acquired_by"] for row in await restate.rows(sql.SYS_LOCKS, KEY)] == [running.id]
    heads = {row["head_entry_id"]: row for row in await restate.rows(sql.SYS_SCHEDULER, KEY)}
    assert heads[failed.id]["status"] == "blocked"
    assert 25_000 <= heads[new.id]["concurrency_rules_block_duration"] < 30_000


async def test_a_limit_of_zero_is_refused(restate: Cluster) -> None:
    """Goal: tests get the checks of the admin API."""
    with pytest.raises(NotPossible, match="concurrency"):
        await restate.set_rule("s", concurrency=0)
