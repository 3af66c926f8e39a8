"""`invocation-throttling` and `action-throttling` on whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest
import restate
from restate.exceptions import RetryableError

from restate_node import Tasks, testing
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.roles.admin.grpc.invocation_explainer import InvocationExplainer
from restate_node.tools.ctl.output.times import TimeFormat, TimeStyle
from restate_node.tools.ctl.output.wait_reasons import explanation
from restate_node.types.execution.jobs import SIGNATURE_HEADER
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.throttling import ThrottlingOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.wire.pb.operator_pb2 import ExplainInvocationRequest
from tests.waiting import until
from tests.workers.test_caps import records, send
from tests.workers.worker_world import WorkerWorld, run

pytestmark = pytest.mark.medium
SECOND = timedelta(seconds=1)
STARTS = "waits for the throttle worker.invoker.invocation-throttling"
ACTIONS = "waits for the throttle worker.invoker.action-throttling"


class Shop:
    """A node with one worker. Each failure of an attempt ends its invocation, but for `flaky`."""

    def __init__(self, world: WorkerWorld) -> None:
        self.world = world
        self.times = defaultdict[str, list[float]](list)

    def note(self, what: str) -> None:
        self.times[what].append(self.world.loop.time())

    def _app(self) -> Any:
        once = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")
        shop = restate.VirtualObject(
            "Shop", invocation_retry_policy=once, inactivity_timeout=SECOND, abort_timeout=SECOND
        )
        again = restate.InvocationRetryPolicy(initial_interval=2 * SECOND, max_attempts=2)

        @shop.handler()
        async def order(ctx: restate.ObjectContext) -> None:
            self.note("order")

        @shop.handler()
        async def fill(ctx: restate.ObjectContext) -> None:
            self.note("fill")
            for number in range(20):
                ctx.set(f"k{number}", 1)

        @shop.handler()
        async def steps(ctx: restate.ObjectContext) -> None:
            async def step(number: int) -> None:
                self.note("step")
                self.note(f"step {number}")

            try:
                for number in range(3):
                    await ctx.run_typed("step", step, number=number)
                await ctx.sleep(timedelta(days=1))
            except restate.TerminalError:
                self.note("undone")
                raise

        @shop.handler(inactivity_timeout=60 * SECOND)
        async def slow(ctx: restate.ObjectContext) -> None:
            async def step() -> None:
                self.note("slow")
                await asyncio.sleep(20)

            await ctx.run_typed("step", step)

        @shop.handler(invocation_retry_policy=again)
        async def flaky(ctx: restate.ObjectContext) -> None:
            self.note("flaky")
            if len(self.times["flaky"]) == 1:
                raise RuntimeError("not yet")

        return restate.app([shop])

    async def open(self, app: Any = None, *, over_http: bool = False, **rates: str) -> None:
        limits = {
            f"{name}_throttling": ThrottlingOptions(rate=rate, capacity=1)
            for name, rate in rates.items()
        }
        await self.world.cluster(worker=WorkerOptions(invoker=InvokerOptions(**limits)))
        if over_http:
            await self.world.serve_over_http(self._app())
        else:
            self.worker = await self.world.connect(app or self._app())
        self.caller = await self.world.connect(None)

    async def send(self, handler: str, key: object = "k") -> str:
        return await send(self.caller, f"/Shop/{key}/{handler}")

    async def operate(self, invocation: str, action: str) -> None:
        path = f"/invocations/{invocation}/{action}"
        await self.caller.run(self.caller.node.admin("PATCH", path))

    async def explained(self, invocation: str) -> Any:
        node = self.world.nodes["node-1"]
        explainer = InvocationExplainer(node.parts.calls, node.cache.schema)
        request = ExplainInvocationRequest(id=invocation)
        return await self.world.run("node-1", explainer.explain_invocation(request))

    async def why(self, invocation: str) -> str:
        return explanation(await self.explained(invocation), TimeStyle(TimeFormat.HUMAN, 0))[0]

    async def outcome(self, invocation: str, within_s: float) -> str:
        def has_ended() -> bool:
            return any(one.stage.name == "COMPLETED" for one in records(self.world, invocation))

        await until(has_ended, within_s)
        return (await self.explained(invocation)).chain[0].status

    async def findings(self) -> list[str]:
        """What `doctor` says about the calls."""
        facts = await self.world.run("node-1", self.world.nodes["node-1"].doctor.collect())
        codes = ("backlog-grows", "handler-fails")
        return [one.summary for one in judge(facts).findings if one.code in codes]

    def gaps(self, what: str) -> list[float]:
        return [later - earlier for earlier, later in pairwise(self.times[what])]


def in_shop(test: Callable[[Shop], Awaitable[None]]) -> Callable[[], None]:
    def run_test() -> None:
        run(lambda world: test(Shop(world)))

    run_test.__doc__ = test.__doc__
    return run_test


@in_shop
async def test_calls_start_at_the_rate_and_wait_in_the_queue(shop):
    """Goal: one rate for all partitions; a waiting call has no task, timeout or failed attempt.
    How: eight calls wait far longer than their timeouts.
    """
    await shop.open(invocation="1/s")
    sent = [await shop.send("order", key) for key in range(8)]
    assert f"{STARTS}: 1 per second" in await shop.why(sent[-1])
    leaders = shop.world.nodes["node-1"].partitions
    invokers = [leaders.processor(one).life.elector.work.invoker for one in (0, 1)]
    assert sum(len(one.begun()) for one in invokers) <= 1
    assert all(one.queued_count("Shop") for one in invokers)
    assert {await shop.outcome(one, 10) for one in sent} == {"succeeded"}
    assert len(gaps := shop.gaps("order")) == 7 and 0.9 < min(gaps) <= max(gaps) < 1.1


@in_shop
async def test_jobs_start_at_the_rate(shop):
    """Goal: jobs are invocations like others. How: four of them."""
    jobs = Tasks("Jobs")

    @jobs.task
    async def mail() -> None:
        shop.note("mail")

    await shop.open(jobs, invocation="1/s")
    for _ in range(4):
        await shop.caller.run(shop.caller.node.request("POST", "/Jobs/mail/send", {}))
    await until(lambda: len(shop.times["mail"]) == 4)
    assert min(shop.gaps("mail")) > 0.9


@in_shop
async def test_calls_that_pile_up_without_a_worker_start_at_the_rate(shop):
    """Goal: a deploy causes no burst; `why` says so, and a cancellation is prompt. How: the next
    worker connects long after all calls have arrived.
    """
    await shop.open(invocation="1/s")
    await shop.worker.stop()
    *sent, cancelled = [await shop.send("order", key) for key in range(8)]
    await asyncio.sleep(20)
    await shop.world.connect(shop._app())
    await until(lambda: shop.times["order"])
    assert f"{STARTS}: 1 per second" in await shop.why(sent[-1])
    assert not list(shop.world.nodes["node-1"].workers.waiting()), "doctor asks for no worker"
    await shop.operate(cancelled, "cancel")
    assert await shop.outcome(cancelled, 0.5) == "cancelled"
    assert {await shop.outcome(one, 10) for one in sent} == {"succeeded"}
    assert shop.gaps("order") == [pytest.approx(1, abs=0.1)] * 6


@in_shop
async def test_jobs_that_wait_for_their_code_start_at_the_rate(shop):
    """Goal: a registration causes no burst. How: the jobs are sent before their worker has the
    argument that they pass.
    """
    old, new = Tasks("Jobs"), Tasks("Jobs")

    @old.task(name="mail")
    async def without_argument() -> None: ...

    @new.task
    async def mail(to: str) -> None:
        shop.note("mail")

    await shop.open(old, invocation="1/s")
    headers = {"content-type": "application/json", SIGNATURE_HEADER: "of the new release"}
    ingress = shop.caller.node._ingress
    for _ in range(6):
        await shop.caller.run(ingress.post("/Jobs/mail/send", headers, b'{"to": "a"}'))
    await asyncio.sleep(100)
    await shop.world.connect(new, version="v2")
    await until(lambda: len(shop.times["mail"]) == 6)
    assert min(shop.gaps("mail")) > 0.9


@in_shop
async def test_a_retry_after_a_long_pause_waits_for_the_throttle(shop):
    """Goal: as at Restate, and `why` says so. How: a pause of 2 s, and a start every 10 s."""
    await shop.open(invocation="6/m")
    invocation = await shop.send("flaky")
    await asyncio.sleep(5)
    assert f"{STARTS}: 6 per minute. Attempt 1 failed" in await shop.why(invocation)
    assert await shop.outcome(invocation, 10) == "succeeded"
    assert shop.gaps("flaky") == [pytest.approx(10, abs=0.2)]


@in_shop
async def test_cancel_and_kill_do_not_wait_for_a_start(shop):
    """Goal: a call that has begun undoes its work, and the others never run. How: use up the one
    start of an hour, with a call that then suspends.
    """
    await shop.open(invocation="1/h")
    begun = await shop.send("steps")
    cancelled, killed, last = [await shop.send("order", key) for key in "abc"]
    await until(lambda: records(shop.world, begun)[0].stage.name == "SUSPENDED")
    for invocation, action in ((cancelled, "cancel"), (killed, "kill"), (begun, "cancel")):
        await shop.operate(invocation, action)
    outcomes = [await shop.outcome(one, 1) for one in (cancelled, killed, begun)]
    assert outcomes == ["cancelled", "killed", "cancelled"]
    assert shop.times["undone"] and not shop.times["order"]
    assert STARTS in await shop.why(last)


@pytest.mark.parametrize("over_http", [False, True], ids=["worker", "service"])
@pytest.mark.parametrize("doubt", ["restart", "pause"])
def test_cancelled_calls_that_may_have_run_keep_to_the_rate(doubt: str, over_http: bool) -> None:
    """Goal: each handler can undo its work, but not all at once, and `why` names `kill`. How: after
    a restart or a pause, the node cannot know that a queued call has never run.
    """

    async def story(world: WorkerWorld) -> None:
        await (shop := Shop(world)).open(over_http=over_http, invocation="2/m")
        first, *sent = [await shop.send("order", key) for key in range(5)]
        assert await shop.outcome(first, 1) == "succeeded"
        if doubt == "restart":
            world.kill("node-1")
            await world.restart("node-1")
            await asyncio.sleep(10)
            del shop.times["order"][0]  # A new process has a full bucket.
        waiting = [one for one in sent if records(world, one)[0].stage.name == "INVOKED"]
        for invocation in waiting:
            for action in ("cancel",) if doubt == "restart" else ("pause", "cancel"):
                await shop.operate(invocation, action)
        said = explanation(await shop.explained(waiting[-1]), TimeStyle(TimeFormat.HUMAN, 0))
        assert STARTS in said[0] and "A kill ends it at once" in said[1]
        for invocation in sent:
            await shop.outcome(invocation, 130)
        assert len(shop.gaps("order")) >= 3 and min(shop.gaps("order")) > 29

    run(story)


@in_shop
async def test_cancelled_calls_that_wait_for_a_worker_keep_to_the_rate(shop):
    """Goal: the worker's return causes no burst. How: a new leader has given them slots."""
    await shop.open(invocation="1/s")
    await shop.worker.stop()
    sent = [await shop.send("order", key) for key in range(5)]
    shop.world.kill("node-1")
    await shop.world.restart("node-1")
    await asyncio.sleep(20)
    for invocation in sent:
        await shop.operate(invocation, "cancel")
    await asyncio.sleep(20)
    await shop.world.connect(shop._app())
    await until(lambda: len(shop.times["order"]) == 5, 60)
    assert min(shop.gaps("order")) > 0.9


@in_shop
async def test_a_cancelled_job_needs_no_token(shop):
    """Goal: it does not begin, so it ends at once. How: cancel it while it is paused."""
    jobs = Tasks("Jobs")

    @jobs.task
    async def mail() -> None:
        shop.note("mail")

    await shop.open(jobs, invocation="1/h")
    for _ in range(2):
        job = await shop.caller.run(shop.caller.node.request("POST", "/Jobs/mail/send", {}))
    for action in ("pause", "cancel"):
        await shop.operate(job["invocationId"], action)
    assert await shop.outcome(job["invocationId"], 1) == "cancelled"
    assert len(shop.times["mail"]) == 1


@pytest.mark.parametrize("pause_s", [1, 5], ids=["during the pause", "after the pause"])
@pytest.mark.parametrize("action", ["resume", "cancel"])
def test_an_operator_starts_no_retry_beyond_the_rate(action: str, pause_s: int) -> None:
    """Goal: the retry of a call without a step waits for its token. How: act twice on it."""

    async def story(world: WorkerWorld) -> None:
        await (shop := Shop(world)).open(invocation="6/m")
        invocation = await shop.send("flaky")
        await asyncio.sleep(pause_s)
        for _ in range(2):
            await shop.operate(invocation, action)
        await shop.outcome(invocation, 10)
        assert shop.gaps("flaky") == [pytest.approx(10, abs=0.2)]

    run(story)


@in_shop
async def test_doctor_names_the_throttle_of_a_backlog(shop):
    """Goal: it advises no further capacity. How: two calls wait for over a minute."""
    await shop.open(invocation="1/h")
    for key in range(3):
        await shop.send("order", key)
    await shop.findings()
    await asyncio.sleep(61)
    [finding] = await shop.findings()
    assert "wait for the throttle worker.invoker.invocation-throttling: 1 per hour" in finding


@pytest.mark.parametrize("cause", ["a quick retry", "a long pause", "a killed worker"])
def test_why_and_doctor_name_the_rate_for_which_a_retry_waits(cause: str) -> None:
    """Goal: neither promises that `resume` starts it. How: a task of two jobs an hour."""
    jobs = Tasks("Jobs")

    @jobs.task(rate="2/hour", retries=3)
    async def report() -> None:
        if cause == "a killed worker":
            await asyncio.sleep(100)
        if cause == "a long pause":
            raise RetryableError("busy", retry_after=5 * SECOND)
        raise OSError("a short outage")

    async def story(world: WorkerWorld) -> None:
        await (shop := Shop(world)).open(jobs)
        sending = shop.caller.node.request(
            "POST", "/restate/scope/Jobs.report/send/Jobs/report", {}
        )
        job = (await shop.caller.run(sending))["invocationId"]
        await asyncio.sleep(1)
        if cause == "a killed worker":
            shop.worker.kill()
            await world.connect(jobs)
        for pause_s in (30, 120):  # `doctor` forgets a failure a minute after the retry was due.
            await asyncio.sleep(pause_s)
            said = explanation(await shop.explained(job), TimeStyle(TimeFormat.HUMAN, 0))
            assert "waits for rate limit `Jobs.report`: 2 per hour" in said[0]
            assert "resume" not in " ".join(said)
            [finding] = await shop.findings()
            assert "for the rate limit of 2 per hour" in finding

    run(story)


@in_shop
async def test_killed_calls_use_no_tokens(shop):
    """Goal: the next call does not wait for them. How: kill a backlog, and call again."""
    await shop.open(invocation="12/m")
    for invocation in [await shop.send("order", key) for key in range(8)][1:]:
        await shop.operate(invocation, "kill")
    assert await shop.outcome(await shop.send("order", "new"), 6) == "succeeded"


@in_shop
async def test_a_throttled_call_keeps_its_lease(shop):
    """Goal: its step runs once. How: the node restarts during the step, and another call may get
    the first start of the new leaders.
    """
    await shop.open(invocation="2/m")
    slow = await shop.send("slow")
    await until(lambda: shop.times["slow"])
    others = [await shop.send("order", key) for key in range(3)]
    await asyncio.sleep(2)
    shop.world.kill("node-1")
    await shop.world.restart("node-1")
    await asyncio.sleep(15)
    assert STARTS in await shop.why(slow)
    assert {await shop.outcome(one, 130) for one in (slow, *others)} == {"succeeded"}
    assert len(shop.times["slow"]) == 1


@in_shop
async def test_actions_pass_at_the_rate_and_meet_no_timeout(shop):
    """Goal: attempts share the rate, and each is the only one of its call. How: two handlers set 20
    keys each, and wait longer for each token than their two timeouts allow.
    """
    await shop.open(action="40/m")
    sent = [await shop.send("fill", key) for key in "ab"]
    await asyncio.sleep(10)
    assert f"{ACTIONS}: 40 per minute" in await shop.why(sent[0])
    assert [records(shop.world, one)[0].commands for one in sent] in ([5, 4], [4, 5])
    assert {await shop.outcome(one, 70) for one in sent} == {"succeeded"}
    assert len(shop.times["fill"]) == 2


@in_shop
async def test_cancel_and_kill_do_not_wait_for_actions(shop):
    """Goal: they are prompt, and the journal shows a running step. How: one action an hour."""
    await shop.open(action="1/h")
    killed, cancelled = await shop.send("fill", "a"), await shop.send("steps", "b")
    await asyncio.sleep(5)
    assert len(shop.times["step"]) == 1 and records(shop.world, cancelled)[0].commands == 2
    assert ACTIONS in await shop.why(cancelled)
    await shop.operate(cancelled, "cancel")
    await shop.operate(killed, "kill")
    assert [await shop.outcome(one, 1) for one in (cancelled, killed)] == ["cancelled", "killed"]
    assert shop.times["undone"]


@in_shop
async def test_a_worker_and_a_node_stop_promptly(shop):
    """Goal: neither waits for a token, and no call fails. How: both throttles hold calls back."""
    await shop.open(invocation="1/h", action="1/h")
    running, queued = await shop.send("fill", "a"), await shop.send("order", "b")
    await asyncio.sleep(2)
    async with asyncio.timeout(1):
        await shop.worker.stop()
    assert await shop.outcome(running, 1) == "succeeded"
    assert records(shop.world, queued)[0].stage.name == "INVOKED"
    shop.world.nodes["node-1"].tasks.request_shutdown("the test stops it")
    await until(lambda: "node-1" in shop.world.causes, 2)


@in_shop
async def test_a_nodes_stop_repeats_no_finished_step_of_a_service(shop):
    """Goal: results that wait for the throttle are stored. How: a restart while one waits."""
    await shop.open(over_http=True, action="1/h")
    invocation = await shop.send("steps")
    await asyncio.sleep(5)
    assert len(shop.times["step"]) == 1 and ACTIONS in await shop.why(invocation)
    shop.world.nodes["node-1"].tasks.request_shutdown("the test stops it")
    await until(lambda: "node-1" in shop.world.causes, 2)
    assert len(shop.times["step"]) == 1, "a stopping node begins no new step"
    shop.world.kill("node-1")
    await shop.world.restart("node-1")
    await asyncio.sleep(10)
    assert len(shop.times["step 0"]) == len(shop.times["step 1"]) == 1


@in_shop
async def test_without_options_a_node_has_no_throttle(shop):
    """Goal: unset options cost nothing. How: no bucket is ever read."""
    await shop.open()
    assert await shop.outcome(await shop.send("fill"), 1) == "succeeded"
    assert shop.world.nodes["node-1"].ports.numbers._numbers == {}


def test_a_users_test_waits_for_a_throttle() -> None:
    """Goal: `restate_node.testing` reports no stuck test. How: two calls at one a minute."""
    greeter = restate.Service("Greeter")

    @greeter.handler()
    async def greet(ctx: restate.Context) -> str:
        return "hello"

    async def calls() -> list[str]:
        invoker = InvokerOptions(invocation_throttling=ThrottlingOptions(rate="1/m"))
        options = NodeOptions(worker=WorkerOptions(invoker=invoker))
        async with testing.cluster(restate.app([greeter]), options=options) as cluster:
            return [await cluster.call("Greeter/greet") for _ in range(2)]

    assert testing.run(calls) == ["hello"] * 2
