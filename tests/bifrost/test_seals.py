"""Where a log ends when seals compete, are forced, or get too few answers."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

import pytest

from restate_node.bifrost.errors import LogUnavailable, ReconfigurationError
from restate_node.bifrost.log import ANY_SEGMENT
from restate_node.bifrost.loglet import LogletUnavailable
from restate_node.bifrost.replicated.quorum_operations import ROUND_TIMEOUT_S
from restate_node.protocol.log.chain import ExtendLog, SealLog, apply_edits
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.log.offsets import LogletTail, TailState
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.log import (
    AppendStatus,
    GetDigest,
    GetLogletInfo,
    GetRecords,
    GetSequencerState,
    LogletHeader,
    Seal,
    Status,
    Store,
)
from restate_node.types.nodes import StorageState
from tests.bifrost.log_world import LOG, NO_ANSWER, World, appended, batch, refusal, started
from tests.bifrost.test_log_scenarios import read_until
from tests.bifrost.test_log_server_repair import (
    Book,
)
from tests.bifrost.test_replicated_faults import read, store_at
from tests.worlds import simulated


async def with_five_records(loop: SimLoop) -> tuple[World, Book]:
    world = await started(loop)
    book = Book(world)
    await book.write(5)
    return world, book


async def half_stored(loop: SimLoop) -> World:
    """Only N2 has the first record. N1, the sequencer, answers no question about the tail."""
    world = await started(loop)
    await store_first(world, 2)
    world.hosts[1].fabric.router.forget(GetSequencerState)
    world.hosts[1].fabric.router.forget(GetLogletInfo)
    return world


async def store_first(world: World, node: int) -> None:
    host = world.hosts[1]
    await host.run(host.fabric.call(node, store_at(world, node, 1, "a", 1), LogletHeader))


@pytest.mark.parametrize("dead", [(), (2, 3)])
@simulated()
async def test_a_forced_seal_ends_the_log_where_it_says(
    loop: SimLoop, dead: tuple[int, ...]
) -> None:
    """Goal: earlier records stay, and new ones follow them. How: with and without a quorum."""
    world, book = await with_five_records(loop)
    host = book.host
    for number in dead:
        world.kill(number)
    assert await host.run(host.bifrost.force_seal(LOG, 3, {})) == 3
    with pytest.raises(ReconfigurationError, match="already sealed at LSN 3"):
        await host.run(host.bifrost.force_seal(LOG, 2, {}))
    for number in dead:
        await world.restart(number)
    await book.write(1)
    assert await host.run(read_until(host, 4)) == {1: "record 1 ", 2: "record 2 ", 3: "record 6 "}


@simulated()
async def test_a_seal_cannot_reach_an_earlier_segment(loop: SimLoop) -> None:
    """Goal: a late command cuts nothing off. How: by LSN, by index, and from a stale cache."""
    world, book = await with_five_records(loop)
    host, stale = book.host, world.hosts[2]
    await stale.run(stale.bifrost.chains())
    extending = host.spawn(host.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    world.network.partition([["node-2"], ["node-1", "node-3"]])
    with pytest.raises(LogUnavailable, match="changed meanwhile"):
        await stale.run(stale.bifrost.force_seal(LOG, 3, {}))
    await extending
    with pytest.raises(ReconfigurationError, match="begins at 6"):
        await host.run(host.bifrost.force_seal(LOG, 5, {}))
    with pytest.raises(ReconfigurationError, match="not the last segment"):
        await host.run(host.bifrost.seal(LOG, 0, {}))
    assert not (await host.run(host.bifrost.chains())).chains[LOG].is_sealed


@simulated()
async def test_a_replaced_sequencer_finds_a_record_of_its_successor(loop: SimLoop) -> None:
    """Goal: a store from a peer is not taken for one that is ahead of its log. How: the others
    extend the chain while the sequencer is cut off.
    """
    world, book = await with_five_records(loop)
    former, other = book.host, world.hosts[2]
    await other.run(other.bifrost.chains())
    world.network.partition([["node-1"], ["node-2", "node-3"]])
    await other.run(other.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    appender = other.bifrost.appender(LOG)
    other.spawn(appender.run())
    assert await other.run(appender.append(batch("sixth"))) == 6
    world.network.heal()
    assert (await former.run(former.bifrost.find_tail(LOG))).tail.lsn == 6
    assert (await former.run(former.bifrost.find_tail_above(LOG, 6))).tail.lsn == 7
    assert (await former.run(former.bifrost.find_tail_above(LOG, 9))).tail.lsn == 7


async def marker_during_seal(world: World, *, permanent: bool = False) -> None:
    """N2 ends the log at LSN 3, while the disks delay all other seals."""
    for node in world.hosts:
        world.volume(node).stall(0.5)
    marker = SealLog(LOG, 0, 3, 0, permanent=permanent)
    await world.hosts[2].run(world.hosts[2].chain_writer.edit(marker))


@simulated()
async def test_the_second_seal_reports_the_end_of_the_first(loop: SimLoop) -> None:
    """Goal: an operator learns where the log really ends. How: a forced seal comes first."""
    world, book = await with_five_records(loop)
    host = book.host
    sealing = host.spawn(host.bifrost.seal(LOG, None, {}))
    await marker_during_seal(world)
    assert await sealing == 3
    assert await host.run(host.bifrost.trim(LOG, 5)) == 2
    assert await host.run(host.bifrost.trim_point(LOG)) == 2


@simulated()
async def test_the_next_segment_begins_at_a_marker_that_came_first(loop: SimLoop) -> None:
    """Goal: records that a marker has cut off do not return. How: it overtakes an extension."""
    world, book = await with_five_records(loop)
    extending = book.host.spawn(book.host.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    await marker_during_seal(world)
    assert (await extending).opened.base_lsn == 3


@simulated()
async def test_no_segment_follows_a_permanent_marker(loop: SimLoop) -> None:
    """Goal: such a log stays closed. How: the marker overtakes an extension."""
    world, book = await with_five_records(loop)
    extending = book.host.spawn(book.host.bifrost.reconfigure(LOG, 0, ANY_SEGMENT))
    await marker_during_seal(world, permanent=True)
    with pytest.raises(ReconfigurationError, match="sealed permanently"):
        await extending


@simulated()
async def test_a_minority_decides_nothing(loop: SimLoop) -> None:
    """Goal: one of three log servers gives no seal, trim point or gap. How: it lacks the record."""
    world = await half_stored(loop)
    world.network.partition([["node-3"], ["node-1", "node-2"]])
    host = world.hosts[3]
    loglet = host.loglet(world.params())
    for operation in (loglet.seal, loglet.trim_point, lambda: loglet.read(1, 2, 1024)):
        with pytest.raises(LogletUnavailable):
            await host.run(operation())


@pytest.mark.parametrize(("arrives", "state"), [(True, TailState.OPEN), (False, TailState.SEALED)])
@simulated()
async def test_a_search_waits_for_a_store_in_flight(
    loop: SimLoop, arrives: bool, state: TailState
) -> None:
    """Goal: a tail is on a write quorum. How: the second copy is late, or never comes."""
    world = await half_stored(loop)
    host = world.hosts[3]
    finding = host.spawn(host.loglet(world.params()).find_tail())
    await asyncio.sleep(0.5)
    assert not finding.done()
    if arrives:
        await store_first(world, 3)
    assert await finding == LogletTail(state, 2)


@simulated()
async def test_a_search_completes_a_seal(loop: SimLoop) -> None:
    """Goal: a loglet that is partly sealed never counts as open. How: seal one log server."""
    world = await half_stored(loop)
    host, params = world.hosts[3], world.params()
    await host.run(host.fabric.call(2, Seal(params.loglet_id, params.sequencer), LogletHeader))
    assert await host.run(host.loglet(params).find_tail()) == LogletTail(TailState.SEALED, 2)
    assert host.log_server.worker(params.loglet_id).state.sealed


@pytest.mark.parametrize(
    ("node", "kind", "answer", "reason"),
    [
        (2, GetDigest, NO_ANSWER, "no reachable log server has offsets"),
        (3, GetDigest, NO_ANSWER, "N1 could not be repaired"),
        (2, GetRecords, NO_ANSWER, "cannot be read now"),
        (3, Store, refusal(Status.DROPPED), "N3 rejected a repair"),
    ],
)
@simulated()
async def test_no_tail_before_its_records_are_copied(
    loop: SimLoop, node: int, kind: type, answer: Any, reason: str
) -> None:
    """Goal: a sealed tail has all its copies. How: each request of the repair fails for a time."""
    world = await half_stored(loop)
    world.kill(1)
    host = world.hosts[3]
    loglet = host.loglet(world.params())
    with world.hosts[node].answering(kind, answer), pytest.raises(LogletUnavailable, match=reason):
        await host.run(loglet.seal())
    assert await host.run(loglet.seal()) == LogletTail(TailState.SEALED, 2)
    world.kill(2)
    assert await host.run(read(loglet, 1, 2)) == ["a"]


@simulated()
async def test_a_copy_on_a_disabled_node_gives_no_tail(loop: SimLoop) -> None:
    """Goal: the newest configuration decides. How: N3 is disabled while it syncs its copy."""
    world = await half_stored(loop)
    world.kill(1)
    host = world.hosts[2]
    world.volume(3).slow_seconds = 0.5
    sealing = host.spawn(host.loglet(world.params()).seal())
    await asyncio.sleep(0.75)
    world.change([3], storage_state=StorageState.DISABLED)
    with pytest.raises(LogletUnavailable, match="too few log servers"):
        await sealing


@simulated()
async def test_a_lowered_replication_ends_a_loglet_without_its_quorum(loop: SimLoop) -> None:
    """Goal: the cluster's two copies suffice. How: the loglet wants three, and N1 is dead."""
    world = await half_stored(loop)
    await store_first(world, 3)
    world.kill(1)
    host = world.hosts[3]
    loglet = host.loglet(replace(world.params(), replication=ReplicationProperty.of_nodes(3)))
    assert await host.run(loglet.seal()) == LogletTail(TailState.SEALED, 2)


@simulated()
async def test_a_segment_without_log_servers_can_be_trimmed(loop: SimLoop) -> None:
    """Goal: it does not keep later records forever. How: all its nodes are disabled."""
    world, book = await with_five_records(loop)
    world.change([1, 2, 3], storage_state=StorageState.DISABLED)
    assert await book.host.run(book.host.bifrost.trim(LOG, 5)) == 5


@simulated()
async def test_an_unproven_tail_needs_all_its_copies(loop: SimLoop) -> None:
    """Goal: one copy does not end such a loglet. How: both other log servers have lost data."""
    world = await half_stored(loop)
    world.kill(1)
    world.change([1, 3], storage_state=StorageState.DATA_LOSS)
    host = world.hosts[2]
    with pytest.raises(LogletUnavailable, match="too few writable log servers"):
        await host.run(host.loglet(world.params()).seal())


@simulated()
async def test_a_loglet_of_provisioning_nodes_is_empty(loop: SimLoop) -> None:
    """Goal: its tail needs no quorum. How: the sequencer and another log server are dead."""
    world = await started(loop)
    world.change([1, 2, 3], storage_state=StorageState.PROVISIONING)
    world.kill(1)
    world.kill(2)
    host = world.hosts[3]
    assert await host.run(host.loglet(world.params()).find_tail()) == LogletTail(TailState.OPEN, 1)


@simulated()
async def test_a_writer_gets_no_segment_that_was_sealed_meanwhile(loop: SimLoop) -> None:
    """Goal: its next attempt continues at the marker. How: N2 extends and seals the log first."""
    world, book = await with_five_records(loop)
    host, other = book.host, world.hosts[2]
    for node in world.hosts:
        world.volume(node).stall(0.5)
    opening = host.spawn(host.bifrost.open_segment(LOG, 0))
    for edit in (ExtendLog(LOG, 0, 6, world.params(2, segment=1), 0), SealLog(LOG, 1, 6, 0)):
        await other.run(other.chain_writer.edit(edit))
    with pytest.raises(LogUnavailable, match="log 0 is sealed"):
        await opening
    await book.write(1)
    assert await host.run(read_until(host, 7)) == book.records


@simulated()
async def test_a_late_reconfiguration_leaves_the_next_segment_open(loop: SimLoop) -> None:
    """Goal: it does not interrupt the winner's appends. How: end the same segment twice."""
    _, book = await with_five_records(loop)
    host = book.host
    first, late = [await host.run(host.bifrost.reconfigure(LOG, 0, ANY_SEGMENT)) for _ in "12"]
    assert late.opened == first.opened
    assert (await host.run(host.bifrost.find_tail(LOG))).tail.state is TailState.OPEN


@simulated()
async def test_a_forced_seal_can_be_repeated_on_another_node(loop: SimLoop) -> None:
    """Goal: it succeeds, and seals no later segment. How: N2 has not heard that the log goes on."""
    world, book = await with_five_records(loop)
    host, stale = book.host, world.hosts[2]
    await stale.run(stale.bifrost.chains())
    for edit in (SealLog(LOG, 0, 3, 0), ExtendLog(LOG, 0, 3, world.params(segment=1), 0)):
        await host.run(host.chain_writer.edit(edit))
    assert stale.cache.logs.value.chains[LOG].tail.index == 0
    assert await stale.run(stale.bifrost.force_seal(LOG, 3, {}, expected=0)) == 3
    assert not (await host.run(host.bifrost.chains())).chains[LOG].is_sealed


@simulated()
async def test_a_forced_seal_fails_if_the_log_ends_elsewhere(loop: SimLoop) -> None:
    """Goal: the operator does not take lost records for kept. How: a lower marker comes first."""
    world, book = await with_five_records(loop)
    forcing = book.host.spawn(book.host.bifrost.force_seal(LOG, 5, {}))
    await marker_during_seal(world)
    with pytest.raises(ReconfigurationError, match="already sealed at LSN 3"):
        await forcing


@simulated()
async def test_a_reader_takes_the_tail_from_a_marker(loop: SimLoop) -> None:
    """Goal: it knows how far behind it is. How: read the first record of a sealed log."""
    _, book = await with_five_records(loop)
    host = book.host
    await host.run(host.bifrost.seal(LOG, None, {}))
    reader = host.bifrost.reader(LOG, 1)
    await host.run(reader.next(1))
    assert (reader.position, reader.tail) == (2, 6)


@simulated()
async def test_a_marker_needs_no_disk(loop: SimLoop) -> None:
    """Goal: a hung disk keeps nobody from extending a sealed log. How: ask for the marker."""
    _, book = await with_five_records(loop)
    host = book.host
    await host.run(host.bifrost.seal(LOG, None, {}))
    host.hung = set(host.world.hosts)
    assert not host.bifrost.seal_would_hang(host.cache.logs.value.chains[LOG].tail)


@simulated()
async def test_a_group_that_meets_a_seal_is_not_committed(loop: SimLoop) -> None:
    """Goal: readers get no record that the log servers refused. How: N2 seals behind N1's back."""
    world = await started(loop)
    host, other = world.hosts[1], world.hosts[2]
    loglet = host.loglet(world.params())
    await other.run(other.loglet(world.params()).seal())
    assert (await host.run(appended(loglet, batch("a")))).status is AppendStatus.SEALED
    assert loglet.known_tail.value == LogletTail(TailState.SEALED, 1)


@simulated()
async def test_a_sealed_sequencer_repeats_no_store(loop: SimLoop) -> None:
    """Goal: no record arrives later. How: the sequencer stops between two waves."""
    world = await started(loop)
    host, params = world.hosts[1], world.params()
    with ExitStack() as faults:
        for server in world.hosts.values():
            faults.enter_context(server.answering(Store, refusal(Status.DROPPED)))
        host.spawn(appended(host.loglet(params), batch("a")))
        await asyncio.sleep(0.02)
        host.provider.stop()
    await asyncio.sleep(2)
    assert await host.run(host.loglet(params).seal()) == LogletTail(TailState.SEALED, 1)


@simulated()
async def test_a_seal_reports_no_open_tail(loop: SimLoop) -> None:
    """Goal: no segment ends at a tail that sealed servers have not confirmed. How: with three
    copies, one server is an f-majority. Only N3 is sealed, and only the others report their tail.
    """
    world = await started(loop)
    one, two, three = world.hosts.values()
    loglet = two.loglet(replace(world.params(), replication=ReplicationProperty.of_nodes(3)))
    with (
        one.answering(Seal, NO_ANSWER),
        two.answering(Seal, NO_ANSWER),
        three.answering(GetLogletInfo, NO_ANSWER),
        pytest.raises(LogletUnavailable, match="is not sealed yet"),
    ):
        await two.run(loglet.seal())


@simulated()
async def test_the_end_of_a_loglet_is_searched_once(loop: SimLoop) -> None:
    """Goal: a node always reports the same end. How: a later search would find one more record."""
    world = await half_stored(loop)
    world.network.partition([["node-2"], ["node-1", "node-3"]])
    host = world.hosts[3]
    loglet = host.loglet(world.params())
    await world.restart(1)
    assert await host.run(loglet.seal()) == LogletTail(TailState.SEALED, 1)
    world.network.heal()
    await asyncio.sleep(5)
    world.kill(1)
    assert await host.run(loglet.find_tail()) == LogletTail(TailState.SEALED, 1)


@simulated()
async def test_a_silent_log_server_does_not_delay_a_seal(loop: SimLoop) -> None:
    """Goal: a failover waits for no timeout. How: N3 answers the search for the tail late."""
    world = await started(loop)
    host = world.hosts[2]
    with world.hosts[3].answering(GetLogletInfo, NO_ANSWER, after_s=10):
        await asyncio.wait_for(host.run(host.loglet(world.params()).seal()), ROUND_TIMEOUT_S / 2)


@simulated()
async def test_a_trim_drops_a_dead_segment_even_if_it_fails_later(loop: SimLoop) -> None:
    """Goal: the other log servers can free its space. How: both segments need the dead N3."""
    world = await started(loop)
    book = Book(world)
    await book.host.run(book.host.bifrost.ensure_log(LOG))
    for nodeset in ((2, 3), (1, 3)):
        await book.next_segment(*nodeset)
        await book.write(2)
    world.kill(3)
    with pytest.raises(LogletUnavailable):
        await book.host.run(book.host.bifrost.trim(LOG, 3))
    assert book.host.cache.logs.value.chains[LOG].head.base_lsn == 3


@simulated()
async def test_a_waiting_reader_gets_no_record_behind_a_marker(loop: SimLoop) -> None:
    """Goal: it delivers no LSN that the next segment reuses. How: its node learns of a forced seal
    in the turn in which a record commits.
    """
    _, book = await with_five_records(loop)
    host = book.host
    reader = host.bifrost.reader(LOG, 6)
    await asyncio.gather(host.spawn(reader.next(1024)), book.write(1))
    reading = host.spawn(reader.next(1024))
    sealed = apply_edits(host.cache.logs.value, [SealLog(LOG, 0, 7, 0)]).logs
    book.appender.submit(batch("cut off"), lambda _: host.cache.install(MetadataKind.LOGS, sealed))
    await asyncio.sleep(0.5)
    assert host.cache.logs.value is sealed and not reading.done()
