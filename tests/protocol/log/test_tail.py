"""The four cases of a search for the tail."""

from __future__ import annotations

from itertools import permutations

import pytest

from restate_node.protocol.log.tail import (
    NeedsRepair,
    NeedsSeal,
    OpenTail,
    SealedTail,
    TailDecision,
    TailPending,
    TailQuorumTracker,
    WaitForQuorum,
)
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import LogletOffset
from restate_node.types.messages.log import LogletInfo
from tests.protocol.log.loglet_quorum import copies, header, info, two_zones


def at(value: int) -> LogletOffset:
    return LogletOffset(value)


SEALED = True

# Replication 2 of 3, so two nodes are an f-majority and a write quorum.
CASES: list[tuple[str, list[LogletInfo], TailDecision]] = [
    ("no answer", [], TailPending()),
    ("one open", [info(5)], TailPending()),
    ("one sealed", [info(5, 5, SEALED)], TailPending()),
    ("open, on a write quorum", [info(5), info(5)], OpenTail(at(5))),
    ("open, empty", [info(1), info(1)], OpenTail(at(1))),
    ("open, a straggler", [info(5), info(5), info(3)], OpenTail(at(5))),
    ("open, known to be committed", [info(5, 5), info(3)], OpenTail(at(5))),
    ("open, committed beyond who answered", [info(3), info(2, 7)], OpenTail(at(7))),
    ("open, stores under way", [info(5, 3), info(3, 3)], WaitForQuorum(at(5))),
    ("open, three different", [info(5), info(4), info(3)], WaitForQuorum(at(5))),
    ("a seal half done", [info(5, 5, SEALED), info(5, 5)], NeedsSeal()),
    ("a seal half done, all answer", [info(5), info(5), info(5, 1, SEALED)], NeedsSeal()),
    ("sealed, equal tails", [info(5, 1, SEALED), info(5, 1, SEALED)], SealedTail(at(5))),
    ("sealed, committed", [info(5, 5, SEALED), info(3, 1, SEALED)], SealedTail(at(5))),
    ("sealed, heard from an open node", [info(5, 1, SEALED), info(3, 1, SEALED), info(9, 5)],
     SealedTail(at(5))),
    ("sealed, an open node completes", [info(5, 1, SEALED), info(3, 1, SEALED), info(6)],
     SealedTail(at(5))),
    ("sealed, to repair", [info(5, 2, SEALED), info(3, 3, SEALED)],
     NeedsRepair(at(3), at(5), True)),
    ("sealed, an open node is ahead", [info(5, 5, SEALED), info(5, 5, SEALED), info(9)],
     SealedTail(at(5))),
]  # fmt: skip


@pytest.mark.parametrize(("name", "answers", "expected"), CASES, ids=[case[0] for case in CASES])
def test_cases(name: str, answers: list[LogletInfo], expected: TailDecision) -> None:
    """Goal: the table of the module. How: the answers in every order; the last word counts."""
    for order in permutations(answers):
        tally = TailQuorumTracker(copies(3, 2))
        for number, answer in enumerate(order, start=1):
            tally.add(PlainNodeId(number), answer)
        assert tally.decide() == expected


def test_repair_needs_a_write_quorum_of_answers() -> None:
    """Goal: no repair that cannot end. How: replication 3 of 4, so two are an f-majority."""
    tally = TailQuorumTracker(copies(4, 3))
    tally.add(PlainNodeId(1), info(5, 1, SEALED))
    assert tally.add(PlainNodeId(2), info(3, 1, SEALED)) == TailPending()
    assert tally.add(PlainNodeId(3), info(1)) == NeedsRepair(at(1), at(5), True)


def test_a_server_under_repair_completes_a_write_quorum() -> None:
    """Goal: two of two hold each record and one has lost them: the tail is what the other sealed,
    once the lost one has its records back. How: with and without a repair of N2 under way."""
    for repairable, expected in (((), TailPending()), ((2,), NeedsRepair(at(3), at(5), True))):
        nodes = [PlainNodeId(number) for number in repairable]
        tally = TailQuorumTracker(copies(2, 2), repairable=nodes)
        assert tally.decide() == TailPending(), "its own word counts for nothing"
        assert tally.add(PlainNodeId(1), info(5, 3, SEALED)) == expected


LOST, TAKEN, SILENT = (2,), NeedsRepair(at(3), at(5), True), None

# The replies of N1, N2, ..., the nodes configured as having lost their data, and the decision.
SHORT: list[tuple[str, int, list[LogletInfo | None], tuple[int, ...], TailDecision]] = [
    ("a silent one is not a lost one", 2, [info(5, 3, SEALED), SILENT], (), TailPending()),
    ("the other has all", 2, [info(5, 3, SEALED), SILENT], LOST, TAKEN),
    ("only what the lost one says", 2, [SILENT, info(5, 3, SEALED)], LOST, TailPending()),
    ("the other is not yet sealed", 2, [info(4, 3), info(5, 3, SEALED)], LOST, NeedsSeal()),
    ("not while it is open", 2, [info(5, 3), SILENT], LOST, WaitForQuorum(at(5))),
    ("all that can be written are needed", 3, [info(5, 3, SEALED), SILENT, SILENT], LOST,
     TailPending()),
    ("and they are here", 3, [info(5, 3, SEALED), SILENT, info(3, 3, SEALED)], LOST, TAKEN),
    ("a write quorum may still be had", 2, [info(5, 3, SEALED), SILENT, SILENT], LOST,
     TailPending()),
    ("records may have been on the lost ones", 2, [info(5, 3, SEALED), SILENT, SILENT], (2, 3),
     TailPending()),
    ("a lost one cannot prove the tail", 3,
     [info(5, 3, SEALED), info(3, 3, SEALED), SILENT, SILENT], (2, 3, 4), TailPending()),
]  # fmt: skip


@pytest.mark.parametrize(
    ("name", "replication", "said", "lost", "expected"), SHORT, ids=[case[0] for case in SHORT]
)
def test_no_write_quorum_left(
    name: str,
    replication: int,
    said: list[LogletInfo | None],
    lost: tuple[int, ...],
    expected: TailDecision,
) -> None:
    """Goal: the configuration lowers what is needed, silence does not. How: a table."""
    nodes = [PlainNodeId(number) for number in lost]
    tally = TailQuorumTracker(copies(len(said), replication, lost=nodes))
    for number, reported in enumerate(said, start=1):
        if reported is not None:
            tally.add(PlainNodeId(number), reported)
    assert tally.decide() == expected


def only(*nodes: int) -> NeedsRepair:
    return NeedsRepair(at(3), at(5), True, frozenset(map(PlainNodeId, nodes)))


# Three copies on all nodes that are listed. The cluster's replication is in the second column.
LOWERED: list[tuple[str, int, list[LogletInfo | None], TailDecision]] = [
    ("equal tails", 2, [info(5, 3, SEALED), info(5, 3, SEALED), SILENT], only(1, 2)),
    ("the highest tail counts", 2, [info(3, 3, SEALED), info(5, 3, SEALED), SILENT], only(1, 2)),
    ("all that answer get copies", 1, [info(5, 3, SEALED), info(4, 3), SILENT], only(1, 2)),
    ("too few for the lower one", 2, [info(5, 3, SEALED), SILENT, SILENT], TailPending()),
    ("one copy", 1, [info(5, 3, SEALED), SILENT, SILENT], only(1)),
    ("not while it is open", 2, [info(5, 3), info(5, 3), SILENT], WaitForQuorum(at(5))),
    ("the silent ones may have more", 2,
     [info(5, 3, SEALED), info(5, 3, SEALED), SILENT, SILENT, SILENT], TailPending()),
    ("all copies where they are possible", 2,
     [info(5, 3, SEALED), info(3, 3, SEALED), info(3, 3, SEALED)], NeedsRepair(at(3), at(5), True)),
]  # fmt: skip


@pytest.mark.parametrize(
    ("name", "lowered", "said", "expected"), LOWERED, ids=[case[0] for case in LOWERED]
)
def test_a_lowered_replication(
    name: str, lowered: int, said: list[LogletInfo | None], expected: TailDecision
) -> None:
    """Goal: it lowers the copies of the last records, never the proof of the tail. How: rows."""
    tally = TailQuorumTracker(copies(len(said), 3), lowered=copies(len(said), lowered))
    for number, reported in enumerate(said, start=1):
        if reported is not None:
            tally.add(PlainNodeId(number), reported)
    assert tally.decide() == expected


@pytest.mark.parametrize(("second", "expected"), [(SILENT, TailPending()), (info(4), NeedsSeal())])
def test_a_lowered_replication_needs_a_reliable_seal(
    second: LogletInfo | None, expected: TailDecision
) -> None:
    """Goal: the seal of a node that lost its data ends no loglet. How: 4 copies on 5 nodes."""
    lost = PlainNodeId(5)
    tally = TailQuorumTracker(copies(5, 4, lost=[lost]), lowered=copies(5, 1, lost=[lost]))
    tally.add(PlainNodeId(1), info(5, 3, SEALED))
    tally.add(lost, info(3, 3, SEALED))
    if second is not None:
        tally.add(PlainNodeId(2), second)
    assert tally.decide() == expected


def test_copies_must_be_spread_over_zones() -> None:
    """Goal: the rule decides, not a count. How: copies in two zones, two answers from one."""
    tally = TailQuorumTracker(two_zones())
    tally.add(PlainNodeId(1), info(5))
    assert tally.add(PlainNodeId(3), info(5)) == WaitForQuorum(at(5))
    assert tally.add(PlainNodeId(2), info(5)) == OpenTail(at(5))


def test_a_later_answer_replaces_the_former() -> None:
    """Goal: waiting for stores ends. How: the slow node reaches the tail."""
    tally = TailQuorumTracker(copies(3, 2))
    tally.add(PlainNodeId(1), info(5))
    assert tally.add(PlainNodeId(2), info(3)) == WaitForQuorum(at(5))
    assert tally.update(PlainNodeId(2), header(5)) == OpenTail(at(5))


def test_a_nodeset_that_was_never_written_is_empty() -> None:
    """Goal: a new cluster starts. How: all nodes are provisioning, no answer at all."""
    assert TailQuorumTracker(copies(3, 2), all_provisioning=True).decide() == OpenTail(at(1))


def test_the_trim_point_is_collected() -> None:
    """Goal: the loglet's trim point is the highest. How: two answers."""
    tally = TailQuorumTracker(copies(3, 2))
    tally.add(PlainNodeId(1), info(5, trim_point=3))
    tally.add(PlainNodeId(2), info(5, trim_point=2))
    assert tally.trim_point == 3


@pytest.mark.parametrize("trim_point", [0, 3])
def test_the_trim_point_is_the_highest_answer(trim_point: int) -> None:
    """Goal: no record counts as trimmed unless a log server says so. How: two answers."""
    search = TailQuorumTracker(copies(3, 2))
    search.add(PlainNodeId(1), info(5, trim_point=trim_point))
    search.add(PlainNodeId(2), info(5))
    assert search.trim_point == trim_point
