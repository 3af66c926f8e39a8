"""A job's result and its output share one record. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
import os
import signal
from collections import Counter
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import restate
from restate.entry_codec import JournalValueCodec

import restate_node
from restate_node.client.steps import attempt_runner
from restate_node.protocol.invocation.reports import COPIED_BYTES_MAX, output_after
from restate_node.roles.worker.leader.handover.reports import TermReports
from restate_node.runtime.simulated.hosts import CrashKind, current_incarnation
from restate_node.tasks import JobCancelledError, JobFailedError
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.journal import MessageType
from restate_node.types.wal import AttemptProgress
from restate_node.wire import journal_codec
from tests.process.node_processes import eventually
from tests.tasks.test_deploys import release, with_caller
from tests.waiting import until

STEP = [MessageType.RUN_COMMAND, MessageType.RUN_COMPLETION]
OUTPUT = [MessageType.OUTPUT_COMMAND]


@pytest.fixture
def reports(monkeypatch) -> list[tuple]:
    """The entries of each report that a leader writes."""
    found, write = [], TermReports.write

    def noting(self, invocation, record, written) -> None:
        if isinstance(record, AttemptProgress):
            found.append(record.entries)
        write(self, invocation, record, written)

    monkeypatch.setattr(TermReports, "write", noting)
    return found


def kinds(reports) -> list[list[int]]:
    return [[entry.kind for entry in entries] for entries in reports]


async def text(size: int) -> str:
    return "x" * size


@with_caller
async def test_the_journal_is_that_of_two_records(world, node, reports, monkeypatch):
    """Goal: one record, with the SDK's own bytes. How: compare with a worker that does not send
    the header.
    """
    jobs, task = release(text)
    await world.connect(jobs)
    assert await (await task.adelay(3)).aresult(5) == "xxx"
    monkeypatch.setattr(attempt_runner, "RETURNS_STEP_HEADER", "x-other")
    assert await (await task.adelay(3)).aresult(5) == "xxx"
    assert kinds(reports) == [STEP + OUTPUT, STEP, OUTPUT]
    payloads = [entry.payload for entries in reports for entry in entries]
    assert payloads[:3] == payloads[3:]


@pytest.mark.medium
@pytest.mark.parametrize("size", [COPIED_BYTES_MAX, 2 << 20])
@with_caller
async def test_a_large_result_is_not_copied(world, node, reports, size):
    """Goal: it arrives whole. How: one beyond the limit, and one that the node cuts into pieces."""
    jobs, task = release(text)
    await world.connect(jobs)
    assert len(await (await task.adelay(size)).aresult(30)) == size
    assert kinds(reports)[-1] == OUTPUT


@pytest.mark.medium
@with_caller
async def test_the_worker_keeps_the_result_until_the_record_is_applied(world, node, reports):
    """Goal: a job does not run twice. How: the node loses its power before it syncs the record."""
    starts = []

    async def charge() -> int:
        starts.append(None)
        world.volume("node-1").stall(3)
        return len(starts)

    jobs, task = release(charge)
    worker = await world.connect(jobs)
    job = await task.adelay()
    await until(lambda: reports)
    await asyncio.sleep(1)
    (execution,) = (executions := worker.link._attempts.runner.executions).values()
    assert kinds(reports) == [STEP + OUTPUT] and execution.has_results
    for host in (current_incarnation.get().host, worker.life.host):
        world.network.reset(host, "node-1")
    world.kill("node-1", CrashKind.POWER_LOST)
    await world.restart("node-1")
    assert await job.aresult(60) == 1 and len(starts) == 1
    assert len(reports) > 1, "the first record was lost"
    await until(lambda: not executions, 10)


@with_caller
async def test_a_cancelled_job_fails_although_its_function_returns(world, node):
    """Goal: the handler decides after a cancellation. How: the function suppresses it."""

    async def stubborn() -> int:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        return 1

    jobs, task = release(stubborn)
    await world.connect(jobs)
    job = await task.adelay()
    await asyncio.sleep(2)
    assert await job.acancel()
    with pytest.raises(JobCancelledError):
        await job.aresult(5)


@with_caller
async def test_a_context_manager_may_fail_the_job(world, node):
    """Goal: the node waits for the handler's own output. How: raise at the manager's exit."""

    @asynccontextmanager
    async def transaction():
        yield
        raise restate.TerminalError("no commit")

    jobs, task = release(text, invocation_context_managers=[transaction])
    await world.connect(jobs)
    with pytest.raises(JobFailedError, match="no commit"):
        await (await task.adelay(1)).aresult(5)


class Marked(JournalValueCodec):
    def encode(self, buf: bytes) -> bytes:
        return b"#" + buf

    async def decode(self, buf: bytes) -> bytes:
        return buf[1:]


@with_caller
async def test_the_value_of_a_codec_is_not_copied(world, node, reports):
    """Goal: an encoded empty value, of a job that has not started, is never taken for a result.
    How: count the records of a job behind a codec.
    """
    jobs, _ = release(text)
    worker = await world.connect(restate.app([jobs.service], journal_value_codec=Marked()))
    headers = {"content-type": "application/json"}
    call = worker.node.client.generic_call("Jobs", "text", b'{"size": 1}', headers=headers)
    assert await worker.run(call) == b'"x"'
    assert kinds(reports) == [STEP, OUTPUT]


def test_an_empty_value_is_no_output() -> None:
    """Goal: a job whose process has not started goes on. How: ask for the output of each value."""
    empty, null = (
        journal_codec.completion(MessageType.RUN_COMPLETION, 1, Success(value))
        for value in (b"", b"null")
    )
    assert output_after(empty, journal_codec) is None
    assert output_after(null, journal_codec).payload == journal_codec.output(b"null").payload


@pytest.mark.process
@pytest.mark.slow
def test_twenty_kills_of_a_node_repeat_no_job(directory: Path) -> None:
    """Goal: as above, on real processes. How: in each round, one of 16 jobs kills the node just
    as the others return.
    """
    jobs, starts = restate_node.Tasks("Jobs"), Counter()

    @jobs.task
    async def charge(round_: int, number: int, pid: int) -> int:
        starts[round_, number] += 1
        await until(lambda: sum(key[0] == round_ for key in starts) == 16)
        if number == 0 and starts[round_, number] == 1:
            asyncio.get_running_loop().call_later(round_ / 2000, os.kill, pid, signal.SIGKILL)
        return number

    with restate_node.embedded(jobs, directory) as node:
        for round_ in range(20):
            pid = node.pid
            sent = [charge.delay(round_, number, pid) for number in range(16)]
            assert [job.result(120) for job in sent] == list(range(16))
            eventually(lambda former=pid: node.pid != former, 120, "the next node")
    assert len(starts) == 320 and set(starts.values()) == {1}
