"""The findings about nodes that run, but cannot do their share."""

from __future__ import annotations

import pytest

from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.types.diagnosis import facts as f
from restate_node.types.messages.fabric import ConnectCause
from tests.protocol.diagnosis.test_evaluation import (
    ALL,
    N1_TAKES_OVER,
    WAITING,
    Change,
    changed,
    node,
    replica,
    silent,
)

DEMOTED = node(1, peers=f.PeerFacts(demoted=(3,)))
NO_DETOUR = node(1, peers=f.PeerFacts(out_of_reach=(3,), broken_links=(f.Link(3),)))
STAYS_BEHIND = node(1, vote=f.VoteFacts(True, True, ALL, 3, stalled=(3,)))


@pytest.mark.parametrize(
    ("changes", "code", "words"),
    [
        ([DEMOTED, N1_TAKES_OVER], "node-cut-off", "MTU"),
        ([DEMOTED, silent(3, is_refused=False), N1_TAKES_OVER], "node-cut-off", "firewalls"),
        ([NO_DETOUR, silent(3)], "node-cut-off", "firewalls"),
        ([STAYS_BEHIND], "member-does-not-vote", "bandwidth"),
    ],
)
def test_the_remedy_fits_the_cause(changes: list[Change], code: str, words: str) -> None:
    """Goal: the first finding names the node, and advises no useless restart. How: the table."""
    first = judge(changed(changes)).findings[0]
    assert (first.code, first.subjects) == (code, ("N3",))
    assert words in first.remedy.action and "restart" not in first.remedy.action


def failing(cause: ConnectCause, **facts) -> f.PeerFacts:
    return f.PeerFacts(connect_errors={3: f.ConnectError(cause, "the reason")}, **facts)


@pytest.mark.parametrize(
    ("cause", "word"), list(zip(ConnectCause, ("firewalls", "DNS", "certificate"), strict=True))
)
@pytest.mark.parametrize(
    ("facts", "others", "code"),
    [
        ({}, [], "link-broken"),
        ({"broken_links": (f.Link(3, 2),)}, [], "link-broken"),
        ({"demoted": (3,)}, [N1_TAKES_OVER], "node-cut-off"),
    ],
)
def test_the_error_of_a_connection_is_named(
    cause: ConnectCause, word: str, facts: dict, others: list[Change], code: str
) -> None:
    """Goal: firewalls are blamed only if DNS and certificates work. How: a link that works on its
    open connections, one with a detour, and a demoted node.
    """
    first = judge(changed([node(1, peers=failing(cause, **facts)), *others])).findings[0]
    assert first.code == code and "N1 cannot connect to N3: the reason" in first.evidence
    assert word in first.remedy.action
    assert ("firewalls" in first.remedy.action) is (cause is ConnectCause.NETWORK)


@pytest.mark.parametrize("cause", [ConnectCause.DNS, ConnectCause.CERTIFICATE])
def test_a_silent_node_needs_no_restart_for_its_name_or_certificate(cause: ConnectCause) -> None:
    """Goal: the advice names the cause. How: the last connection to a silent node has failed."""
    changes = [node(1, peers=failing(cause)), silent(3, is_refused=False), N1_TAKES_OVER]
    action = judge(changed(changes)).findings[0].remedy.action
    assert cause.value in action.lower() and "restart" not in action


def test_an_expired_certificate_explains_a_reset() -> None:
    """Goal: a refused client learns no reason. How: its error names only the network."""
    expired = f.SecurityFacts(certificates=(f.CertificateFacts("n1.pem", -1, 1000),))
    changes = [node(1, peers=failing(ConnectCause.NETWORK), security=expired)]
    (link,) = (one for one in judge(changed(changes)).findings if one.code == "link-broken")
    assert "certificates" in link.remedy.action


def test_a_deposed_leader_stops_no_log() -> None:
    """Goal: only the newest leader counts. How: a former one still waits for its records."""
    former = replica(1, 0, progress=WAITING, earlier=WAITING, epoch=1)
    assert judge(changed([former])).findings
    assert not judge(changed([former, replica(2, 0, is_leader=True, epoch=2)])).findings
