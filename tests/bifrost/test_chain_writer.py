"""The chain writer answers each edit with its own outcome, and bounds its queue."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.bifrost import chain_writer
from restate_node.bifrost.errors import LogUnavailable
from restate_node.protocol.log.chain import AddLog, ChainEdited, MemoryParams
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.ids import LogId
from restate_node.types.log.chains import InMemorySegment, ProviderKind
from tests.bifrost.log_world import LOG, Host, World, started
from tests.worlds import simulated


def adding(host: Host, log: int) -> asyncio.Task[object]:
    return host.spawn(host.chain_writer.edit(AddLog(LogId(log), MemoryParams(log))))


@simulated()
async def test_an_edit_during_a_write_follows_it(loop: SimLoop) -> None:
    """Goal: both are applied and say so. How: the second comes before the store has answered."""
    host = (await started(loop)).hosts[1]
    first = adding(host, 0)
    await asyncio.sleep(0.0004)
    assert not first.done()
    outcomes = await asyncio.wait_for(asyncio.gather(first, adding(host, 1)), 1)
    assert [type(outcome) for outcome in outcomes] == [ChainEdited, ChainEdited]


@simulated()
async def test_a_full_queue_refuses_edits(loop: SimLoop, monkeypatch) -> None:
    """Goal: a refused edit is not applied. How: two edits at once, and room for one."""
    monkeypatch.setattr(chain_writer, "QUEUED_EDITS_MAX", 1)
    host = (await started(loop)).hosts[1]
    with pytest.raises(LogUnavailable, match="too many"):
        await host.run(both(host))
    await asyncio.sleep(1)
    assert list(host.cache.logs.value.chains) == [0]


async def both(host: Host) -> None:
    await asyncio.gather(*(host.chain_writer.edit(AddLog(n, MemoryParams(n))) for n in (0, 1)))


@simulated()
async def test_a_new_log_gets_the_configured_provider(loop: SimLoop) -> None:
    """Goal: an in-memory log needs no log server. How: create one, and look at its segment."""
    world = World(loop, hosts=1, kind=ProviderKind.IN_MEMORY)
    host = await world.boot(1)
    await host.run(host.bifrost.ensure_log(LOG))
    assert isinstance(host.cache.logs.value.chains[LOG].tail, InMemorySegment)
