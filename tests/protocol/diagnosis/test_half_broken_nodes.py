"""The findings about nodes that run, but cannot do their share."""

from __future__ import annotations

import pytest

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from tests.protocol.diagnosis.test_evaluation import (
    ALL,
    N1_TAKES_OVER,
    WAITING,
    Change,
    changed,
    member,
    node,
    replica,
    silent,
)

DEMOTED = node(1, peers=f.PeerFacts(demoted=(3,)))
NO_DETOUR = node(1, peers=f.PeerFacts(out_of_reach=(3,), broken_links=(f.Link(3),)))
STAYS_BEHIND = node(1, vote=f.VoteFacts(True, True, ALL, 3, stalled=(3,)))
UPGRADED = member(3, binary_version="0.9.0+format.9")


@pytest.mark.parametrize(
    ("changes", "code", "words"),
    [
        ([DEMOTED, N1_TAKES_OVER], "node-cut-off", "MTU"),
        ([DEMOTED, silent(3, is_refused=False), N1_TAKES_OVER], "node-cut-off", "firewalls"),
        ([NO_DETOUR, silent(3)], "node-cut-off", "firewalls"),
        ([STAYS_BEHIND], "member-does-not-vote", "If its disk was reverted"),
        ([STAYS_BEHIND, UPGRADED], "member-does-not-vote", "bandwidth"),
    ],
)
def test_the_remedy_fits_the_cause(changes: list[Change], code: str, words: str) -> None:
    """Goal: the first finding names the node, and advises no useless restart. How: the table."""
    first = judge(changed(changes)).findings[0]
    assert (first.code, first.subjects) == (code, ("N3",))
    assert words in first.remedy.action and "restart" not in first.remedy.action


def test_a_deposed_leader_stops_no_log() -> None:
    """Goal: only the newest leader counts. How: a former one still waits for its records."""
    former = replica(1, 0, progress=WAITING, earlier=WAITING, epoch=1)
    assert judge(changed([former])).findings
    assert not judge(changed([former, replica(2, 0, is_leader=True, epoch=2)])).findings
