"""Which ended segments move, where to, and that they then stay."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.log.chain import ChainEdited, MoveSegment, SegmentMismatch, apply_edits
from restate_node.protocol.log.placement import KeepSegment, judge_log
from restate_node.protocol.log.rereplication import next_move
from restate_node.types.ids import SegmentIndex, Version
from restate_node.types.log.chains import Chain, Logs, ProviderConfiguration, ProviderKind
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import NodesConfiguration, StorageState
from tests.protocol.log.test_log_placement import CLOSED, LOG, ME, cluster, segment


def log_servers(states: str) -> NodesConfiguration:
    """As `cluster`, with `g` for gone."""
    gone = [number for number, state in enumerate(states, start=1) if state == "g"]
    return cluster(states).edited(gone, lambda node: replace(node, storage_state=StorageState.GONE))


def logs_of(nodeset: str, copies: int, wanted: int, *, ended: bool = True) -> Logs:
    chain = Chain((segment(nodeset, copies), *([CLOSED] if ended else [])))
    replication = ReplicationProperty.of_nodes(wanted)
    return Logs(
        Version(1), {LOG: chain}, ProviderConfiguration(ProviderKind.REPLICATED, replication)
    )


# states of the nodes, dead nodes, nodeset, copies, wanted copies, then: targets and new nodeset
CASES = [
    ("raised", "www", (), "1", 1, 2, ("123", "123")),
    ("as wanted", "wwww", (), "12", 2, 2, None),
    ("more than wanted", "www", (), "123", 3, 2, None),
    ("more than the living can hold", "www", (3,), "123", 3, 2, ("12", "123")),
    ("no trim point without the dead one", "www", (3,), "123", 3, 1, ("12", "12")),
    ("read-only may come back", "rwww", (), "123", 2, 2, None),
    ("data loss is repaired in place", "lwww", (), "123", 2, 2, None),
    ("a read-only node stays", "rww", (), "1", 1, 2, ("23", "123")),
    ("gone", "gwww", (), "123", 2, 2, ("234", "234")),
    ("removed", "xww", (), "123", 2, 2, ("23", "23")),
    ("too few living targets", "gww", (3,), "123", 2, 2, None),
]


@pytest.mark.parametrize("case", CASES, ids=[case[0] for case in CASES])
def test_moves(case: tuple) -> None:
    """Goal: each cause gives one move, after which the segment stays. How: a table."""
    _, states, dead, nodeset, copies, wanted, expected = case
    nodes, logs = log_servers(states), logs_of(nodeset, copies, wanted)
    move = next_move(LOG, logs, nodes, dead)
    if move is None or expected is None:
        assert move is expected
        return
    found = ("".join(map(str, sorted(one))) for one in (move.targets, move.params.nodeset))
    assert tuple(found) == expected
    assert (move.params.replication.copies, move.work.end) == (wanted, 6)
    edit = MoveSegment(LOG, move.work.params, move.params)
    edited = apply_edits(logs, [edit, edit])
    assert [type(outcome) for outcome in edited.outcomes] == [ChainEdited, SegmentMismatch]
    assert edited.logs.chains[LOG].head.index == SegmentIndex(1)
    assert next_move(LOG, edited.logs, nodes, dead) is None


def test_an_open_segment_never_moves() -> None:
    """Goal: a sequencer's quorums do not change. How: neither decision nor edit allows it."""
    logs = logs_of("1", 1, 2, ended=False)
    assert next_move(LOG, logs, log_servers("www")) is None
    edit = MoveSegment(LOG, segment("1", 1).params, segment("123").params)
    assert apply_edits(logs, [edit]).logs == logs


def test_what_else_holds_a_segment() -> None:
    """Goal: the option, and an earlier LSN. How: each alone."""
    logs = logs_of("1", 1, 2)
    assert next_move(LOG, logs, log_servers("www"), follows_replication=False) is None
    assert next_move(LOG, logs, log_servers("gww"), follows_replication=False) is not None
    assert next_move(LOG, logs, log_servers("www"), before=Lsn(4)) is None


def test_an_open_segment_stays_while_it_cannot_be_sealed() -> None:
    """Goal: a change of the replication does not stop a log. How: one copy, a dead node."""
    logs = logs_of("13", 1, 2, ended=False)
    decision = judge_log(LOG, logs.chains[LOG], logs.configuration, cluster("www"), ME, dead=[3])
    assert decision == KeepSegment("the segment cannot be sealed without [N3]")


@pytest.mark.parametrize(("before", "base"), [(None, 20), (20, 10), (10, None)])
def test_newer_segments_hide_no_older_one(before: int | None, base: int | None) -> None:
    """Goal: all old records get their copies, newest first. How: two segments with one copy lie
    before a sound segment and the open one.
    """
    segments = tuple(
        replace(segment("123", copies), base_lsn=Lsn(10 * index), index=SegmentIndex(index))
        for index, copies in enumerate((1, 1, 2, 2), start=1)
    )
    logs = replace(logs_of("1", 1, 2), chains={LOG: Chain(segments)})
    move = next_move(LOG, logs, log_servers("www"), before=before)
    assert (move and move.work.base_lsn) == base


def test_a_log_without_a_chain_has_no_move() -> None:
    """Goal: its leader may ask before the log exists. How: no chains."""
    assert next_move(LOG, replace(logs_of("1", 1, 2), chains={}), log_servers("www")) is None
