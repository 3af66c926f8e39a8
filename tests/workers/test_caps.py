"""An operator's caps on retention and attempts, on whole nodes in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
import restate

from restate_node import Tasks, current_job
from restate_node.node.reloading.live_settings import Settings
from restate_node.protocol.comparison.verdict import ComparisonStatus
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    InvocationRecord,
    decode_invocation,
    read_invocation,
)
from restate_node.protocol.partition.rows.tables import rows_of
from restate_node.tasks import handler as task_handler
from restate_node.tasks import job_log
from restate_node.types.execution.invocations import (
    InvocationLimits,
    Origin,
    Retention,
    parse_id_text,
)
from restate_node.types.log.replication import ReplicationProperty
from tests.waiting import until
from tests.workers.worker_world import NAMES, WorkerProcess, WorkerWorld, run

pytestmark = pytest.mark.medium
LONG = timedelta(days=10)
LONG_MS = 864_000_000
CAPS = {
    "journal_retention_ms_max": 60_000,
    "idempotency_retention_ms_max": 120_000,
    "workflow_completion_retention_ms_max": 180_000,
}


def shop_app(attempts: Counter[str], then: Any = "pause") -> Any:
    policy = restate.InvocationRetryPolicy(max_attempts=500, on_max_attempts=then)
    kept: dict[str, Any] = {"journal_retention": LONG, "idempotency_retention": LONG}
    shop = restate.Service("Shop", invocation_retry_policy=policy, **kept)
    flow = restate.Workflow("Flow")

    @shop.handler()
    async def order(ctx: restate.Context) -> None: ...

    @shop.handler()
    async def delegate(ctx: restate.Context) -> str:
        return await ctx.service_send(order, None).invocation_id()

    @shop.handler()
    async def fail(ctx: restate.Context) -> None:
        attempts[ctx.request().id] += 1
        raise RuntimeError("out of order")

    @flow.main("run", workflow_retention=LONG)
    async def main(ctx: restate.WorkflowContext) -> None: ...

    return restate.app([shop, flow])


async def post(process: WorkerProcess, path: str) -> Any:
    return await process.run(process.node.request("POST", path))


async def send(process: WorkerProcess, path: str) -> str:
    return (await post(process, f"{path}/send"))["invocationId"]


def records(world: WorkerWorld, invocation: str) -> list[InvocationRecord]:
    """The invocation in each replica that has it."""
    found = (
        read_invocation(processor.store, parse_id_text(invocation))
        for node in world.nodes.values()
        for status in node.partitions.statuses()
        if (processor := node.partitions.processor(status.partition))
    )
    return [record for record in found if record is not None]


def all_records(world: WorkerWorld) -> list[InvocationRecord]:
    partitions = world.nodes["node-1"].partitions
    stores = [partitions.processor(status.partition).store for status in partitions.statuses()]
    rows = (row for store in stores for row in rows_of(store, INVOCATION))
    return [decode_invocation(key.removeprefix(INVOCATION), raw) for key, raw in rows]


def leader_of(world: WorkerWorld, invocation: str) -> str:
    return next(
        name
        for name, node in world.nodes.items()
        for status in node.partitions.statuses()
        if status.effective_mode.name == "LEADER"
        and read_invocation(
            node.partitions.processor(status.partition).store, parse_id_text(invocation)
        )
    )


def stage_of(world: WorkerWorld, invocation: str) -> str:
    return records(world, invocation)[0].stage.name


async def retention_of(world: WorkerWorld, invocation: str) -> InvocationLimits:
    await until(lambda: records(world, invocation))
    return records(world, invocation)[0].retention


async def set_caps(world: WorkerWorld, name: str, **caps: int | None) -> None:
    async def reload() -> None:
        live = world.nodes[name].live
        live.apply(Settings(replace(live.options, **caps)))

    await world.run(name, reload())


def test_caps_on_retention_hold_for_new_calls_only() -> None:
    """Goal: each way to call gets the caps, and no stored invocation changes. How: calls before the
    caps are set, under them, and after they are lifted.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        shop = await world.connect(shop_app(Counter()))
        before = await send(shop, "/Shop/order")
        await set_caps(world, "node-1", **CAPS)
        capped = [await send(shop, "/Shop/order"), await post(shop, "/Shop/delegate")]
        workflow = await send(shop, "/Flow/a/run")
        await set_caps(world, "node-1", **dict.fromkeys(CAPS))
        after = await send(shop, "/Shop/order")
        for invocation in capped:
            assert await retention_of(world, invocation) == Retention(120_000, 60_000)
        assert await retention_of(world, workflow) == Retention(180_000, 60_000)
        await asyncio.sleep(200)
        assert not any(records(world, one) for one in (*capped, workflow))
        for invocation in (before, after):
            assert await retention_of(world, invocation) == Retention(LONG_MS, LONG_MS)

    run(story)


@pytest.mark.parametrize(("then", "stage"), [("pause", "PAUSED"), ("kill", "COMPLETED")])
def test_the_cap_on_attempts_leads_to_the_policys_own_end(then: str, stage: str) -> None:
    """Goal: three attempts instead of 500. How: a handler that always fails."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(retry_attempts_max=3)
        invocation = await send(await world.connect(shop_app(attempts, then)), "/Shop/fail")
        await until(lambda: [one.stage.name for one in records(world, invocation)] == [stage])
        assert attempts == {invocation: 3}

    attempts = Counter[str]()
    run(story)


def test_the_cap_leaves_an_unlimited_policy_alone() -> None:
    """Goal: as in Restate; a call that is stored with the cap keeps it, and so does a job. How: the
    default policy becomes unlimited between two calls.
    """
    bank, jobs, attempts = restate.Service("Bank"), Tasks("Jobs"), Counter[str]()

    @bank.handler()
    async def charge(ctx: restate.Context) -> None:
        attempts[ctx.request().id] += 1
        raise OSError("the bank is down")

    @jobs.task(retries=10)
    async def export() -> None:
        attempts["job"] += 1
        raise OSError("again")

    async def story(world: WorkerWorld) -> None:
        await world.cluster(retry_attempts_max=3)
        process = await world.connect(restate.app([bank, jobs.service]))
        before = (await post(process, "/Bank/charge/send?delay=5s"))["invocationId"]
        policy = replace(world.nodes["node-1"].options.default_retry_policy, attempts_max=None)
        await set_caps(world, "node-1", default_retry_policy=policy)
        after = await send(process, "/Bank/charge")
        await process.run(process.node.request("POST", "/Jobs/export/send", {}))
        await until(lambda: attempts[after] == 8, 200)
        assert (attempts[before], attempts["job"]) == (3, 3)
        shown = await process.run(process.node.admin("GET", "/services/Bank"))
        assert shown["retry_policy"].get("max_attempts") is None

    run(story)


def test_a_new_or_lower_cap_spares_stored_invocations() -> None:
    """Goal: setting the key kills no call that is retrying. How: one call before the cap, one under
    it, and one after it is lowered.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        shop = await world.connect(shop_app(attempts, "kill"))
        sent = []
        for cap in (None, 4, 2):
            await set_caps(world, "node-1", retry_attempts_max=cap)
            sent.append(await send(shop, "/Shop/fail"))
        await until(lambda: attempts[sent[0]] == 6, 100)
        assert [attempts[one] for one in sent] == [6, 4, 2]

    attempts = Counter[str]()
    run(story)


def test_a_lifted_cap_frees_a_paused_call() -> None:
    """Goal: a resume gives the attempts that are in effect. How: resume it twice."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(retry_attempts_max=2)
        shop = await world.connect(shop_app(attempts))
        invocation = await send(shop, "/Shop/fail")
        for count, cap in ((2, 2), (4, None)):
            await asyncio.sleep(10)
            assert (attempts[invocation], stage_of(world, invocation)) == (count, "PAUSED")
            await set_caps(world, "node-1", retry_attempts_max=cap)
            await shop.run(shop.node.admin("PATCH", f"/invocations/{invocation}/resume"))
        await until(lambda: attempts[invocation] == 8)

    attempts = Counter[str]()
    run(story)


def test_each_way_to_start_an_invocation_stores_the_cap() -> None:
    """Goal: none escapes it. How: a call, a handler's send, a restart, a schedule and a hook."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(retry_attempts_max=2, default_on_failure="Shop/order")
        shop = await world.connect(shop_app(Counter(), "kill"))
        await post(shop, "/Shop/delegate")
        failed = await send(shop, "/Shop/fail")
        await until(lambda: stage_of(world, failed) == "COMPLETED")
        await shop.run(shop.node.admin("PATCH", f"/invocations/{failed}/restart-as-new"))
        await shop.run(shop.node.schedule("each", "Shop/order", every="2s"))
        await asyncio.sleep(3)
        assert (await shop.run(shop.node.admin("GET", "/schedules/each")))["started"]
        found = {(one.origin, one.retention.attempts_max) for one in all_records(world)}
        assert found == {(origin, 2) for origin in Origin}

    run(story)


def test_nodes_with_different_caps_keep_equal_replicas() -> None:
    """Goal: no replica reads a cap. How: each node accepts calls, and leads some of them."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3, default_replication=ReplicationProperty.of_nodes(3))
        await set_caps(world, "node-1", **CAPS)
        await set_caps(world, "node-2", journal_retention_ms_max=0)
        for name, cap in (caps := {"node-1": 4, "node-2": 2, "node-3": 3}).items():
            await set_caps(world, name, retry_attempts_max=cap)
        await world.connect(shop_app(attempts))
        kept: set[InvocationLimits] = set()
        expected: dict[str, int] = {}
        for name in NAMES:
            caller = await world.connect(None, name)
            await post(caller, "/Shop/delegate")
            for invocation in [await send(caller, "/Shop/fail") for _ in range(3)]:
                kept.add(await retention_of(world, invocation))
                expected[invocation] = max(caps[name], caps[leader_of(world, invocation)])
        await asyncio.sleep(15)
        assert len(kept) == 3 and attempts == expected and len(set(expected.values())) > 1
        verdicts = [
            await world.run(name, node.partitions.processor(status.partition).compare())
            for name, node in world.nodes.items()
            for status in node.partitions.statuses()
            if status.effective_mode.name == "LEADER"
        ]
        found = [(verdict.result, len(verdict.compared)) for verdict in verdicts]
        assert found == [(ComparisonStatus.EQUAL, 3)] * 6

    attempts = Counter[str]()
    run(story)


def test_a_new_cap_spares_a_stored_job() -> None:
    """Goal: neither its node nor its worker ends it early. How: set the cap in between."""
    jobs, seen = Tasks("Jobs"), []

    @jobs.task(retries=3)
    async def export() -> None:
        seen.append(current_job().is_last_attempt)
        raise OSError("again")

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        worker = await world.connect(jobs)
        job = await worker.run(worker.node.request("POST", "/Jobs/export/send", {}))
        await until(lambda: seen)
        await set_caps(world, "node-1", retry_attempts_max=2)
        await until(lambda: stage_of(world, job["invocationId"]) == "COMPLETED", 100)

    run(story)
    assert seen == [False, False, False, True]


@pytest.mark.parametrize("knows_caps", [True, False], ids=["worker", "older worker"])
def test_caps_hold_for_jobs(knows_caps: bool, caplog, monkeypatch) -> None:
    """Goal: a job ends at the cap, and its worker says so once. How: two jobs with ten retries."""
    jobs, seen = Tasks("Jobs"), []
    job_log.warn_once.cache_clear()
    if not knows_caps:
        monkeypatch.setattr(task_handler, "ATTEMPTS_CAP_HEADER", "x-unknown")

    @jobs.task(retries=10)
    async def export() -> None:
        seen.append(current_job().is_last_attempt)
        raise OSError("again")

    async def story(world: WorkerWorld) -> None:
        await world.cluster(retry_attempts_max=3, idempotency_retention_ms_max=120_000)
        worker = await world.connect(jobs)
        for _ in range(2):
            job = await worker.run(worker.node.request("POST", "/Jobs/export/send", {}))
            await asyncio.sleep(60)
            (record,) = records(world, job["invocationId"])
            assert record.stage.name == ("COMPLETED" if knows_caps else "PAUSED")

    run(story)
    assert seen == [False, False, knows_caps] * 2
    warned = [line for line in caplog.messages if "the node sets" in line]
    assert (
        warned
        == [
            "the keys and results of Jobs/export are kept for only 2m: the node sets "
            "max-idempotency-retention",
            "Jobs/export gets 2 of its 10 retries: the node sets max-retry-policy-max-attempts = 3",
        ][: 1 + knows_caps]
    )
