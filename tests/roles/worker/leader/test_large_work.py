"""A large piece of work leaves room for other calls: its leader keeps only a little on its way."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from restate_node.roles.worker.invoker.attempt import REPORT_ENTRIES_MAX
from restate_node.roles.worker.invoker.run import UNSTORED_ENTRIES_MAX, UNSTORED_REPORTS_MAX
from restate_node.roles.worker.invoker.slots import PACED_ABOVE_RUNS, STARTS_PER_TURN_MAX, Slots
from restate_node.roles.worker.leader.timer_window import NODE_TIMERS_MAX, SHARE_MIN, TimerWindow
from restate_node.roles.worker.leader.timers import ROWS_MAX
from restate_node.roles.worker.leader.work import UNAPPLIED_RECORDS_MAX
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import StoreBusy
from restate_node.runtime.simulated.services import ServiceCall
from restate_node.runtime.watch import Watch
from restate_node.sim.workloads.tiny_sdk import Conversation
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.schema import HandlerDefaults, Schema
from restate_node.types.ids import Version
from restate_node.types.wal import Envelope, FireTimer
from restate_node.wire.wal import decode_record
from tests.roles.worker.invocation_playground import Playground, ended, now_ms, submit
from tests.roles.worker.worker_world import P0, World, run


@contextmanager
def nothing_is_applied() -> Iterator[None]:
    def refuse(*_: object) -> None:
        raise StoreBusy("compaction is behind")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PartitionStore, "commit", refuse)
        yield


@contextmanager
def frames_are_sent_together() -> Iterator[None]:
    """For one handler, which must not wait meanwhile."""
    sent: list[tuple[ServiceCall, bytes]] = []

    def keep(call: ServiceCall, frame: bytes) -> None:
        sent.append((call, frame))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ServiceCall, "send", keep)
        yield
    sent[0][0].send(b"".join(frame for _, frame in sent))


@pytest.mark.parametrize(
    ("handlers", "at_once", "limit"),
    [
        (1, 1, UNSTORED_REPORTS_MAX),
        (1, REPORT_ENTRIES_MAX, UNSTORED_ENTRIES_MAX // REPORT_ENTRIES_MAX),
        (10, 1, UNAPPLIED_RECORDS_MAX),
    ],
)
def test_attempts_wait_until_their_reports_are_applied(
    handlers: int, at_once: int, limit: int
) -> None:
    """Goal: a new call finds few records before it. Method: handlers write and never wait, while
    the store takes nothing.
    """
    writes = 2 * UNAPPLIED_RECORDS_MAX

    async def write(ctx: Conversation) -> bytes:
        for number in range(writes):
            with frames_are_sent_together():
                for _ in range(at_once):
                    ctx.set(f"key-{number}", b"1")
            await asyncio.sleep(0.01)
        return b"done"

    async def main(world: World) -> None:
        play = Playground(world, {"Counter/write": write})
        world.defaults = HandlerDefaults(inactivity_timeout_ms=60_000)
        (worker,) = await world.add_workers(1)
        await world.elect(worker)
        calls = [play.call("Counter", "write", str(key)) for key in range(handlers)]
        for call in calls:
            await submit(worker, call, wait=False)
        with nothing_is_applied():
            await asyncio.sleep(10)
            unapplied = len(world.log.records) - worker.manager.stores()[P0].applied
        assert limit <= unapplied < 2 * limit
        for call in calls:
            assert (await ended(worker, call.id)).outcome == Success(b"done")

    run(main)


@pytest.mark.parametrize(("others", "limit"), [(0, ROWS_MAX), (3, 32), (23, SHARE_MIN)])
def test_few_timers_are_on_their_way(
    others: int, limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a new call finds few records before it, and each timer fires once. Method: many are due
    at once, here and in other partitions, while the store takes nothing. Then the share shrinks.
    """
    windows: list[TimerWindow] = []
    share_of = TimerWindow.share_of

    def share_beside_others(window: TimerWindow, owner: object) -> int:
        windows.append(window)
        for other in range(others):
            share_of(window, other)
        return share_of(window, owner)

    async def answer(_: Conversation) -> bytes:
        return b"done"

    async def main(world: World) -> None:
        nonlocal others
        play = Playground(world, {"A/answer": answer})
        (worker,) = await world.add_workers(1)
        await world.elect(worker)
        due_ms = now_ms(world) + 60_000
        calls = [replace(play.call("A", "answer"), start_at_ms=due_ms) for _ in range(200)]
        for call in calls:
            await submit(worker, call, wait=False)
        with nothing_is_applied():
            await asyncio.sleep(61)
            assert fired_timers(world) == limit
            others = 23
        for call in calls:
            assert (await ended(worker, call.id)).outcome == Success(b"done")
        assert fired_timers(world) == len(calls)
        for other in range(others):
            windows[0].leave(other)
        assert share_of(windows[0], "the only backlog") == NODE_TIMERS_MAX

    monkeypatch.setattr(TimerWindow, "share_of", share_beside_others)
    run(main)


def fired_timers(world: World) -> int:
    records = (decode_record(memoryview(record)) for record in world.log.records)
    return sum(isinstance(one, Envelope) and type(one.command) is FireTimer for one in records)


async def test_a_backlog_begins_over_many_turns() -> None:
    """Goal: a turn of the loop stays short, and another service does not wait for the backlog.
    Method: count the runs that have begun after each turn.
    """
    slots, begun = Slots(24_000, 24_000, Watch(Schema(Version(0)))), Counter[str]()

    def backlog_of(size: int) -> Callable[[str], None]:
        def start(service: str) -> None:
            slots.take(slots.holder(service))
            begun[service] += 1
            if begun[service] < size:
                slots.wait(service, start)

        return start

    slots.wait("Many", backlog_of(1000))
    slots.release(())
    assert begun.total() == PACED_ABOVE_RUNS + STARTS_PER_TURN_MAX
    slots.wait("Other", backlog_of(1))
    await asyncio.sleep(0)
    assert (begun["Other"], begun.total()) == (1, PACED_ABOVE_RUNS + 2 * STARTS_PER_TURN_MAX)
    for _ in range(1000 // STARTS_PER_TURN_MAX):
        await asyncio.sleep(0)
    assert begun["Many"] == 1000
