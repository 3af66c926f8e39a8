"""Callers and workers are deployed in either order. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
import inspect
from dataclasses import make_dataclass
from datetime import datetime, timedelta
from functools import wraps
from itertools import pairwise
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
import restate
from restate.exceptions import RetryableError

from restate_node import Tasks, current_job
from restate_node.client.api.open_nodes import offered
from restate_node.client.host.long_steps import LongSteps
from restate_node.embedding import ConfigurationError
from restate_node.roles.admin.replay.invocation_reader import InvocationReader
from restate_node.roles.worker.invoker import slots
from restate_node.tasks import JobCancelledError, JobFailedError, job_log
from restate_node.tasks.errors import CodeChangedError
from restate_node.tasks.values import Signature
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.worker_pool import wait_queue
from tests.embedding.test_embedded_versions import use_embedded_sessions
from tests.waiting import until
from tests.workers.test_kept_releases import Shop
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run

pytestmark = pytest.mark.medium
SLOTS = 160
TWO_ATTEMPTS = restate.InvocationRetryPolicy(max_attempts=2, on_max_attempts="kill")


@pytest.fixture(params=["cluster", "directory"])
def both_forms(request, monkeypatch) -> None:
    if request.param == "directory":
        use_embedded_sessions(monkeypatch)


def with_caller(test):
    """Run a test in a process that only calls. Its first arguments are the world and that node."""

    @wraps(test)
    def run_test(**arguments) -> None:
        async def story(world: WorkerWorld) -> None:
            await world.cluster()
            caller = await world.connect(None)
            with offered(caller.link, caller.node, "world"):
                await asyncio.wait_for(caller.run(test(world, caller.node, **arguments)), 900)

        job_log.warn_once.cache_clear()
        run(story)

    del run_test.__wrapped__
    run_test.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values()][2:])
    return run_test


def release(*functions, service="Jobs", limits=None, **options):
    """The application, and its tasks. A name ends before its underscore."""
    jobs = Tasks(service, **options)
    names = [one.__name__.partition("_")[0] for one in functions]
    return jobs, *(
        jobs.task(name=n, **limits or {})(f) for n, f in zip(names, functions, strict=True)
    )


async def deploy(
    world: WorkerWorld, old: WorkerProcess, jobs: Tasks, version: str
) -> WorkerProcess:
    await old.stop()
    return await world.connect(jobs, version=version)


async def mail(seconds: float = 0) -> int:
    await asyncio.sleep(seconds)
    return current_job().attempt


async def mail_with_copy(seconds: float = 0, copy: str = "") -> int:
    return await mail(seconds)


async def invoice() -> int:
    return await mail()


@pytest.mark.usefixtures("both_forms")
@with_caller
async def test_the_caller_comes_first(world, node, caplog):
    """Goal: jobs wait without using an attempt, can be cancelled, and start with their worker.
    How: a new task and a new parameter, through a deploy that has neither.
    """
    old, _ = release(mail, invocation_retry_policy=TWO_ATTEMPTS)
    new, changed, added = release(mail_with_copy, invoice)
    worker = await world.connect(old)
    jobs, unwanted = [[await changed.adelay(copy="a"), await added.adelay()] for _ in range(2)]
    await asyncio.sleep(10)
    worker = await deploy(world, worker, old, "v2")
    await asyncio.sleep(30)
    assert [await job.astatus() for job in jobs] == ["waiting"] * 2
    assert caplog.text.count("no worker has the task Jobs/invoice") == 1
    reasons = {one.handler: one.failure for one in await node.invocations()}
    assert "Jobs/invoice" in reasons["invoice"] and "'copy'" in reasons["mail"]
    for job in unwanted:
        assert await job.acancel()
        with pytest.raises(JobCancelledError):
            await job.aresult(1)
    await deploy(world, worker, new, "v3")
    assert [await job.aresult(3) for job in jobs] == [1, 1]


@pytest.mark.usefixtures("both_forms")
@with_caller
async def test_a_rollback_keeps_the_backlog(world, node):
    """Goal: no job fails or is paused. How: remove a task under its jobs, and bring it back."""
    (old, _), (new, _, added) = release(mail), release(mail, invoice)
    await (await world.connect(new)).stop()
    jobs = [await added.using(after_s=delay_s).adelay() for delay_s in (0, 0, 10)]
    worker = await world.connect(old, version="v2")
    await asyncio.sleep(20)
    unwanted = jobs.pop(0)
    assert await unwanted.acancel()
    with pytest.raises(JobCancelledError):
        await unwanted.aresult(1)
    assert not await node.invocations(status="paused")
    await deploy(world, worker, new, "v3")
    assert [await job.aresult(5) for job in jobs] == [1, 1]


@with_caller
async def test_old_workers_beside_a_new_one(world, node):
    """Goal: a job that overflows to old code comes back. How: the new worker has one slot."""
    (old, _), (new, changed) = release(mail), release(mail_with_copy)
    for _ in range(2):
        await world.connect(old)
    await world.connect(new, version="v2", slots=1)
    jobs = [await changed.adelay(2, copy="a") for _ in range(6)]
    assert [await job.aresult(20) for job in jobs] == [1] * 6


@with_caller
async def test_a_backlog_moves_in_portions(world, node, monkeypatch):
    """Goal: all its jobs reach the new version. How: it is larger than one portion."""
    monkeypatch.setattr(wait_queue, "REROUTES_PER_TURN_MAX", 2)
    jobs, task = release(mail)
    await (await world.connect(jobs)).stop()
    backlog = [await task.adelay() for _ in range(7)]
    await world.connect(jobs, version="v2")
    assert [await job.aresult(1) for job in backlog] == [1] * 7


def test_a_backlog_beyond_the_slots_of_the_node():
    """Goal: a job of another task starts at once. How: more mails wait than the node has slots."""
    jobs, mails, urgent = release(mail, invoice)

    async def flood() -> None:
        await asyncio.gather(*(mails.adelay(600) for _ in range(SLOTS + 50)))
        assert await (await urgent.adelay()).aresult(1) == 1

    async def story(world: WorkerWorld) -> None:
        invoker = InvokerOptions(concurrent_invocations_limit=SLOTS)
        await world.cluster(worker=WorkerOptions(invoker=invoker))
        await world.connect(restate.app([jobs.service, release(mail, service="Other")[0].service]))
        caller = await world.connect(None)
        with offered(caller.link, caller.node, "world"):
            await caller.run(flood())

    run(story)


@with_caller
async def test_a_declined_job_frees_its_place(world, node):
    """Goal: it does not block a task with `concurrency=1`. How: a job that fits follows it."""
    limits = {"concurrency": 1}
    (old, _), (new, changed) = release(mail, limits=limits), release(mail_with_copy, limits=limits)
    worker = await world.connect(old)
    declined = await changed.adelay(copy="a")
    assert await (await changed.adelay()).aresult(3) == 1
    await deploy(world, worker, new, "v2")
    assert await declined.aresult(30) == 1


@with_caller
async def test_a_job_before_any_worker(world, node):
    """Goal: it has its declared retention, and reaches no handler that the ingress would refuse.
    How: its service turns out to be public, private, or an object.
    """
    public, kept = release(invoice, idempotency_retention=timedelta(seconds=10))
    private, hidden = release(invoice, service="Private", ingress_private=True)
    keyed, (_, keyless) = restate.VirtualObject("Keyed"), release(invoice, service="Keyed")

    @keyed.handler("invoice")
    async def of_key(ctx) -> None: ...

    job, *refused = [await task.adelay() for task in (kept, hidden, keyless)]
    with pytest.raises(restate.HttpError, match="404"):
        await node.request("POST", "/Jobs/invoice/send")
    await world.connect(restate.app([public.service, private.service, keyed]))
    assert await job.aresult(3) == 1
    for one in refused:
        with pytest.raises(JobFailedError, match="private, or with a key"):
            await one.aresult(3)
    await asyncio.sleep(20)
    assert await job.astatus() is None


@pytest.mark.parametrize("both_forms", ["directory"], indirect=True)
@with_caller
async def test_a_deploy_reads_no_waiting_job(world, node, both_forms, monkeypatch):
    """Goal: its time does not grow with the backlog. How: count the rows that leaders list."""
    jobs, task = release(mail)
    await (await world.connect(jobs)).stop()
    due, _ = [await task.using(after_s=delay_s).adelay() for delay_s in (0, 86400)]
    pages, read = [], InvocationReader._rows

    async def noting(reader, request):
        pages.append(await read(reader, request))
        return pages[-1]

    monkeypatch.setattr(InvocationReader, "_rows", noting)
    await world.connect(jobs, version="v2")
    assert await due.aresult(1) == 1
    assert pages and not any(page.rows for page in pages)


@pytest.mark.parametrize("both_forms", ["directory"], indirect=True)
@with_caller
async def test_two_pools_through_a_rolling_deploy(world, node, both_forms):
    """Goal: both get jobs, and a stranger stays out. How: the pools share a module, and the one
    without changes restarts first.
    """
    (light, quick), (heavy, slow) = release(mail), release(invoice, service="Video")

    def start(jobs, version, **sources):
        return world.connect(
            jobs, version=version, digest=version, program="w", sources={"common": "1"} | sources
        )

    old = [await start(light, "v1"), *[await start(heavy, "v1", video="1") for _ in range(2)]]
    for worker, jobs in zip(old, (light, heavy, heavy), strict=True):
        await worker.stop()
        await start(jobs, "v2", **({"video": "2"} if jobs is heavy else {}))
    assert [await (await task.adelay()).aresult(3) for task in (quick, slow)] == [1, 1]
    with pytest.raises(ConfigurationError, match="another application"):
        await start(release(mail, service="Foreign")[0], "other")


@pytest.mark.parametrize("retries", [0, 2])
@with_caller
async def test_a_timeout_uses_a_retry(world, node, retries):
    """Goal: an async job does not start over without end. How: it outlasts each timeout."""
    seen, second = [], timedelta(seconds=1)

    async def export() -> None:
        seen.append((current_job().attempt, current_job().is_last_attempt))
        await asyncio.sleep(600)

    timeouts = {"abort_timeout": second, "inactivity_timeout": second}
    jobs, task = release(export, limits={"retries": retries}, **timeouts)
    await world.connect(jobs)
    with pytest.raises(JobFailedError, match="TimeoutError"):
        await (await task.adelay()).aresult(60)
    assert seen == [(number + 1, number == retries) for number in range(retries + 1)]


@with_caller
async def test_a_stop_waits_longer_for_jobs(world, node, monkeypatch, caplog):
    """Goal: a job of 20 s ends, and a longer one is logged and keeps its attempt. How: stop."""
    jobs, task = release(mail)
    worker = await world.connect(jobs)
    short, long = await task.adelay(20), await task.adelay(30)

    async def have_started() -> bool:
        return await long.astatus() == await short.astatus() == "started"

    await until(have_started, 0.5)
    monkeypatch.setattr(LongSteps, "timeout_s", 25.0)
    await deploy(world, worker, jobs, "v1")
    assert (await short.aresult(0), await long.aresult()) == (1, 1)
    (line,) = [one for one in caplog.messages if "interrupts a job" in one]
    assert f"{long.id} of Jobs/mail" in line


@pytest.mark.slow_after(1)
@pytest.mark.usefixtures("both_forms")
@pytest.mark.parametrize("version", ["v1", "v2"])
@with_caller
async def test_cancel_reaches_a_replaced_worker(world, node, monkeypatch, version):
    """Goal: the job ends at once. How: the next worker starts, and that of the job stops."""
    began, ended = asyncio.Event(), asyncio.Event()

    async def export() -> None:
        began.set()
        try:
            await asyncio.sleep(60)
        finally:
            ended.set()

    monkeypatch.setattr(LongSteps, "timeout_s", 25.0)
    jobs, task = release(export)
    worker = await world.connect(jobs, version="v1")
    job = await task.adelay()
    await began.wait()
    await world.connect(jobs, version=version)
    stopping = asyncio.ensure_future(worker.stop())
    await asyncio.sleep(2)
    assert not ended.is_set() and await job.acancel()
    await asyncio.wait_for(ended.wait(), 2)
    with pytest.raises(JobCancelledError):
        await job.aresult(3)
    await stopping


def taking(model: type):
    async def book(order) -> str:
        return str(order)

    book.__annotations__["order"] = model
    return book


@with_caller
async def test_a_value_that_is_no_longer_valid(world, node):
    """Goal: its job fails, since no deploy would help. How: a validator refuses it later."""
    free = {7}

    class Order(pydantic.BaseModel):
        seat: int

        @pydantic.field_validator("seat")
        @classmethod
        def is_free(cls, seat: int) -> int:
            assert seat in free, "the seat is taken"
            return seat

    jobs, task = release(taking(Order))
    job = await task.adelay(Order(seat=7))
    free.clear()
    await world.connect(jobs)
    with pytest.raises(JobFailedError, match="the seat is taken"):
        await job.aresult(3)


@pytest.mark.parametrize("extra", ["ignore", "allow", "forbid"])
@with_caller
async def test_a_new_field_of_a_model_arrives(world, node, extra):
    """Goal: the job waits unless the old model keeps the field. How: the caller comes first."""
    before = pydantic.create_model("Order", __config__={"extra": extra}, a=int)
    after = pydantic.create_model("Order", __base__=before, b=(int, 0))
    (old, _), (new, task) = release(taking(before)), release(taking(after))
    worker = await world.connect(old)
    job = await task.adelay(after(a=1, b=2))
    await asyncio.sleep(3)
    assert await job.astatus() == ("succeeded" if extra == "allow" else "waiting")
    await deploy(world, worker, new, "v2")
    assert await job.aresult(3) == "a=1 b=2"


@with_caller
async def test_a_renamed_field_of_a_model_arrives(world, node):
    """Goal: a waiting job runs if the new model reads its field. How: the old name as alias."""
    names = pydantic.AliasChoices("cents", "amount")
    before = pydantic.create_model("Order", amount=int)
    after = pydantic.create_model("Order", cents=(int, pydantic.Field(5, validation_alias=names)))
    (_, task), (new, _) = release(taking(before)), release(taking(after))
    await world.connect(new)
    for cents in (5, 500):
        assert await (await task.adelay(before(amount=cents))).aresult(3) == f"cents={cents}"


@with_caller
async def test_a_datetime_keeps_its_zone_both_ways(world, node):
    """Goal: its name passes the node. How: add a week across the start of daylight saving."""

    async def postpone(start):
        return start + timedelta(days=7)

    jobs, task = release(postpone)
    await world.connect(jobs)
    start = datetime(2027, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    job = await task.adelay(start)
    for result in (await job.aresult(3), await jobs.job(job.id).aresult(3)):
        assert repr(result) == repr(await postpone(start))


@with_caller
async def test_the_annotation_of_the_worker_decides(world, node):
    """Goal: a caller may annotate differently for good, as with 0.8.0. How: a UUID for a text."""
    (jobs, _), (_, task) = release(taking(str)), release(taking(UUID))
    await world.connect(jobs)
    assert await (await task.adelay(UUID(int=1))).aresult(3) == str(UUID(int=1))


@pytest.mark.parametrize("limits", [{}, {"concurrency": 1}])
@with_caller
async def test_a_job_that_could_not_start_moves_to_new_code(world, node, limits):
    """Goal: the node does not pause it. How: its step ends as when the files have changed."""

    def resize_old() -> str:
        raise CodeChangedError("restart the worker")

    def resize_new() -> str:
        return "done"

    (old, task), (new, _) = (release(one, limits=limits) for one in (resize_old, resize_new))
    worker = await world.connect(old)
    job = await task.adelay()
    await asyncio.sleep(3)
    await deploy(world, worker, new, "v2")
    assert await job.aresult(120) == "done"


@with_caller
async def test_a_partial_update(world, node):
    """Goal: a job overwrites no unset field. How: the idiom of PATCH."""
    changes = pydantic.create_model("Changes", name=(str, ""), mail=(str, ""))

    async def update(given) -> dict:
        return given.model_dump(exclude_unset=True)

    update.__annotations__["given"] = changes
    jobs, task = release(update)
    await world.connect(jobs)
    assert await (await task.adelay(changes(name=""))).aresult(3) == {"name": ""}


@with_caller
async def test_a_new_field_of_a_result(world, node):
    """Goal: an old caller gets the fields that it knows. How: the workers come first."""

    def returning(*fields: str):
        kind = make_dataclass("Receipt", [(name, int, 1) for name in fields])

        async def book():
            return [kind()]

        book.__annotations__["return"] = list[kind]
        return *release(book), kind

    (_, task, before), (new, *_) = returning("a"), returning("a", "b")
    await world.connect(new)
    assert await (await task.adelay()).aresult(3) == [before(a=1)]


@pytest.mark.slow_after(1)
@pytest.mark.usefixtures("both_forms")
@pytest.mark.parametrize("is_known", [True, False], ids=["no worker", "new task"])
@with_caller
async def test_a_rate_holds_through_a_deploy(world, node, is_known):
    """Goal: jobs start at their rate and in their order, and a waiting one can be cancelled.
    How: they all get their slots before a worker has their task.
    """
    starts = {}

    async def fetch(number: int) -> None:
        starts[number] = world.loop.time()

    new, task = release(fetch, limits={"rate": "1/second"})
    await (await world.connect(new if is_known else release(mail)[0])).stop()
    jobs = [await task.adelay(number) for number in range(8)]
    await asyncio.sleep(10)
    unwanted = jobs.pop(5)
    assert await unwanted.acancel()
    with pytest.raises(JobCancelledError):
        await unwanted.aresult(1)
    await world.connect(new, version="v2")
    await jobs[-1].aresult(10)
    assert list(starts) == [0, 1, 2, 3, 4, 6, 7]
    assert all(0.9 < later - earlier < 1.1 for earlier, later in pairwise(starts.values()))


@pytest.mark.parametrize("kind", [ValueError, restate.TerminalError, RetryableError])
@with_caller
async def test_an_error_with_half_an_emoji(world, node, kind, caplog):
    """Goal: the job fails, and does not hang. How: UTF-8 cannot encode the error's text."""
    caplog.set_level("CRITICAL", "restate_node")  # pytest-xdist cannot encode it either.

    async def parse() -> None:
        raise kind("bad \ud83d")

    jobs, task = release(parse, limits={"retries": 1})
    await world.connect(jobs)
    with pytest.raises(JobFailedError, match=r"bad \\+ud83d"):
        await (await task.adelay()).aresult(5)


def test_a_new_field_does_not_change_the_class_of_a_result():
    """Goal: an error, and not the first alternative. How: its fields are among the result's."""
    done, refused = make_dataclass("Done", ["id"]), make_dataclass("Refused", ["id", "reason"])

    def book(): ...

    book.__annotations__["return"] = done | refused
    decode = Signature(book, "book").decode_result
    assert decode({"id": 1, "reason": "full"}) == refused(1, "full")
    with pytest.raises(TypeError):
        decode({"id": 1, "reason": "full", "new": 2})


@with_caller
async def test_retries_keep_the_rate_through_a_deploy(world, node):
    """Goal: they do not start at once. How: they become due while no worker runs."""
    starts = []

    async def fetch() -> None:
        if current_job().attempt == 1:
            raise RetryableError("busy", retry_after=timedelta(seconds=10))
        starts.append(world.loop.time())

    jobs, task = release(fetch, limits={"rate": "1/second", "retries": 1})
    worker = await world.connect(jobs)
    sent = [await task.adelay() for _ in range(3)]
    await asyncio.sleep(4)
    await worker.stop()
    await asyncio.sleep(15)
    await world.connect(jobs)
    await asyncio.gather(*(job.aresult(5) for job in sent))
    assert [round(later - earlier) for earlier, later in pairwise(starts)] == [1, 1]


@with_caller
async def test_why_names_the_missing_task_of_a_queued_job(world, node, monkeypatch):
    """Goal: it does not blame the idle worker. How: more jobs than may wait with a run."""
    monkeypatch.setattr(slots, "IDLE_JOBS_MAX", 2)
    await world.connect(release(mail)[0])
    jobs = [await release(invoice)[1].adelay() for _ in range(5)]
    await asyncio.sleep(1)
    assert "none has Jobs/invoice" in (await Shop(world, None).why(jobs[-1].id)).waits_for
