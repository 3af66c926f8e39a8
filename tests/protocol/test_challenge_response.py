"""Two nodes, with and without a cluster secret: which pairs connect, and what strangers learn."""

from __future__ import annotations

from random import Random

import pytest

from restate_node.protocol.challenge_response import (
    MISSING,
    NONE_HERE,
    WRONG,
    AuthInitiator,
    AuthResponder,
)
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.ids import GenerationalNodeId, PlainNodeId
from restate_node.types.messages.fabric import (
    PROTOCOL_VERSION,
    ChallengeResponse,
    HandshakeRejected,
    Hello,
    Welcome,
)

NODE = GenerationalNodeId(PlainNodeId(1), 1)
GREETING = Hello(PROTOCOL_VERSION, "our cluster", 7, NODE, 0)
WELCOME = Welcome(PROTOCOL_VERSION, 7, NODE)
VALUE = "a secret of some length"
OFF = None
ALLOW = ClusterSecret(VALUE, is_required=False)
REQUIRE = ClusterSecret(VALUE)
OTHER = ClusterSecret("another secret, as long")
SOME = ClusterSecret("another secret, as long", is_required=False)


def heard(messages: list[object]) -> bool:
    """Whether these messages reveal anything about the cluster."""
    return any("our cluster" in str(m) or isinstance(m, Welcome) for m in messages)


def meeting(
    one: ClusterSecret | None, other: ClusterSecret | None
) -> tuple[str | None, list[object], list[object]]:
    """Run a handshake. Return the reason for its failure, or None, and each side's messages."""
    connecting, accepting = AuthInitiator(one, Random(1), GREETING), AuthResponder(other, Random(2))
    said: list[object] = [connecting.first()]
    answers: list[object] = []
    for message in said:
        assert isinstance(message, Hello | ChallengeResponse)
        if isinstance(message, ChallengeResponse):
            answer = accepting.check(message)
        else:
            answer = accepting.ask(message) or WELCOME
        if answer is None:
            continue
        answers.append(answer)
        if isinstance(answer, HandshakeRejected):
            return answer.reason, said, answers
        if isinstance(answer, Welcome):
            return connecting.objection(), said, answers
        more = connecting.answer(answer)
        if more is None:
            return WRONG, said, answers
        said.extend(more)
    raise AssertionError("the conversation has no end")


@pytest.mark.parametrize(
    ("one", "other", "reason"),
    [
        (OFF, OFF, None),
        (OFF, ALLOW, None),
        (ALLOW, OFF, None),
        (ALLOW, ALLOW, None),
        (ALLOW, REQUIRE, None),
        (REQUIRE, ALLOW, None),
        (REQUIRE, REQUIRE, None),
        (OFF, REQUIRE, MISSING),
        (REQUIRE, OFF, NONE_HERE),
        (OTHER, REQUIRE, WRONG),
        (REQUIRE, OTHER, WRONG),
        (SOME, REQUIRE, WRONG),
        (REQUIRE, SOME, WRONG),
    ],
)
def test_who_talks_to_whom(
    one: ClusterSecret | None, other: ClusterSecret | None, reason: str | None
) -> None:
    """Goal: a secret can be rolled out node by node, and then keeps other nodes out. A node that
    requires it reveals nothing to strangers. How: each pair.
    """
    found, said, answers = meeting(one, other)
    assert found == reason
    if reason is not None and one is not None and one.is_required:
        assert not heard(said)
    if reason is not None and other is not None and other.is_required:
        assert not heard(answers)
    assert VALUE not in str((said, answers, one, other))


def test_a_proof_is_good_for_one_connection() -> None:
    """Goal: an eavesdropper cannot replay a proof. How: the same proof on a second connection."""
    connecting = AuthInitiator(REQUIRE, Random(1), GREETING)
    first, second = AuthResponder(REQUIRE, Random(2)), AuthResponder(REQUIRE, Random(3))
    asked = first.ask(connecting.first())
    assert isinstance(asked, ChallengeResponse)
    answer = connecting.answer(asked)
    assert answer is not None
    second.ask(connecting.first())
    assert second.check(answer[0]) == HandshakeRejected(WRONG)
    assert first.check(asked) == HandshakeRejected(WRONG), "its own proof comes back"
    assert AuthResponder(REQUIRE, Random(2)).check(answer[0]) == HandshakeRejected(WRONG)
    assert first.check(answer[0]) is None


def test_headers_of_operators() -> None:
    """Goal: a header is for one method and some minutes. How: change one thing each."""
    header = REQUIRE.call_header("/a/B", 1000)
    assert REQUIRE.is_operator(header, "/a/B", 1290)
    assert not REQUIRE.is_operator(header, "/a/C", 1000)
    assert not REQUIRE.is_operator(header, "/a/B", 1400)
    assert not OTHER.is_operator(header, "/a/B", 1000)
    for wrong in ("", "RestateSecret ", "RestateSecret x:y", header.replace("1000", "1001"), "é"):
        assert not REQUIRE.is_operator(wrong, "/a/B", 1000)
    assert VALUE not in header


ROTATING = ClusterSecret(OTHER.value, previous=VALUE)
THIRD = ClusterSecret("a third secret, as long")


@pytest.mark.parametrize(
    ("other", "is_accepted"),
    [
        (REQUIRE, True),
        (ROTATING, True),
        (OTHER, True),
        (ClusterSecret(THIRD.value, previous=OTHER.value), True),
        (THIRD, False),
        (ClusterSecret(""), False),
    ],
)
def test_a_rotation_accepts_both_secrets(other: ClusterSecret, is_accepted: bool) -> None:
    """Goal: nodes connect if they share a secret. How: in both directions."""
    reason = None if is_accepted else WRONG
    assert meeting(ROTATING, other)[0] == meeting(other, ROTATING)[0] == reason


@pytest.mark.parametrize("previous", [VALUE, "", None])
@pytest.mark.parametrize("value", [VALUE, OTHER.value, THIRD.value, ""])
def test_a_rotation_admits_operators_with_both(previous: str | None, value: str) -> None:
    """Goal: also Prometheus, but nobody by an empty variable. How: the headers of each secret."""
    node, caller = ClusterSecret(OTHER.value, previous=previous), ClusterSecret(value)
    is_known = value == OTHER.value or value == previous == VALUE
    assert node.is_operator(caller.call_header("/path", 5), "/path", 5) is is_known
    assert node.is_monitoring(f"Bearer {caller.code('monitoring').hex()}") is is_known
