"""Appends at the limits of appender, sequencer and provider: none is lost, doubled or reordered."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from restate_node.bifrost import appender
from restate_node.bifrost.errors import AppendFailed
from restate_node.bifrost.replicated import provider
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.log.loglet_runs import OffsetRange
from restate_node.protocol.log.sequencer import SequencerOptions
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.log.offsets import LogletTail, TailState
from restate_node.types.messages.log import (
    Append,
    AppendReply,
    AppendStatus,
    Store,
)
from tests.bifrost.log_world import LOG, World, appended, batch, started
from tests.bifrost.test_log_scenarios import Writer, read_until
from tests.bifrost.test_log_server_repair import (
    Book,
    segments,
)
from tests.bifrost.test_replicated_faults import read
from tests.worlds import simulated


@simulated()
async def test_writers_wait_for_a_full_window(loop: SimLoop) -> None:
    """Goal: backpressure keeps the order, and seals nothing. How: two local writers and a remote
    one share a window of one record.
    """
    world = World(loop)
    world.sequencer_options = SequencerOptions(window_records_max=1)
    await world.start()
    writers: list[Writer] = []
    for number, name in ((2, "a"), (1, "b"), (1, "c")):
        writers.append(writer := Writer(world.hosts[number], name))
        await writer.host.run(writer.stream(1, 3))
    await writers[0].host.run(writers[0].stream(1, 3))
    before = segments(world.hosts[1])
    await asyncio.gather(*(writer.host.run(writer.stream(30, 0.001)) for writer in writers))
    expected: dict[int, str] = {}
    for writer in writers:
        await asyncio.wait_for(writer.settled(), 60)
        lsns = writer.written.lsns
        assert [lsns[number] for number in sorted(lsns)] == sorted(lsns.values())
        expected |= {lsn: f"{writer.written.name}{number}" for number, lsn in lsns.items()}
    assert await world.hosts[3].run(read_until(world.hosts[3], 95)) == expected
    assert segments(world.hosts[1]) == before


@simulated()
async def test_a_backlog_is_bounded_and_sent_in_parts(loop: SimLoop, monkeypatch) -> None:
    """Goal: the log has exactly the accepted records. How: six at once, and room for five."""
    size = appender.SUBMISSION_BYTES_MAX // 3
    monkeypatch.setattr(appender, "PENDING_BYTES_MAX", 5 * size)
    book = Book(world := await started(loop))
    records = [letter * size for letter in "abcdef"]
    appends = (book.host.run(book.appender.append(batch(text))) for text in records)
    outcomes = dict(
        zip(await asyncio.gather(*appends, return_exceptions=True), records, strict=True)
    )
    [failure] = [outcome for outcome in outcomes if isinstance(outcome, AppendFailed)]
    assert not failure.maybe_written
    del outcomes[failure]
    assert await book.host.run(read_until(book.host, 6)) == outcomes
    assert await book.host.run(book.appender.append(batch("next"))) == 6
    loglet, window = book.appender.segment.loglet.id, OffsetRange(1, 6)
    stored = [run for host in world.hosts.values() for run in host.log_store.runs(loglet, window)]
    assert max(len(run.body) for run in stored) <= appender.SUBMISSION_BYTES_MAX


@simulated()
async def test_a_closed_appender_answers_once(loop: SimLoop) -> None:
    """Goal: an append in flight counts as maybe written. How: it commits after the close."""
    world = await started(loop)
    writer = Writer(host := world.hosts[1], "a")
    await host.run(writer.stream(1, 1))
    for node in world.hosts:
        world.volume(node).stall(0.5)
    await host.run(writer.stream(1, 0.1))
    writer.task.cancel()
    assert await host.run(read_until(host, 3)) == {1: "a1", 2: "a2"}
    assert [failure.maybe_written for failure in writer.written.failed] == [True]
    assert writer.written.lsns == {1: 1}


@pytest.mark.parametrize(
    ("node", "count", "status"),
    [(1, 2, AppendStatus.MALFORMED), (2, 1, AppendStatus.NOT_SEQUENCER)],
)
@simulated()
async def test_a_wrong_append_takes_no_offset(
    loop: SimLoop, node: int, count: int, status: AppendStatus
) -> None:
    """Goal: only the sequencer stores, and only sound batches. How: a wrong count, a wrong node."""
    world = await started(loop)
    book, sender = Book(world), world.hosts[3]
    await book.write(1)
    await asyncio.sleep(3)
    request = Append(LOG, 0, world.params().loglet_id, count, batch("wrong").body)
    assert (await sender.run(sender.fabric.call(node, request, AppendReply))).status is status
    await book.write(1)
    assert await sender.run(read_until(sender, 3)) == book.records


@simulated()
async def test_a_forgotten_sequencer_never_starts_again(loop: SimLoop, monkeypatch) -> None:
    """Goal: no offset is assigned twice. How: the provider has room for one loglet."""
    monkeypatch.setattr(provider, "LOGLETS_IN_MEMORY_MAX", 1)
    world = await started(loop)
    host, first = world.hosts[1], world.params()
    await host.run(appended(host.loglet(first), batch("a")))
    host.loglet(world.params(segment=1))
    assert (await host.run(appended(host.loglet(first), batch("b")))).first_offset == 2
    await host.run(host.loglet(first).seal())
    host.loglet(world.params(segment=2))
    again = host.loglet(first)
    assert (await host.run(appended(again, batch("c")))).status is AppendStatus.NOT_SEQUENCER
    assert await host.run(again.find_tail()) == LogletTail(TailState.SEALED, 3)
    assert await host.run(read(again, 1, 3)) == ["a", "b"]


@simulated()
async def test_a_later_group_waits_for_an_earlier_one(loop: SimLoop, monkeypatch) -> None:
    """Goal: the tail passes no unconfirmed record. How: the replies to the first group are late."""
    submit = Fabric.submit

    def delay(fabric: Fabric, target, request, on_reply, **named) -> None:
        if isinstance(request, Store) and request.first_offset == 1:
            on_reply = partial(loop.call_later, 1.5, on_reply)
        submit(fabric, target, request, on_reply, **named)

    monkeypatch.setattr(Fabric, "submit", delay)
    world = await started(loop)
    host, appends = world.hosts[1], []
    loglet = host.loglet(world.params())
    for text in "ab":
        appends.append(host.spawn(appended(loglet, batch(text))))
        await asyncio.sleep(0.5)
    assert not any(one.done() for one in appends) and loglet.known_tail.value.offset == 1
    assert [one.first_offset for one in await asyncio.gather(*appends)] == [1, 2]
    assert loglet.known_tail.value.offset == 3


@simulated()
async def test_a_full_appender_has_room_after_the_commit(loop: SimLoop, monkeypatch) -> None:
    """Goal: callers wait that long. How: one record fills it, while the disks stall."""
    monkeypatch.setattr(appender, "FULL_BYTES", 1)
    book, pending = await with_append_in_flight(loop)
    waiting = book.host.spawn(book.appender.room())
    await asyncio.sleep(0.1)
    assert not waiting.done()
    await asyncio.wait_for(waiting, 10)
    assert not book.appender.is_full and await pending == 2


@simulated()
async def test_a_cancelled_append_keeps_its_place(loop: SimLoop) -> None:
    """Goal: its record is in the log once, and the next follows. How: cancel it in flight."""
    book, pending = await with_append_in_flight(loop)
    assert pending.cancel()
    await book.write(1)
    assert await book.host.run(read_until(book.host, 4)) == book.records | {2: "in flight"}


async def with_append_in_flight(loop: SimLoop) -> tuple[Book, asyncio.Task[int]]:
    world = await started(loop)
    book = Book(world)
    await book.write(1)
    for node in world.hosts:
        world.volume(node).stall(0.5)
    pending = book.host.spawn(book.appender.append(batch("in flight")))
    await asyncio.sleep(0.1)
    return book, pending


@simulated()
async def test_a_full_window_refuses_before_it_returns(loop: SimLoop) -> None:
    """Goal: the caller knows it before it submits a later batch, which could overtake this one.
    How: a window of one record, and two batches.
    """
    world = World(loop)
    world.sequencer_options = SequencerOptions(window_records_max=1)
    await world.start()
    loglet, results = world.hosts[1].loglet(world.params()), []
    assert [loglet.append(batch(text), results.append) for text in "ab"] == [True, False]
    await asyncio.sleep(1)
    assert [result.status for result in results] == [AppendStatus.OK]
