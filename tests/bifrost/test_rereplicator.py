"""An ended segment leaves a node that is gone only when its new nodes have all of it."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from restate_node.bifrost.rereplicator import Rereplicator
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.watch import Watch
from restate_node.types.messages.log import (
    Seal,
    Store,
    TrimLoglet,
)
from restate_node.types.nodes import StorageState
from tests.bifrost.log_world import LOG, NO_ANSWER, Host, World, started
from tests.bifrost.test_log_server_repair import (
    Book,
    beyond,
    held_by,
    segments,
)
from tests.worlds import simulated


async def with_gone_node(loop: SimLoop, trim_point: int = 0) -> tuple[World, Book]:
    """LSNs 1 to 5 are in an ended segment on N1, N2 and N3. N3 is gone, and N4 can replace it."""
    world = await started(loop, hosts=4)
    book = Book(world)
    await book.host.run(book.host.bifrost.ensure_log(LOG))
    await book.next_segment(1, 2, 3)
    await book.write(5)
    await book.next_segment(1, 2, 4)
    if trim_point:
        await book.host.run(book.host.loglet(segments(book.host)[0].params).trim(trim_point))
    world.kill(3)
    world.change([3], storage_state=StorageState.GONE)
    return world, book


def start_moving(host: Host) -> list[Any]:
    """Returns the list that receives the events."""
    writer = SimpleNamespace(logs={LOG}, events=[])
    membership = SimpleNamespace(states=Watch({}), full_disks=tuple, clock=host.clock)
    mover = Rereplicator(
        host.cache, host.chain_writer, host.fabric, writer, membership, host.world.rng
    )
    host.spawn(mover.run(follows_replication=True))
    return writer.events


@pytest.mark.parametrize(
    ("kind", "reason"),
    [(Seal, "confirm the seal"), (Store, "does not answer"), (TrimLoglet, "the trim point")],
)
@simulated()
async def test_the_chain_changes_last(loop: SimLoop, kind: type, reason: str) -> None:
    """Goal: the new node has seal, records and trim point. How: it misses each for a minute."""
    world, book = await with_gone_node(loop, trim_point=2)
    before, target = segments(book.host), world.hosts[4]
    with target.answering(kind, NO_ANSWER):
        events = start_moving(book.host)
        await asyncio.sleep(60)
    [(_, event)] = events
    assert reason in event.reason and segments(book.host) == before
    await asyncio.sleep(30)
    assert await held_by(target, book.host) == beyond(2, book.records)
    state = target.log_server.worker(before[0].params.loglet_id).state
    assert (state.sealed, state.trim_point) == (True, 2)


@simulated()
async def test_a_trimmed_segment_is_dropped(loop: SimLoop) -> None:
    """Goal: an interrupted trim is completed. How: only the log servers know of it."""
    _, book = await with_gone_node(loop, trim_point=5)
    start_moving(book.host)
    await asyncio.sleep(10)
    assert [segment.base_lsn for segment in segments(book.host)] == [6]


@simulated()
async def test_a_restart_during_a_move_repeats_it(loop: SimLoop) -> None:
    """Goal: copies on a disk that may be lost do not count. How: N2 restarts while N4 syncs."""
    world, book = await with_gone_node(loop)
    world.volume(4).slow_seconds = 1.0
    events = start_moving(book.host)
    await asyncio.sleep(0.5)
    await world.restart(2)
    await asyncio.sleep(30)
    assert "a log server restarted" in events[0][1].reason
    assert await held_by(world.hosts[4], book.host) == book.records


@simulated()
async def test_a_trim_during_a_move_reaches_the_new_copies(loop: SimLoop) -> None:
    """Goal: the segment does not return, and leaves no records. How: drop it while N4 syncs."""
    world, book = await with_gone_node(loop)
    moving, open_segment = segments(book.host)
    world.volume(4).slow_seconds = 1.0
    start_moving(book.host)
    await asyncio.sleep(0.5)
    await book.host.run(book.host.bifrost.drop_trimmed(LOG, 5))
    await asyncio.sleep(30)
    assert segments(book.host) == [open_segment]
    assert world.hosts[4].log_store.trim_point(moving.params.loglet_id) == 5
