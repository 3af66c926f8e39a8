"""Workers that dial in share the work of a cluster, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
import restate

from restate_node.embedding import (
    ConfigurationError,
    EmbeddingError,
    NotSentError,
    OutcomeUnknownError,
)
from restate_node.node.reloading.live_settings import Settings
from restate_node.node.worker_gateway.link_handler import LinkHandler
from restate_node.runtime.link.connection import FRAME_HEAD
from restate_node.types.options.auth import AuthOptions
from restate_node.types.options.workers import WorkersOptions
from tests.access.guarded_node import entry, token
from tests.waiting import until
from tests.workers.shop_app import Steps
from tests.workers.worker_world import NAMES, WorkerProcess, WorkerWorld, run


def call(caller: WorkerProcess, path: str, document: object = None) -> asyncio.Task[Any]:
    return caller.run(caller.node.request("POST", path, document))


def work(caller: WorkerProcess, title: object = "", seconds: float = 0.1) -> asyncio.Task[Any]:
    """Its ticket chooses a partition for 64 calls in a row, so many calls reach all."""
    return call(caller, "/Shop/work", [str(title), seconds])


@pytest.mark.medium
def test_one_slot_is_one_across_all_leaders() -> None:
    """Goal: `concurrency=1` holds on three nodes, and callers do not starve their callees. How:
    one worker gets calls and delegations for all partitions, and large values through a relay.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3)
        steps = Steps()
        await world.connect(steps.app("only"), "node-2", slots=1)
        callers = [await world.connect(None, name) for name in NAMES * 4]
        calls = [work(caller, number) for number, caller in enumerate(callers)]
        calls += [call(caller, "/Shop/delegate", ["callee", 0.1]) for caller in callers]
        async with asyncio.timeout(20):
            assert set(await asyncio.gather(*calls)) == {"only"}
        assert (steps.running_max, len(steps.begun)) == (1, 24)
        large = "x" * 700_000
        assert set(
            await asyncio.gather(*(call(one, "/Shop/echo", large) for one in callers[:4]))
        ) == {large}

    run(story)


@pytest.mark.medium
def test_no_attempt_waits_while_another_node_has_room() -> None:
    """Goal: a long step holds up nothing else, and load spreads. How: two workers with one slot
    at different nodes; then two without a limit.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3)
        steps, caller = Steps(), await world.connect(None, "node-1")
        limited = [await world.connect(steps.app(name), name, slots=1) for name in NAMES[1:]]
        long = work(caller, "long", 6)
        await until(lambda: steps.begun)
        async with asyncio.timeout(5):
            others = set(await asyncio.gather(*(work(caller, number) for number in range(20))))
        assert others | {await long} == set(NAMES[1:]) and len(others) == 1
        for worker, name in zip(limited, NAMES[1:], strict=True):
            await worker.stop()
            await world.connect(steps.app(name), name)
        shares = Counter(await asyncio.gather(*(work(caller, seconds=1) for _ in range(60))))
        assert min(shares[name] for name in NAMES[1:]) >= 15, shares

    run(story)


@pytest.mark.slow
def test_absence_and_orderly_ends_use_no_retries() -> None:
    """Goal: only a crash is a failure. How: handlers with one attempt wait for a worker, outlast
    its stop, its node's stop, and a step that is longer than its time to stop.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3)
        steps, caller = Steps(), await world.connect(None, "node-1")
        first = await world.connect(steps.app("first"), "node-2")
        short, long = work(caller, "short", 2), work(caller, "long", 8)
        await until(lambda: len(steps.begun) == 2)
        await first.stop()
        await asyncio.sleep(15)
        await world.connect(steps.app("second"), "node-3", "node-2")
        assert (await short, await long) == ("first", "second")
        assert steps.begun[2:] == [("second", "long")]

        moving = work(caller, "moving", 2)
        await until(lambda: len(steps.begun) == 4)
        world.nodes["node-3"].tasks.request_shutdown("a test")
        assert await moving == "second" and len(steps.begun) == 4

    run(story)


@pytest.mark.medium
def test_an_open_call_survives_its_node() -> None:
    """Goal: it stays one invocation. How: kill the node of caller and worker during a step."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3)
        steps = Steps()
        worker = await world.connect(steps.app("only", policy=None), "node-3", "node-2", slots=1)
        await asyncio.sleep(15)  # The metadata servers have formed their group.
        open_call = work(worker, "open", 3)
        await until(lambda: steps.begun)
        world.kill("node-3")
        assert await open_call == "only" and steps.running_max == 1
        assert len(await worker.run(worker.node.invocations(service="Shop"))) == 1

    run(story)


def test_a_silent_worker_is_noticed() -> None:
    """Goal: within 15 s, and meanwhile it gets no further attempts. How: its pipes go dead."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        steps = Steps()
        silent = await world.connect(steps.app("silent", policy=None))
        other = await world.connect(steps.app("other", policy=None))
        silent.vanish()
        async with asyncio.timeout(15):
            early = [work(other), work(other)]
            await asyncio.sleep(3)
            async with asyncio.timeout(1):
                await asyncio.gather(*(work(other) for _ in range(10)))
            assert await asyncio.gather(*early) == ["other", "other"]

    run(story)


def test_new_calls_go_to_the_newest_version() -> None:
    """Goal: also those that already wait, and whatever starts later. How: a call waits for the
    first version when the second arrives; then the first returns, before and after its removal.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        steps, caller = Steps(), await world.connect(None)
        await (await world.connect(steps.app("old"))).stop()
        waiting = work(caller)
        await asyncio.sleep(1)
        await world.connect(steps.app("new"), version="v2")
        assert await waiting == "new"
        await world.connect(steps.app("old"))
        assert await work(caller) == "new"
        listed = (await caller.run(caller.node.admin("GET", "/deployments")))["deployments"]
        (old,) = [one["id"] for one in listed if one["uri"] == "connect://shop/v1"]
        await caller.run(caller.node.admin("DELETE", f"/deployments/{old}?force=true"))
        await until(lambda: len(world.nodes["node-1"].cache.schema.value.deployments) == 2)
        assert await work(caller) == "new"

    run(story)


def test_workers_of_one_version_may_serve_different_services() -> None:
    """Goal: none takes the other's away, or gets its attempts. How: one worker for each."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        steps = Steps()
        caller = await world.connect(steps.app("shop"))
        await world.connect(steps.app("mail", "Mail"))
        for _ in range(3):
            assert await work(caller) == "shop"
            assert await call(caller, "/Mail/work", ["", 0]) == "mail"

    run(story)


def test_the_application_manages_its_work() -> None:
    """Goal: schedules, lists and cancellations through the link. How: each twice."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        steps = Steps()
        worker = await world.connect(steps.app("only", policy=None))
        await worker.run(manage(worker.node, steps))

    async def manage(node: Any, steps: Steps) -> None:
        for title in ("first", "first", "second"):
            await node.schedule("tick", "Shop/work", every=timedelta(hours=1), arg=[title, 0])
        assert (await node.admin("GET", "/schedules/tick"))["body"] == ["second", 0]
        assert [await node.unschedule("tick") for _ in range(2)] == [True, False]
        with pytest.raises(EmbeddingError, match="cron"):
            await node.schedule("bad", "Shop/work", cron="every night")

        waiting = (await node.request("POST", "/Shop/wait/send"))["invocationId"]
        await node.request("POST", "/Shop/echo", "done")
        assert [one.id for one in await node.invocations(status="unfinished")] == [waiting]
        assert [await node.cancel(waiting) for _ in range(2)] == [True, False]
        await node.idle()
        assert steps.begun[-1] == ("only", "undo") and steps.running == 0
        (stopped,) = await node.invocations(service="Shop", handler="wait", status="stopped")
        assert stopped.id == waiting and "409" in stopped.failure
        assert await node.invocations(status="failed") == []
        assert [one.handler for one in await node.invocations(limit=1)] == ["echo"]
        with pytest.raises(EmbeddingError, match="the status must be one of"):
            await node.invocations(status="broken")
        with pytest.raises(EmbeddingError, match="invalid"):
            await node.cancel("4711")

    run(story)


def test_tokens_decide_who_serves() -> None:
    """Goal: the role, its limits, ownership and revocation. How: a table of tokens, and then one
    is removed under its worker.
    """
    entries = (
        entry("shop", "serve", application="shop"),
        entry("any", "serve"),
        entry("mail", "serve", services=("Mail",)),
        entry("caller", "invoke"),
    )

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        node, steps = world.nodes["node-1"], Steps()
        options = replace(
            node.options, workers=WorkersOptions(bind_port=1), auth=AuthOptions(tokens_file="t")
        )
        node.live.apply(Settings(options, entries))
        worker = await world.connect(steps.app("shop"), token=token("shop"))
        for name, application, expected in (
            (None, "shop", "this port needs a token"),
            ("unknown", "shop", "the token is not known"),
            ("caller", "shop", "needs the role serve,"),
            ("shop", "other", "serve for the application other"),
            ("mail", "other", "serve for Shop"),
            ("any", "other", "the service Shop belongs to the application shop"),
            ("any", "a b", "not a name for an application"),
        ):
            with pytest.raises(EmbeddingError, match=expected):
                await world.connect(steps.app("x"), name=application, token=name and token(name))
        with pytest.raises(restate.HttpError, match="403"):
            await work(worker)
        caller = await world.connect(None, token=token("caller"))
        assert await work(caller) == "shop"
        with pytest.raises(restate.HttpError, match="403"):
            await caller.run(caller.node.invocations())
        node.live.apply(Settings(options, entries[1:]))
        await until(lambda: not node.workers.worker_counts(), 2)
        with pytest.raises(EmbeddingError, match="was revoked"):
            await work(worker)

    run(story)


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        FRAME_HEAD.pack(0, 1, 1 << 20),
        FRAME_HEAD.pack(0, 1, 2) + b"[]",
        FRAME_HEAD.pack(0, 1, 20) + b'["GET","/Shop/x",[]]',
    ],
    ids=["silent", "large", "malformed", "no join"],
)
def test_strangers_are_closed(sent: bytes) -> None:
    """Goal: without a join, a connection gets little time and memory. How: bytes by hand."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()

        async def receive() -> LinkHandler:
            guest = LinkHandler(world.ports["node-1"], "10.0.0.2")
            guest.link.data_received(sent)
            return guest

        guest = await world.run("node-1", receive())
        await until(lambda: not guest.link.is_open, 0.1 if sent else 7)

    run(story)


@pytest.mark.parametrize(("cut_s", "is_repeated"), [(45, True), (68, False)])
def test_a_call_is_not_repeated_when_its_outcome_may_be_gone(cut_s: int, is_repeated: bool) -> None:
    """Goal: it never runs twice. How: a handler keeps no outcome, and ends while its caller is
    cut off for so long.
    """
    forgetful, runs = restate.Service("Forgetful", idempotency_retention=timedelta(0)), []

    @forgetful.handler()
    async def count(ctx: restate.Context) -> int:
        runs.append(ctx.request().id)
        await asyncio.sleep(1)
        return len(runs)

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        await world.connect(restate.app([forgetful]))
        caller = await world.connect(None)
        open_call = call(caller, "/Forgetful/count")
        await until(lambda: runs)
        world.network.cut(caller.life.host, "node-1")
        await asyncio.sleep(cut_s)
        world.network.heal()
        (result,) = await asyncio.gather(open_call, return_exceptions=True)
        assert len(runs) == 1
        assert result == 1 if is_repeated else "check whether the request was done" in str(result)

    run(story)


def test_results_and_arguments_of_the_client() -> None:
    """Goal: the outcome of a send, with its reason; and values that views pass on unchecked."""
    carts = restate.VirtualObject("Cart")

    @carts.handler()
    async def pay(ctx: restate.ObjectContext, seconds: int) -> list[str]:
        if seconds < 0:
            raise restate.TerminalError("the card was declined", 402)
        await ctx.run_typed("wait", asyncio.sleep, delay=seconds)
        return [ctx.key()]

    async def use(node: Any) -> None:
        sent = await node.client.object_send(pay, 0, 5, send_delay=timedelta(seconds=-2))
        for timeout_s in (0, 1):
            with pytest.raises(TimeoutError):
                await node.result(sent.invocation_id, timeout_s=timeout_s)
        for timeout_s in (10, 0, None):
            assert await node.result(sent.invocation_id, timeout_s=timeout_s) == ["0"]
        sent = await node.client.object_send(pay, "a", -1)
        for failing in (node.result(sent.invocation_id), node.client.object_call(pay, "a", -1)):
            with pytest.raises(restate.HttpError, match=r"HTTP 402: .*: the card was declined$"):
                await failing
        for empty in ({"idempotency_key": ""}, {"headers": {"Idempotency-Key": ""}}):
            with pytest.raises(ConfigurationError, match="idempotency key is empty"):
                await node.client.object_call(pay, "a", 0, **empty)

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        key = "publickeyv1_w7YHemBctH5Ck2nQRQ47iBBqhNHy4FV7t2Usbye2A6f"
        with pytest.raises(ConfigurationError, match="remove identity_keys="):
            await world.connect(restate.app([carts], identity_keys=[key]))
        worker = await world.connect(restate.app([carts]))
        await worker.run(use(worker.node))

    run(story)


def test_the_request_timeout_bounds_only_outages() -> None:
    """Goal: a long call succeeds, and errors say whether a request may have run."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        worker = await world.connect(Steps().app("only"), request_timeout_s=2)

        async def call() -> object:
            try:
                return await worker.node.request("POST", "/Shop/work", ["step", 20])
            except EmbeddingError as error:
                return type(error)

        assert await worker.run(call()) == "only"
        sent = worker.run(call())
        await asyncio.sleep(5)
        world.kill("node-1")
        assert await asyncio.wait_for(sent, 3) is OutcomeUnknownError
        for _ in range(2):
            await asyncio.sleep(40)
            assert await asyncio.wait_for(worker.run(call()), 2.1) is NotSentError

    run(story)


def test_a_paused_call_shows_the_line_of_its_step() -> None:
    """Goal: also behind a long cause, as HTTP libraries have. The web UI shows the same event."""
    policy = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="pause")
    mail = restate.Service("Mail", invocation_retry_policy=policy)

    def render() -> None:
        raise KeyError("surname") from OSError("long " * 2000)

    @mail.handler()
    async def post(ctx: restate.Context) -> None:
        await ctx.run_typed("render", render)

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        worker = await world.connect(restate.app([mail]))
        await worker.run(worker.node.client.service_send(post, None))
        await worker.run(worker.node.idle())
        (paused,) = await worker.run(worker.node.invocations(status="paused"))
        assert 'raise KeyError("surname")' in paused.failure

    run(story)
