"""What a job does, under the fixture."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
import restate as sdk

from restate_node import Tasks, current_job, testing
from restate_node.tasks import CurrentJob, JobCancelledError, JobFailedError, JobNotFoundError

jobs = Tasks("Jobs", metadata={"on-failure": "Jobs/alert"})
seen: list[Any] = []
pytestmark = pytest.mark.restate(app=jobs)


@pytest.fixture(autouse=True)
def _forget() -> None:
    seen.clear()


@jobs.task
def note(what: Any = None) -> Any:
    seen.append(what)
    return what


@jobs.task
def alert(message: str, **event: Any) -> None:
    seen.append(f"{event['target']}: {message}")


@jobs.task
def fail() -> None:
    seen.append("ran")
    raise KeyError("no")


@jobs.task(retries=80)
def fan_out(failures: int) -> list[str]:
    ids = [note.delay(row).id for row in (1, 1, 2)]
    seen.append("parent")
    if seen.count("parent") <= failures:
        raise OSError("again")
    return ids


@jobs.task(concurrency=2, time_limit_s=3600)
async def two_at_a_time_with_a_name_beyond_a_scope() -> None:
    seen.append(1)
    await asyncio.sleep(30)
    seen.append(-1)


@jobs.task(rate="1/hour")
def hourly() -> None: ...


async def test_blocking_code_enqueues(restate: testing.Cluster) -> None:
    """Goal: a view needs no change. How: `delay` without `await`, also with a key and a delay."""
    start = restate.time.now()
    later = note.using(at=start + timedelta(days=30)).delay("later")
    first, again = (note.using(key="k").delay(what) for what in ("first", "again"))
    await restate.time.idle()
    assert (seen, again.id, await later.astatus()) == (["first"], first.id, "waiting")
    with pytest.raises(testing.NotPossible, match="await the async form"):
        later.result()
    assert await jobs.job(later.id).aresult() == "later"
    assert restate.time.now() - start >= timedelta(days=30)


async def test_an_exception_ends_the_job(restate: testing.Cluster) -> None:
    """Goal: no retry by default, and the hook learns of it. How: the hook is a task, too."""
    job = await fail.adelay()
    with pytest.raises(sdk.HttpError, match="KeyError"):
        await job.aresult()
    await restate.time.idle()
    assert (seen, await job.astatus()) == (["ran", "Jobs/fail: KeyError('no')"], "failed")


@pytest.mark.parametrize("failures", [2, pytest.param(80, marks=pytest.mark.medium)])
async def test_a_parent_sends_no_child_twice(restate: testing.Cluster, failures: int) -> None:
    """Goal: equal children of one run stay apart. How: count them after the parent's retries,
    also beyond the 70 attempts of a handler.
    """
    ids = await (await fan_out.adelay(failures)).aresult()
    await restate.time.idle()
    assert len(set(ids)) == 3
    assert sorted(map(str, seen)) == ["1", "1", "2", *["parent"] * (failures + 1)]


async def test_limits_and_expiry(restate: testing.Cluster) -> None:
    """Goal: the task's limits hold for each caller. How: watch the starts."""
    for job in [two_at_a_time_with_a_name_beyond_a_scope.delay() for _ in range(5)]:
        await job.aresult()
    assert max(sum(seen[:end]) for end in range(len(seen))) == 2
    await hourly.using(after_s=600, expires_s=60).delay().aresult()
    with pytest.raises(sdk.HttpError, match=r"408.*expired"):
        await hourly.using(expires_s=60).delay().aresult()


async def test_a_rate_holds_for_jobs_without_their_scope(restate: testing.Cluster) -> None:
    """Goal: time jumps to each start, and no further. How: three sends as over HTTP."""
    start = restate.time.now()
    for call in [await restate.send("Jobs/hourly", {}) for _ in range(3)]:
        await call.attach()
    assert timedelta(hours=2) <= restate.time.now() - start < timedelta(hours=2, minutes=1)


async def test_a_cancellation(restate: testing.Cluster) -> None:
    """Goal: it needs only the id. How: cancel a running job and a waiting one."""
    running = await two_at_a_time_with_a_name_beyond_a_scope.adelay()
    waiting = await note.using(after_s=3600).adelay()
    await asyncio.sleep(1)
    assert await running.astatus() == "started"
    assert [await jobs.job(job.id).acancel() for job in (running, waiting)] == [True, True]
    await asyncio.sleep(7200)
    assert (await running.astatus(), await waiting.astatus()) == ("cancelled", None)
    assert not await running.acancel() and None not in seen


async def test_a_task_is_an_ordinary_handler(restate: testing.Cluster) -> None:
    """Goal: any client can call it. How: pass the arguments by name, none, and wrong ones."""
    assert await restate.call("Jobs/note", {"what": [1]}) == [1]
    assert await restate.call("Jobs/note") is None
    for wrong in ({"other": 1}, [1], b"\xff"):
        with pytest.raises(testing.HandlerFailed, match=r"note\(\)") as failed:
            await restate.call("Jobs/note", wrong)
        assert failed.value.code == 400


async def test_the_client_of_the_fixture(restate: testing.Cluster) -> None:
    """Goal: code that uses `node.client` works. How: call and send, also to a handler `send`."""
    mail = sdk.VirtualObject("Mail")

    @mail.handler()
    async def send(ctx: sdk.ObjectContext, text: str) -> str:
        if not text:
            raise sdk.TerminalError("empty", 422)
        return f"{ctx.key()}: {text}"

    await restate.register(sdk.app([mail]))
    assert await restate.client.object_call(send, "a/b", "hi") == "a/b: hi"
    sent = await restate.client.object_send(send, "c", "later", send_delay=timedelta(days=1))
    assert await restate.invocation(sent.invocation_id).attach() == "c: later"
    with pytest.raises(sdk.HttpError, match=r"422.*empty"):
        await restate.client.object_call(send, "c", "")


@jobs.task(retries=1)
def busy(is_final: bool) -> None:
    seen.append("ran")
    if is_final:
        raise sdk.TerminalError("never")
    raise sdk.exceptions.RetryableError("busy", retry_after=timedelta(hours=5))


@pytest.mark.parametrize(("is_final", "runs", "hours"), [(False, 2, 5), (True, 1, 0)])
async def test_a_job_decides_about_its_retry(
    restate: testing.Cluster, is_final: bool, runs: int, hours: int
) -> None:
    """Goal: the table of the manual holds. How: count the runs, and the time between them."""
    start = restate.time.now()
    with pytest.raises(sdk.HttpError):
        await busy.delay(is_final).aresult()
    assert (seen.count("ran"), (restate.time.now() - start) // timedelta(hours=1)) == (runs, hours)


@jobs.task
async def give_up(exits: bool) -> None:
    seen.append("ran")
    raise SystemExit(1) if exits else sdk.TerminalError("the order exists", 409)


@pytest.mark.parametrize(("exits", "reason"), [(True, r"sys.exit\(1\)"), (False, "409.*exists")])
async def test_an_unusual_failure(restate: testing.Cluster, exits: bool, reason: str) -> None:
    """Goal: it is neither repeated nor taken for a cancellation. How: exit, and raise a 409."""
    job = await give_up.adelay(exits)
    with pytest.raises(sdk.HttpError, match=reason):
        await job.aresult(timeout_s=60)
    assert (seen.count("ran"), await job.astatus()) == (1, "failed")


@jobs.task
def remind(user: int) -> None:
    note.using(after_s=3 * 86400).delay(user)


async def test_a_later_parent_with_the_same_key(restate: testing.Cluster) -> None:
    """Goal: it has children of its own. How: use a key again while the first child still waits."""
    for _ in range(2):
        await remind.using(key="k").delay(7).aresult()
        await asyncio.sleep(2 * 86400)
    await asyncio.sleep(2 * 86400)
    assert seen == [7, 7]


@jobs.task(retries=2)
def send_mail() -> None:
    seen.append(current_job())
    raise OSError("busy")


async def test_a_job_knows_its_attempt(restate: testing.Cluster, caplog) -> None:
    """Goal: it can act on its last failure, and each end is logged. How: fail three times."""
    caplog.set_level("INFO", "restate_node.jobs")
    job = await send_mail.adelay()
    with pytest.raises(JobFailedError, match=r"^\[500\] OSError\('busy'\)$"):
        await job.aresult()
    assert seen[:3] == [CurrentJob(job.id, number, number == 3) for number in (1, 2, 3)]
    assert current_job() is None
    assert f"Jobs/send_mail {job.id} will run again (attempt 2, " in caplog.text
    assert f"Jobs/send_mail {job.id} failed (attempt 3, " in caplog.text


@jobs.task
def refuse(text: str, code: int) -> None:
    raise sdk.TerminalError(text, code)


async def test_each_end_has_its_error(restate: testing.Cluster) -> None:
    """Goal: the class tells what has happened. How: also fail with the node's own words."""
    running = await two_at_a_time_with_a_name_beyond_a_scope.adelay()
    removed = await note.using(after_s=60).adelay()
    await asyncio.sleep(1)
    assert await running.acancel() and await removed.acancel()
    for job, kind in (
        (running, JobCancelledError),
        (removed, JobNotFoundError),
        (refuse.delay("cancelled", 409), JobFailedError),
        (refuse.delay("not found", 404), JobFailedError),
    ):
        with pytest.raises(kind):
            await job.aresult()
