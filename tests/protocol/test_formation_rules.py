"""Which node founds a cluster: a table of the results of one round and the decision for each."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restate_node.protocol.formation import (
    BootstrapCluster,
    ClaimBootstrap,
    JoinCluster,
    KnownProcess,
    PollResult,
    ProbedAddress,
    Verdict,
    Wait,
    WrongCluster,
    decide,
)
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.formation import FormationState, PeerInfo

LOOKING, CANDIDATE, ORDERED = (
    FormationState.LOOKING,
    FormationState.CANDIDATE,
    FormationState.ORDERED,
)
FOUNDING, MEMBER = FormationState.FOUNDING, FormationState.JOINED
AUTO = CANDIDATE
"""The wish of a node with auto-provision. This node is always n2."""
NOW = 1000.0


def who(number: int, standing: FormationState = LOOKING, *servers: str) -> PeerInfo:
    return PeerInfo(number, f"n{number}", f"http://n{number}:5122/", standing, servers)


def at(
    number: int, seed: int | None, standing: FormationState = LOOKING, *servers: str
) -> ProbedAddress:
    return ProbedAddress(f"http://n{number}:5122/", seed, who(number, standing, *servers))


def down(number: int, seed: int, silent_s: float = 1.0, *, ipv6: bool = False) -> ProbedAddress:
    address = f"http://[fd00::{number}]:5122/" if ipv6 else f"http://n{number}:5122/"
    return ProbedAddress(address, seed, problem="refused", silent_since=NOW - silent_s)


def foreign(number: int, seed: int) -> ProbedAddress:
    return ProbedAddress(
        f"http://n{number}:5122/", seed, problem="another cluster", is_foreign=True
    )


def poll(
    goal: FormationState,
    me: FormationState,
    *asked: ProbedAddress,
    known: tuple[KnownProcess, ...] = (),
    looking_s: float = 1.0,
) -> PollResult:
    met = tuple(
        KnownProcess(each.answer, NOW, in_person=True)
        for each in asked
        if each.answer is not None and each.answer.process != 2
    )
    return PollResult(who(2, me), goal, asked, (*met, *known), NOW - looking_s, NOW - 0.1, NOW)


def gone(number: int, standing: FormationState, seconds_ago: float) -> KnownProcess:
    return KnownProcess(who(number, standing), NOW - seconds_ago, in_person=True)


def deferring(goal: FormationState, looking_s: float, *others: PeerInfo) -> PollResult:
    known = tuple(KnownProcess(other, NOW, in_person=True) for other in others)
    return replace(poll(goal, goal, at(2, 0), known=known, looking_s=looking_s), defers=True)


def called(goal: FormationState) -> PollResult:
    return replace(poll(goal, goal, at(2, 0)), callers=[Peer(GenerationalNodeId(3, 1), "")])


OBJECTING = PeerInfo(3, "n3", "http://n3:5122/", LOOKING, awaits_operator=True)
TABLE: list[tuple[str, PollResult, Verdict | str]] = [
    # One node.
    ("alone: claim", poll(AUTO, LOOKING, at(2, 0)), ClaimBootstrap(CANDIDATE)),
    ("alone: found", poll(AUTO, CANDIDATE, at(2, 0)), BootstrapCluster()),
    ("alone, no auto-provision", poll(LOOKING, LOOKING, at(2, 0)), "run `restatectl provision`"),
    ("alone, ordered", poll(ORDERED, ORDERED, at(2, 0)), BootstrapCluster()),
    # A metadata server without the role admin, and with the default of auto-provision.
    ("defers: waits for an order", deferring(AUTO, 9), "to do it now, run `restatectl provision`"),
    ("defers: no order has come", deferring(AUTO, 11), BootstrapCluster()),
    ("defers: an admin node agrees", deferring(AUTO, 11, who(3)), BootstrapCluster()),
    ("defers: an admin node objects", deferring(AUTO, 999, OBJECTING), "n3 has auto-provision"),
    ("defers: ordered", deferring(ORDERED, 1, OBJECTING), BootstrapCluster()),
    (
        "does not defer",
        poll(AUTO, CANDIDATE, at(2, 0), known=(KnownProcess(OBJECTING, NOW, True),)),
        BootstrapCluster(),
    ),
    # The founder is not the first of the list.
    ("second of the list", poll(AUTO, CANDIDATE, at(1, 0), at(2, 1), at(3, 2)), BootstrapCluster()),
    (
        "the first is down",
        poll(AUTO, LOOKING, down(1, 0, 99), at(2, 1)),
        "may have the cluster's metadata",
    ),
    ("a candidate steps back", poll(AUTO, CANDIDATE, down(1, 0), at(2, 1)), "Start them"),
    (
        "later ones stay down",
        poll(AUTO, LOOKING, at(2, 0), down(1, 1, 999), down(3, 2)),
        "n1:5122/ (refused), http://n3:5122/ (refused). Start them, or run `restatectl provision`",
    ),
    # A cluster calls this node, and has not answered its question.
    ("called", called(AUTO), "node N3:1 of a living cluster"),
    ("called, ordered", called(ORDERED), "node N3:1 of a living cluster"),
    # All have auto-provision: one has precedence.
    (
        "n1 first",
        poll(AUTO, CANDIDATE, at(2, 0), at(1, 1, CANDIDATE)),
        "n1:5122/ provisions",
    ),
    ("before n3", poll(AUTO, CANDIDATE, at(2, 0), at(3, 1, CANDIDATE)), BootstrapCluster()),
    (
        "n3 decided",
        poll(AUTO, CANDIDATE, at(2, 0), at(3, 1, FOUNDING)),
        "n3:5122/ provisions",
    ),
    (
        "n3 ordered",
        poll(AUTO, CANDIDATE, at(2, 0), at(3, 1, ORDERED)),
        "n3:5122/ provisions",
    ),
    ("both ordered", poll(ORDERED, ORDERED, at(2, 0), at(3, 1, ORDERED)), BootstrapCluster()),
    # A candidate dies in the middle.
    (
        "a dead candidate is waited for",
        poll(AUTO, CANDIDATE, at(2, 0), known=(gone(3, CANDIDATE, 4),)),
        "does not answer now",
    ),
    (
        "not without limit",
        poll(AUTO, CANDIDATE, at(2, 0), known=(gone(3, CANDIDATE, 11),)),
        BootstrapCluster(),
    ),
    (
        "a dead founder may hold a cluster",
        poll(ORDERED, ORDERED, at(2, 0), known=(gone(3, FOUNDING, 999),)),
        "has the cluster's metadata",
    ),
    # There is a cluster.
    (
        "join, whatever else",
        poll(AUTO, CANDIDATE, down(1, 0), at(3, 1, MEMBER, "http://n4:5122/"), foreign(5, 2)),
        JoinCluster(("http://n4:5122/",)),
    ),
    (
        "a member without news",
        poll(AUTO, LOOKING, at(3, 0, MEMBER)),
        JoinCluster(("http://n3:5122/",)),
    ),
    (
        "own data",
        poll(LOOKING, MEMBER, down(1, 0), at(2, 1, MEMBER)),
        JoinCluster(("http://n2:5122/",)),
    ),
    # An order does not need every address to answer, but gives them time.
    ("ordered, one is down", poll(ORDERED, ORDERED, down(1, 0), at(2, 1)), "not answer yet"),
    ("it was down before", poll(ORDERED, ORDERED, down(1, 0, 60), at(2, 1)), BootstrapCluster()),
    ("only another's address", poll(ORDERED, ORDERED, at(1, 0)), BootstrapCluster()),
    # A node that is not in its list has learned where its cluster is.
    ("not in the list", poll(AUTO, LOOKING, at(1, 0)), "not provisioned yet"),
    (
        "not in the list, it is down",
        poll(AUTO, LOOKING, down(1, 0, 99)),
        "does not answer (refused)",
    ),
    # Names with two address families, and names that may resolve to more nodes later.
    ("IPv6 refuses", poll(AUTO, CANDIDATE, at(2, 0), down(2, 0, ipv6=True)), BootstrapCluster()),
    (
        "a name without other nodes yet",
        poll(AUTO, LOOKING, ProbedAddress("http://10.0.0.2:5122/", 0, who(2), is_name=True)),
        "only this node so far",
    ),
    (
        "and never will",
        poll(AUTO, LOOKING, ProbedAddress("http://n:5122/", 0, who(2), is_name=True), looking_s=11),
        ClaimBootstrap(CANDIDATE),
    ),
    # Other clusters.
    (
        "only foreign addresses",
        poll(AUTO, LOOKING, foreign(1, 0), foreign(3, 1)),
        WrongCluster("http://n1:5122/: another cluster"),
    ),
    ("one foreign", poll(LOOKING, LOOKING, foreign(1, 0), at(2, 1)), "is of another cluster"),
    (
        "one foreign, one down",
        poll(LOOKING, LOOKING, foreign(1, 0), down(3, 1)),
        "http://n1:5122/",
    ),
]


@pytest.mark.parametrize(("case", "seen", "expected"), TABLE, ids=[row[0] for row in TABLE])
def test_what_follows_from_a_round(case: str, seen: PollResult, expected: Verdict | str) -> None:
    """Goal: one node founds, and each waiting node has a reason. How: table; a text is a reason."""
    verdict = decide(seen)
    if isinstance(expected, str):
        assert isinstance(verdict, Wait) and expected in verdict.reason, (case, verdict)
        assert "\n" not in verdict.reason
    else:
        assert verdict == expected, case
