"""Leaders compare their replicas, a difference has consequences, and an operator ends it."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest
import structlog

from restate_node.protocol.comparison import row_hashes
from restate_node.protocol.comparison.key_formatting import key_text
from restate_node.protocol.comparison.verdict import KEYS_MAX, ComparisonResult, ComparisonStatus
from restate_node.protocol.partition.rows import tables
from restate_node.roles.worker.comparison import checkpoints
from restate_node.roles.worker.replica.errors import RebuildRequested
from restate_node.roles.worker.replica.processor import PartitionProcessor
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.options.worker import WorkerOptions
from tests.node.node_world import NodeWorld, run
from tests.node.test_healing import (
    KEYS,
    P0,
    SOON,
    configure,
    has_all_keys,
    leftovers,
    quick_and_small,
    start,
    status,
    trim_point,
    trimmed,
    write_key,
    write_keys,
)
from tests.waiting import until

__all__ = ["quick_and_small"]

NAMES = ("node-1", "node-2", "node-3")


def processor(world: NodeWorld, name: str) -> PartitionProcessor:
    return world.nodes[name].partitions.processor(P0)


def number(world: NodeWorld, name: str) -> int:
    return world.nodes[name].cache.me.id


def leader(world: NodeWorld) -> str:
    return next(filter(world.leads, world.nodes))


def follower(world: NodeWorld) -> str:
    return next(name for name in NAMES[1:] if not world.leads(name))


async def three(world: NodeWorld, **options: Any) -> None:
    await start(world, 1, 2, 3, copies=3, **options)
    await write_keys(world)
    await until(lambda: all(has_all_keys(world, name) for name in NAMES))


async def compare(world: NodeWorld) -> ComparisonResult:
    await until(lambda: any(map(world.leads, world.nodes)))
    return await world.run(leader(world), processor(world, leader(world)).compare())


async def rebuild(world: NodeWorld, name: str, source: str | None = None) -> RebuildRequested:
    chosen = None if source is None else number(world, source)
    order = await world.run(name, processor(world, name).rebuild(chosen))
    await until(lambda: order.is_done or order.failure is not None)
    await until(lambda: has_all_keys(world, name))
    return order


def diverge(world: NodeWorld, name: str, changes: dict[str, bytes | None]) -> None:
    """Change the state of these objects on one replica, as a defect would."""
    store = processor(world, name).store
    owners = {entry.owner.key: entry.owner for entry in tables.all_state(store)}
    rows = [tables.write_state(owners[key], "v", value) for key, value in changes.items()]
    store._rows.change({row.key: row.value for row in rows})
    store.write()


def test_replicas_are_equal_while_records_arrive() -> None:
    """Goal: all hash at the same LSN, and delete their copies. How: compare during writes."""

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        writers = asyncio.gather(*(write_keys(world) for _ in range(4)))
        verdicts = [await compare(world) for _ in range(3)]
        await writers
        assert {(one.result, len(one.compared)) for one in verdicts} == {
            (ComparisonStatus.EQUAL, 3)
        }
        assert verdicts[0].rows > len(KEYS)
        await until(lambda: not leftovers(world))

    run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("page_bytes", [1, 100_000])
def test_a_difference_names_keys_and_replicas(page_bytes: int, monkeypatch) -> None:
    """Goal: exactly the wrong rows, however many pages that takes. How: one value is another,
    one is missing, and many rows share a bucket.
    """
    monkeypatch.setattr(row_hashes, "BUCKETS", 2)
    monkeypatch.setattr(row_hashes, "LISTED_BYTES_MAX", page_bytes)

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        diverge(world, "node-2", {"k3": b"secret", "k7": None})
        verdict = await compare(world)
        wrong = (number(world, "node-2"),)
        right = tuple(sorted(set(verdict.compared) - set(wrong)))
        assert verdict.result is ComparisonStatus.DIFFERENT
        assert {key_text(one.key): (set(one.groups), one.missing) for one in verdict.keys} == {
            "state S/k3 v": ({right, wrong}, ()),
            "state S/k7 v": ({right}, wrong),
        }
        diverge(world, "node-3", dict.fromkeys(KEYS, b"?"))
        assert len((await compare(world)).keys) == KEYS_MAX

    with structlog.testing.capture_logs() as lines:
        run(scenario)
    assert "state S/k3 v" in str(lines) and "secret" not in str(lines)


@pytest.mark.medium
def test_a_missing_answer_is_never_equal() -> None:
    """Goal: unknown, which ends no difference, but two that differ suffice. How: a node is down,
    first a sound one and then the wrong one.
    """

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        await configure(world, partitions=3, logs=2)
        await asyncio.sleep(15)  # the log moves to a new segment
        gone = follower(world)
        wrong = next(name for name in NAMES if name not in (gone, leader(world)))
        diverge(world, wrong, {"k3": b"?"})
        absent = number(world, gone)
        world.kill(gone)
        verdict = await compare(world)
        assert (verdict.result, set(verdict.silent)) == (ComparisonStatus.DIFFERENT, {absent})
        await start(world, int(gone[-1]), copies=3)
        await until(lambda: has_all_keys(world, gone))
        world.kill(wrong)
        await asyncio.sleep(5)
        assert (await compare(world)).result is ComparisonStatus.UNKNOWN
        assert status(world, leader(world)).differs_at_lsn == verdict.lsn

    run(scenario)


@pytest.mark.medium
def test_a_difference_holds_until_an_operator_chooses() -> None:
    """Goal: it survives restarts, stops trimming, and makes no replica a source; calls go on.
    How: restart all nodes, then rebuild without a choice and with one.
    """

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        await trimmed(world)
        diverge(world, "node-2", {"k3": b"?"})
        verdict = await compare(world)
        await asyncio.sleep(2)
        for name in NAMES:
            world.kill(name)
        await start(world, 1, 2, 3, copies=3)
        await until(lambda: all(has_all_keys(world, name) for name in NAMES))
        await asyncio.sleep(2)  # two nodes may begin as controller, each with its own leader
        await until(lambda: any(map(world.leads, NAMES)))
        assert {status(world, name).differs_at_lsn for name in NAMES} == {verdict.lsn}
        for _ in KEYS:
            last = await write_key(world, "k1")
        await asyncio.sleep(5)
        assert await trim_point(world) < verdict.lsn
        with pytest.raises(RpcFailure, match="--from"):
            await rebuild(world, "node-2")

        order = await rebuild(world, "node-2", "node-3")
        assert order.kept_in in world.volume("node-2").stores
        assert status(world, "node-2").differs_at_lsn == verdict.lsn
        assert (await compare(world)).result is ComparisonStatus.EQUAL
        await until(lambda: {status(world, name).differs_at_lsn for name in NAMES} == {None})
        await asyncio.sleep(5)
        assert await trim_point(world) > (verdict.lsn + last) // 2

    run(scenario)


def test_a_damaged_replica_waits_for_a_choice_during_a_difference() -> None:
    """Goal: a wrong store does not spread by itself. How: damage a third replica."""

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        await trimmed(world)
        diverge(world, "node-2", {"k3": b"?"})
        await compare(world)
        await asyncio.sleep(1)
        world.kill("node-3")
        world.volume("node-3").stores["db/0"].is_damaged = True
        await start(world, 3, copies=3)
        await asyncio.sleep(10)
        assert "damaged" in status(world, "node-3").problem
        assert (await rebuild(world, "node-3", "node-1")).is_done

    run(scenario)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("interval_ms", [3000, 0])
def test_leaders_compare_by_themselves(interval_ms: int) -> None:
    """Goal: no operator is needed, unless the option is 0. How: wait for some intervals."""

    async def scenario(world: NodeWorld) -> None:
        await three(world, worker=replace(SOON, verify_interval_ms=interval_ms))
        await asyncio.sleep(8)
        assert status(world, "node-1").differs_at_lsn is None
        diverge(world, "node-2", {"k3": b"?"})
        await asyncio.sleep(8)
        assert (status(world, "node-1").differs_at_lsn is None) is (interval_ms == 0)

    run(scenario)


def test_copies_are_deleted_when_the_leader_falls_silent(monkeypatch) -> None:
    """Goal: no disk fills. How: the last message of the comparison has no effect."""
    monkeypatch.setattr("restate_node.roles.worker.snapshots.exports.IDLE_S_MAX", 2.0)

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        monkeypatch.setattr(checkpoints.RowCheckpoints, "close", lambda *_: None)
        await compare(world)
        assert leftovers(world)
        await until(lambda: not leftovers(world))

    run(scenario)


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_the_only_replica_is_rebuilt_only_from_a_whole_log(is_trimmed: bool) -> None:
    """Goal: the only copy is never deleted. How: order it before and after a trim."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, worker=SOON if is_trimmed else WorkerOptions())
        await write_keys(world)
        image = world.volume("node-1").stores["db/0"]
        if is_trimmed:
            await trimmed(world)
            with pytest.raises(RpcFailure, match="stays as it is"):
                await rebuild(world, "node-1")
        else:
            assert (await rebuild(world, "node-1")).is_done
        assert (world.volume("node-1").stores["db/0"] is image) is is_trimmed
        await until(lambda: not leftovers(world))
        await write_keys(world)

    run(scenario)


def test_the_old_store_returns_if_the_source_dies() -> None:
    """Goal: an order that fails changes nothing. How: kill the source after the check."""

    async def scenario(world: NodeWorld) -> None:
        await three(world)
        image = world.volume("node-2").stores["db/0"]
        ordering = processor(world, "node-2").rebuild(number(world, "node-3"))
        order = await world.run("node-2", ordering)
        world.kill("node-3")
        await until(lambda: order.failure is not None and has_all_keys(world, "node-2"))
        assert world.volume("node-2").stores["db/0"] is image and not order.is_done

    run(scenario)
