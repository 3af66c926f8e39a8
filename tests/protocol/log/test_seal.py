"""When a seal is done, and when it is hopeless."""

from __future__ import annotations

from restate_node.protocol.log.seal import SealDone, SealImpossible, SealPending, SealQuorumTracker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import LogletOffset
from tests.protocol.log.loglet_quorum import copies, header, two_zones

NODES = [PlainNodeId(number) for number in (1, 2, 3)]
N1, N2, N3 = NODES


def test_done_at_an_f_majority_with_the_highest_local_tail() -> None:
    """Goal: the bound covers every promise. How: the drawing of the module."""
    tally = SealQuorumTracker(copies(3, 2), NODES)
    assert tally.add(N2, header(4, 3, sealed=True)) == SealPending()
    done = SealDone(LogletOffset(5), LogletOffset(3))
    assert tally.add(N1, header(5, 2, sealed=True)) == done
    assert tally.failed(N3, "timed out") == done


def test_the_same_node_twice_counts_once() -> None:
    """Goal: duplicates do not seal. How: one node answers twice."""
    tally = SealQuorumTracker(copies(3, 2), NODES)
    tally.add(N1, header(5, sealed=True))
    assert tally.add(N1, header(5, sealed=True)) == SealPending()


def test_only_a_durable_seal_counts() -> None:
    """Goal: a refusal is no seal. How: two nodes answer without being sealed."""
    tally = SealQuorumTracker(copies(3, 2), NODES)
    assert tally.add(N1, header(5)) == SealPending()
    assert isinstance(tally.add(N2, header(5)), SealImpossible)


def test_impossible_names_the_nodes() -> None:
    """Goal: the operator learns whom to bring back. How: two of three fail; one recovers."""
    tally = SealQuorumTracker(copies(3, 2), NODES)
    assert tally.failed(N1, "timed out") == SealPending()
    hopeless = tally.failed(N3, "unreachable")
    assert isinstance(hopeless, SealImpossible)
    assert "N1 timed out, N3 unreachable" in hopeless.reason
    assert tally.add(N1, header(5, sealed=True)) == SealPending()
    assert isinstance(tally.add(N2, header(2, sealed=True)), SealDone)


def test_without_nodes_it_is_impossible_at_once() -> None:
    """Goal: no endless wait. How: a nodeset without effective nodes."""
    assert isinstance(SealQuorumTracker(copies(3, 2), []).progress(), SealImpossible)


def test_a_whole_zone_seals() -> None:
    """Goal: the rule decides, not a count. How: two copies in two zones."""
    tally = SealQuorumTracker(two_zones(), [PlainNodeId(number) for number in (1, 2, 3, 4)])
    tally.add(PlainNodeId(1), header(5, sealed=True))
    assert tally.add(PlainNodeId(2), header(5, sealed=True)) == SealPending()
    assert isinstance(tally.add(PlainNodeId(4), header(5, sealed=True)), SealDone)


def test_a_seal_outlasts_its_node() -> None:
    """Goal: a durable promise still counts. How: its node fails afterwards, and so does another."""
    tally = SealQuorumTracker(copies(3, 2), NODES)
    tally.add(N1, header(5, sealed=True))
    tally.failed(N1, "timed out")
    assert tally.failed(N2, "timed out") == SealPending()
    assert tally.add(N3, header(4, sealed=True)) == SealDone(LogletOffset(5), LogletOffset(1))
